"""What an organization's file declares about the tables of a schema: which go where, with which columns, and who may write them.

Names and patterns are in lower case, except those of sites. A setting that the file omits is None.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import timedelta
from typing import Any, NamedTuple

from pydantic import BaseModel, TypeAdapter, ValidationError

from pfspark.config.table_patterns import matches_any
from pfspark.errors import LakeError
from pfspark.model.units import parse_duration

NO_ERASURE = "off"
"""The `erase_within` that lets deleted values stay."""
HISTORY = {"revision", "switches"}
"""The fields of a `SchemaSpec` that no file has."""
MAX_SWITCHES = 64
"""How many changes of its writers a schema remembers. The writers before the oldest count for all earlier times."""


class Period(NamedTuple):
    """A span of time in microseconds, which includes its `start`. Its `end` is None while it lasts."""

    start: int
    end: int | None

    def contains(self, micros: int) -> bool:
        """Return whether a time is in the span."""
        return self.start <= micros and (self.end is None or micros < self.end)


class Switch(BaseModel, frozen=True):
    """The time at which a site has applied a file with other writers, and the `former` ones. See `SchemaSpec.all_writers`."""

    micros: int
    former: dict[str, tuple[str, ...] | None]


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
        include: The patterns of the new tables that need not wait to be named.
        erase_within: A duration as it is written in a file, or `NO_ERASURE`.
        revision: A number that rises with each change at a site, or 0 if the site has never declared the schema.
        switches: The latest changes of the writers at that site, oldest first.
    """

    sites: tuple[str, ...] | None = None
    writers: tuple[str, ...] | None = None
    exclude: tuple[str, ...] | None = None
    include: tuple[str, ...] | None = None
    erase_within: str | None = None
    tables: dict[str, TableSpec] = {}
    revision: int = 0
    switches: tuple[Switch, ...] = ()

    def of(self, name: str) -> TableSpec:
        """Return the declaration of a table, with the schema's sites and writers unless it has its own."""
        own = self.tables.get(name, TableSpec())
        sites, writers = own.sites or self.sites, own.writers or self.writers
        if sites and writers:
            writers = tuple(each for each in writers if each in sites)
        return TableSpec(key=own.key, sites=sites, writers=writers, columns=own.columns)

    @property
    def all_writers(self) -> dict[str, tuple[str, ...] | None]:
        """The writers of the undeclared tables under an empty name, and those of each table that has others."""
        return {"": self.of("").writers} | {
            name: each for name in self.tables if (each := self.of(name).writers) != self.of("").writers
        }

    def replacing(self, earlier: SchemaSpec, nanos: int) -> SchemaSpec:
        """Return this declaration as it is stored if a site applies it in place of an `earlier` one, at a time in nanoseconds."""
        switches = earlier.switches
        if self.all_writers != earlier.all_writers:
            switches = (*switches, Switch(micros=nanos // 1000, former=earlier.all_writers))[-MAX_SWITCHES:]
        return self.model_copy(update={"revision": max(nanos, earlier.revision + 1), "switches": switches})

    def continuing(self, published: SchemaSpec) -> SchemaSpec:
        """Return the later of this declaration and one that the same site has published, with all switches of the site.

        If its lake was restored or rebuilt, and the file applied again, only the published one knows the earlier switches.
        """
        if published.revision > self.revision:
            return published
        if not published.switches or published.switches[-1] in self.switches or len(self.switches) == MAX_SWITCHES:
            return self
        later = [each.micros for each in self.switches if each.micros > published.switches[-1].micros]
        rebased = self.replacing(published, min(later) * 1000 if later else self.revision)
        return rebased.model_copy(update={"revision": self.revision + 1})

    def stray_periods(self, name: str, site: str) -> tuple[Period, ...]:
        """Return the periods in which a site was no writer of a table, oldest first."""
        former = [(each.micros, each.former.get(name, each.former[""])) for each in self.switches]
        periods, start = list[Period](), 0
        for end, writers in (*former, (None, self.of(name).writers)):
            if not TableSpec(writers=writers).has_writer(site):
                continues = bool(periods) and periods[-1].end == start
                periods.append(Period(periods.pop().start if continues else start, end))
            start = end or start
        return tuple(periods)

    def excludes(self, name: str) -> bool:
        """Return whether a table must stay out of all lakes. That holds even if it has a declaration of its own."""
        return matches_any(name, self.exclude or ())

    def names(self, name: str) -> bool:
        """Return whether a table has a declaration of its own, or a pattern of `include` matches it."""
        return name in self.tables or matches_any(name, self.include or ())

    def limited_tables(self, sites: Collection[str]) -> set[str]:
        """Return the tables that have a list of columns, or lack a site that the undeclared ones have. `sites` are all sites."""
        return {name for name, each in self.tables.items() if each.columns or not all(map(each.lists, self.sites or sites))}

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
        """Return whether two declarations differ at most in when they were applied."""
        return self.model_dump(exclude=HISTORY) == other.model_dump(exclude=HISTORY)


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
