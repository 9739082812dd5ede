"""What an organization's file declares about the tables of a schema: which go where, with which columns, and who may write them.

Names and patterns are in lower case, except those of sites. A setting that the file omits is None.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import timedelta
from fnmatch import fnmatchcase
from typing import Any

from pydantic import BaseModel, TypeAdapter, ValidationError

from pfspark.errors import LakeError
from pfspark.model.units import parse_duration

NO_ERASURE = "off"
"""The `erase_within` that lets deleted values stay."""


class TableSpec(BaseModel, frozen=True):
    """The declaration of one table. Its `key` has no columns if the table is declared to have none."""

    key: tuple[str, ...] | None = None
    sites: tuple[str, ...] | None = None
    writers: tuple[str, ...] | None = None
    columns: tuple[str, ...] | None = None

    def lists(self, site: str) -> bool:
        """Return whether a site may have the table."""
        return self.sites is None or site in self.sites

    def has_writer(self, site: str) -> bool:
        """Return whether a site may send its users' changes."""
        return self.writers is None or site in self.writers

    @property
    def has_one_writer(self) -> bool:
        """Whether exactly one site is declared as its writer."""
        return len(self.writers or ()) == 1

    @property
    def is_restricted(self) -> bool:
        """Whether it is replicated with less than all sites, writers and columns."""
        return bool(self.sites or self.writers or self.columns)


class SchemaSpec(BaseModel, frozen=True):
    """The declaration of a schema.

    Attributes:
        erase_within: A duration as it is written in a file, or `NO_ERASURE`.
        revision: A number that rises with each change at a site, or 0 if the site has never declared the schema.
    """

    sites: tuple[str, ...] | None = None
    writers: tuple[str, ...] | None = None
    exclude: tuple[str, ...] | None = None
    erase_within: str | None = None
    tables: dict[str, TableSpec] = {}
    revision: int = 0

    def of(self, name: str) -> TableSpec:
        """Return the declaration of a table, with the schema's sites and writers unless it has its own."""
        own = self.tables.get(name, TableSpec())
        sites, writers = own.sites or self.sites, own.writers or self.writers
        if sites and writers:
            writers = tuple(each for each in writers if each in sites)
        return TableSpec(key=own.key, sites=sites, writers=writers, columns=own.columns)

    def excludes(self, name: str) -> bool:
        """Return whether a table must stay out of all lakes. That holds even if it has a declaration of its own."""
        return any(name == each or fnmatchcase(name, each) for each in self.exclude or ())

    def sites_of(self, name: str, among: Collection[str]) -> frozenset[str]:
        """Return those of some sites that may have a table."""
        return frozenset(() if self.excludes(name) else filter(self.of(name).lists, among))

    @property
    def erasure_limit(self) -> timedelta | None:
        """The duration of `erase_within`, or None if that is omitted or off."""
        return None if self.erase_within in (None, NO_ERASURE) else parse_duration(self.erase_within)

    @property
    def is_empty(self) -> bool:
        """Whether it has no setting."""
        return self.has_settings_of(SchemaSpec())

    def has_settings_of(self, other: SchemaSpec) -> bool:
        """Return whether two declarations differ at most in their revision."""
        return self.model_dump(exclude={"revision"}) == other.model_dump(exclude={"revision"})


_SPECS = TypeAdapter(dict[str, SchemaSpec])


def specs_of(organization: Mapping[str, Any] | None) -> dict[str, SchemaSpec]:
    """Return the declarations in an organization's directory row, by the path of the folder without its first slash.

    Raises:
        LakeError: If they cannot be parsed. Replicating without them could send what must stay.
    """
    try:
        return _SPECS.validate_json((organization or {}).get("schemas") or "{}")
    except ValidationError as error:
        raise LakeError("The declared schemas cannot be read. Apply the organization's file again with --prune.") from error


def specs_text(specs: Mapping[str, SchemaSpec]) -> str | None:
    """Return declarations as the column `schemas` of an organization stores them."""
    return _SPECS.dump_json(dict(sorted(specs.items())), exclude_defaults=True).decode() if specs else None


def name_of_folder(path: str) -> str:
    """Return the name under which a file declares the schema whose folder has this path."""
    return path.strip("/").lower()
