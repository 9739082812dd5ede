"""The change sets that a store has in a folder."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cached_property, reduce
from typing import Any, Literal, NamedTuple

from pydantic import BaseModel, ValidationError, field_validator
from pyspark.sql.types import StructType

from pfspark.errors import RefusedError
from pfspark.query.items import documents
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.rules import change_sets
from pfspark.spark.data.relation import Relation
from pfspark.sync.table import columns

NEW_FOLDER = "synchronize the tables with a new folder"


class Commit(BaseModel, frozen=True):
    """A version of a Delta table. Its time in microseconds tells it from one of a restored copy of the table's files."""

    version: int
    micros: int


class Manifest(BaseModel, frozen=True):
    """The description of a change set. See `rules.change_sets`.

    Attributes:
        writer: A label such as `PFS1~8046121`: the store, and a random number.
        versions: How many versions its batches have.
        key: The names of the key columns, in lower case and sorted.
        columns: The portable schema of its batches, as JSON.
        source: Identifies the writer's table, so that a sync that has lost its records finds its writer again.
        commit: The version of that table at which the change set ends.
        is_mixed: Whether some of its versions lack some of its columns.
        approved: The ranges of numbers, each without its first, whose deletions an administrator has approved.
    """

    format: Literal[1] = 1
    id: str
    writer: str
    previous: int
    number: int
    versions: int
    key: tuple[str, ...]
    columns: dict[str, Any]
    source: str
    commit: Commit
    is_mixed: bool = False
    approved: tuple[tuple[int, int], ...] = ()

    @field_validator("columns")
    @classmethod
    def _require_valid(cls, schema: dict[str, Any]) -> dict[str, Any]:
        columns.parsed(schema)
        return schema

    @property
    def store(self) -> str:
        """The writer's store."""
        return self.writer.partition("~")[0]

    @cached_property
    def table_schema(self) -> StructType:
        """The parsed `columns`."""
        return columns.parsed(self.columns)


class ChangeSet(NamedTuple):
    """A row of `change_sets.in_order`."""

    manifest: Manifest
    is_complete: bool
    is_linked: bool
    is_ready: bool


class Listing:
    """The batches of a folder at a store, after its pending edits.

    Attributes:
        batches: The `change_sets.BATCHES`.
        sets: Their change sets, oldest first. Compaction keeps them few.
    """

    def __init__(self, lookup: Lookup, org: str, store: str, folder: str, path: str, cursors: Mapping[str, int]) -> None:
        """Raise RefusedError if a manifest cannot be read."""
        self.lookup, self.path, self._scope = lookup, path, {"org": org, "store": store, "folder": folder}
        evaluator = lookup.evaluator
        self.batches = evaluator.run(change_sets.batches(documents.current_items(lookup, org, store, [folder]).node))
        positions = Relation.of(({"writer": each, "cursor": number} for each, number in cursors.items()), change_sets.CURSORS)
        rows = evaluator.records(change_sets.in_order(self.batches.node, cursors=positions.node), ["manifest"])
        try:
            sets = [ChangeSet(Manifest.model_validate_json(row.pop("manifest")), **row) for row in rows]
        except ValidationError as error:
            raise RefusedError(
                f"Folder {path} has batches of rows that cannot be read here. Upgrade pfspark and Spark at this site."
            ) from error
        self.sets = sorted(sets, key=lambda each: (each.manifest.commit.micros, each.manifest.number, each.manifest.id))

    @property
    def complete(self) -> list[Manifest]:
        """The change sets of which the store has all batches."""
        return [each.manifest for each in self.sets if each.is_complete]

    @property
    def key(self) -> tuple[str, ...]:
        """The folder's key columns, or none if it has no table yet. Raises RefusedError if its writers disagree."""
        keys = {each.manifest.key: each.manifest.store for each in self.sets}
        if len(keys) > 1:
            found = " and ".join(f"({', '.join(key)}) from {store}" for key, store in keys.items())
            raise RefusedError(f"Folder {self.path} has rows with the keys {found}. Choose one key, and {NEW_FOLDER}.")
        return next(iter(keys), ())

    def schema(self, manifests: Iterable[Manifest]) -> StructType:
        """Return the columns of some change sets, combined. Raise RefusedError if that is impossible."""
        try:
            return reduce(columns.combined, (each.table_schema for each in manifests), StructType())
        except columns.IncompatibleError as error:
            raise RefusedError(
                f"The sites of folder {self.path} disagree: {error}. Give it one type at all sites, and {NEW_FOLDER}."
            ) from error

    def stores_with_lost_changes(self) -> set[str]:
        """Return the stores whose missing change sets no peer can supply."""
        scope = Relation.of([self._scope], "org string, folder string")
        gaps = self.lookup.where(self.lookup.evaluator.run(store_state.gaps(self.lookup.state.restricted(scope))), **self._scope)
        return self.lookup.values(self.lookup.evaluator.run(change_sets.stores_with_lost_changes(gaps.node)), "store")
