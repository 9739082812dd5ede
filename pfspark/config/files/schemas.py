"""Parse the [schemas] of an organization file, and write them back in its syntax."""

from __future__ import annotations

import glob
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Annotated, Any

from pydantic import Field

from pfspark.config import policy
from pfspark.config.files import values
from pfspark.config.schema_specs import HISTORY, NO_ERASURE, SchemaSpec, TableSpec, name_of_folder
from pfspark.config.table_patterns import require_single_pattern, unqualified
from pfspark.config.validation import ConfigModel, parsed_by, parsed_in_context
from pfspark.errors import UsageError
from pfspark.model.units import invalid_value, show_duration


def _names(value: object) -> tuple[str, ...]:
    """Parse one name or a list of them, whose order and letter case do not matter."""
    return tuple(sorted(values.list_of(lambda each: values.non_blank(each).lower())(value)))


def _patterns(value: object) -> tuple[str, ...]:
    return () if value == [] else _names(value)


def _columns(value: object) -> tuple[str, ...]:
    """Parse one column or a list of them. A name with a comma needs the list, because `--key` reads that as several names."""
    if isinstance(value, str) and "," in value:
        raise invalid_value(value, f"a list, such as {json.dumps([each.strip() for each in value.split(',')][:2])}")
    return _names(value)


def _key(value: object) -> tuple[str, ...]:
    if value is True:
        raise invalid_value(value, "a column, a list of columns, or false for a table without a key")
    return () if value is False else _columns(value)


def _erasure_limit(value: object) -> str:
    limit = None if value is False else policy.parse_age_limit(value)
    return show_duration(limit) if limit else NO_ERASURE


def _sites_among(known: Sequence[str]) -> Callable[[object], tuple[str, ...]]:
    return lambda value: tuple(sorted(values.list_of(values.one_of("site", known))(value)))


Sites = Annotated[tuple[str, ...], parsed_in_context(_sites_among)]


class _Table(ConfigModel):
    """[schemas.NAME.tables.NAME]."""

    key: Annotated[tuple[str, ...], parsed_by(_key)] | None = None
    sites: Sites | None = None
    writers: Sites | None = None
    columns: Annotated[tuple[str, ...], parsed_by(_columns)] | None = None


class _Schema(ConfigModel):
    """[schemas.NAME]."""

    sites: Sites | None = None
    writers: Sites | None = None
    exclude: Annotated[tuple[str, ...], parsed_by(_patterns)] | None = None
    include: Annotated[tuple[str, ...], parsed_by(_patterns)] | None = None
    erase_within: Annotated[str, parsed_by(_erasure_limit)] | None = None
    tables: dict[str, Any] = Field(default_factory=dict)


def parse_schemas(entries: Mapping[str, Any], sites: Sequence[str]) -> dict[str, SchemaSpec]:
    """Parse the declared schemas, which may refer to these `sites`. Raise UsageError if one is invalid."""
    with values.error_context("schemas"):
        named = dict(_by_name(entries, lambda name: name_of_folder(values.path(f"/{name.removeprefix('/')}"))))
    return {name: _parse_schema(name, entry, sites) for name, entry in named.items()}


def _parse_schema(name: str, entry: object, sites: Sequence[str]) -> SchemaSpec:
    bare = partial(unqualified, schema=name)
    with values.error_context(f"schemas.{name}"):
        schema, tables = _Schema.read(entry, sites), {}
        for table, settings in _by_name(schema.tables, bare):
            with values.error_context(f"tables.{table}"):
                tables[table] = TableSpec(**_Table.read(settings, sites).specified())
    exclude, include = (each and tuple(sorted({*map(bare, each)})) for each in (schema.exclude, schema.include))
    spec = SchemaSpec(
        sites=schema.sites, writers=schema.writers, exclude=exclude, include=include, erase_within=schema.erase_within,
        tables=tables,
    )  # fmt: skip
    check_names(name, spec)
    return spec


def _by_name(entries: Mapping[str, Any], normalized: Callable[[str], str]) -> Iterator[tuple[str, Any]]:
    """Yield each entry under its `normalized` name. Raise UsageError if two have the same."""
    spellings: dict[str, str] = {}
    for written, entry in entries.items():
        name = normalized(values.non_blank(written))
        if spellings.setdefault(name, written) != written:
            raise UsageError(f"{spellings[name]!r} and {written!r} are the same name. Declare it once.")
        yield name, entry


def check_names(name: str, spec: SchemaSpec) -> None:
    """Raise UsageError if a name or a pattern of a schema is unlikely to match the tables that its author means."""
    with values.error_context(f"schemas.{name}"):
        for pattern in (*(spec.exclude or ()), *(spec.include or ())):
            require_single_pattern(pattern)
        for table in (each for each in spec.tables if glob.has_magic(each) or "," in each or each != each.strip()):
            raise UsageError(
                f"The name {table!r} has a wildcard, a comma or an outer blank, but an entry is for one table. Declare each "
                "table by its exact name."
            )


def check_schema(name: str, spec: SchemaSpec) -> None:
    """Raise UsageError if the settings of a schema contradict each other. They may come from several files."""
    with values.error_context(f"schemas.{name}"):
        _check_writers(spec.writers, spec.sites)
        for table, own in spec.tables.items():
            with values.error_context(f"tables.{table}"):
                _check_writers(own.writers, spec.of(table).sites)
                _check_table(table, spec.of(table))


def _check_writers(writers: Sequence[str] | None, sites: Sequence[str] | None) -> None:
    if sites and (unlisted := [each for each in writers or () if each not in sites]):
        raise UsageError(f"The writer {unlisted[0]} is not one of the sites ({', '.join(sites)}). Add it to them, or remove it.")


def _check_table(name: str, spec: TableSpec) -> None:
    if spec.writers == ():
        raise UsageError("None of the schema's writers is one of the table's sites. Give the table its own writers.")
    if spec.columns and (unlisted := [each for each in spec.key or () if each not in spec.columns]):
        raise UsageError(f"The key column {unlisted[0]} is not one of the columns. Add it to them.")
    if spec.columns and spec.key == () and not spec.has_one_writer:
        raise UsageError(f"Table {name} has no key, so its columns can be listed only if it has one writer. Set `writers`.")


def format_settings(spec: SchemaSpec | TableSpec) -> dict[str, Any]:
    """Return the settings of a table, or of a schema without its tables, in the syntax of a file."""
    settings = spec.model_dump(mode="json", exclude_none=True, exclude={"tables", *HISTORY})
    if isinstance(spec, TableSpec) and spec.key is not None:
        settings["key"] = [*spec.key] if len(spec.key) > 1 or "," in "".join(spec.key) else next(iter(spec.key), False)
    return settings


def format_schemas(specs: Mapping[str, SchemaSpec]) -> dict[str, Any]:
    """Return the [schemas] of a file with these declarations. Those without any setting are left out."""
    formatted = {}
    for name, spec in specs.items():
        tables = {table: format_settings(each) for table, each in sorted(spec.tables.items())}
        if settings := format_settings(spec) | ({"tables": tables} if tables else {}):
            formatted[name] = settings
    return formatted
