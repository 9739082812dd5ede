"""Find the changes of a table with a folder that wait until a call names it, because they could send what is kept here."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from pyspark.sql.types import ArrayType, DataType, MapType, StructType

from pfspark.config.schema_specs import TableSpec
from pfspark.sync.replicate import kept_tables
from pfspark.sync.replicate.kept_tables import KeptTable
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.rows.columns import Path


@dataclass(frozen=True)
class UnnamedTable:
    """A table that the call does not name.

    Attributes:
        spec: What the file declares about it.
        kept_by_id: The result of `kept_tables.by_id`.
        would_wait: Whether it would wait if it had no folder.
        exclusion: The end of the sentence that says how to exclude it.
    """

    spec: TableSpec
    kept_by_id: Mapping[str, Sequence[KeptTable]]
    would_wait: bool
    exclusion: str

    def find_wait(self, observed: Observation) -> Notice | None:
        """Return the notice that the table waits, or None if its pass may go ahead."""
        if (cause := self._cause(observed)) is None:
            return None
        remedy = f"To send it as it is, {observed.request.commands.naming_table()}. To keep it local, {self.exclusion}"
        return Notice(f"it waits until it is named, because {cause}. Nothing was changed", remedy)

    def _cause(self, observed: Observation) -> str | None:
        table, state, listing = observed.table, observed.state, observed.listing
        if table is None:
            return None
        is_same_table = state is not None and state.table.table_id == table.detail.id
        if not is_same_table and (kept := kept_tables.escaping(self.kept_by_id.get(table.detail.id, ()), self.spec)):
            return kept.cause
        if self.would_wait and not is_same_table and listing.generation and listing.generation.is_dropped:
            return "it is new, and only has the name of a table that was dropped"
        # Another site has started a table of this name, which says nothing about the further columns of this one.
        is_joining = self.would_wait and state is None
        if not (listing.complete and (self.spec.columns or is_joining)):
            return None
        replicated = {*_paths(listing.schema(listing.complete))}
        for path in (each for each in _paths(table.schema) if each not in replicated):
            if is_joining:
                return f"it has the column {'.'.join(path)}, which the replicated table of that name lacks"
            if path[:1] in replicated:
                return f"its listed column {path[0]} has the new field {'.'.join(path[1:])}"
        return None


def _paths(kind: DataType, path: Path = ()) -> Iterator[Path]:
    """Yield the lower-case path of each struct field in a type, at any depth."""
    if isinstance(kind, StructType):
        for each in kind:
            yield (own := (*path, each.name.lower()))
            yield from _paths(each.dataType, own)
    elif isinstance(kind, ArrayType):
        yield from _paths(kind.elementType, (*path, "element"))
    elif isinstance(kind, MapType):
        yield from (*_paths(kind.keyType, (*path, "key")), *_paths(kind.valueType, (*path, "value")))
