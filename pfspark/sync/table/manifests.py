"""The change sets that a store has in a folder."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, reduce
from typing import Any, Literal, NamedTuple

from pydantic import BaseModel, ValidationError, field_validator
from pyspark.sql.types import StructType

from pfspark.errors import RefusedError
from pfspark.query import pending
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.query.items import documents
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.rules import change_sets
from pfspark.spark.data.relation import Relation
from pfspark.sync.records import digest
from pfspark.sync.table import columns, generations
from pfspark.sync.table.generations import Generation
from pfspark.sync.table.history import Commit

RESEED = "run the sync once with --reseed, which replaces the rows and columns of the other sites with those of this table"


class HeldDeletions(BaseModel, frozen=True):
    """The number of deletions that one sync holds back. Of its announcements, the one with the highest `sequence` counts."""

    sync: str
    sequence: int
    count: int


class Manifest(BaseModel, frozen=True):
    """The description of a change set. See `rules.change_sets`.

    Attributes:
        format: 2 if it has a `generation`. A reader refuses a folder with a format that it does not know.
        writer: A label such as `PFS1~8046121`: the store, and a random number.
        versions: How many versions its batches have.
        key: The names of the key columns, in lower case and sorted.
        columns: The portable schema of its batches, as JSON.
        source: Identifies the writer's table, so that a sync that has lost its records finds its writer again.
        commit: The version of that table at which the change set ends.
        is_mixed: Whether some of its versions lack some of its columns.
        approved: The ranges of numbers, each without its first, whose deletions an administrator has approved.
        generation: The reseed to which it belongs.
        held: What its sync holds back, if that has ever held deletions.
    """

    format: Literal[1, 2] = 1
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
    generation: Generation | None = None
    held: HeldDeletions | None = None

    @field_validator("columns")
    @classmethod
    def _require_valid(cls, schema: dict[str, Any]) -> dict[str, Any]:
        columns.parsed(schema)
        return schema

    @property
    def store(self) -> str:
        """The writer's store."""
        return generations.store_of(self.writer)

    @cached_property
    def table_schema(self) -> StructType:
        """The parsed `columns`."""
        return columns.parsed(self.columns)

    def follows(self, cursors: Mapping[str, int]) -> bool:
        """Return whether the change set ends above its writer's cursor."""
        return self.number > cursors.get(self.writer, change_sets.START)


class ChangeSet(NamedTuple):
    """A row of `change_sets.in_order`."""

    manifest: Manifest
    is_complete: bool
    is_linked: bool
    is_ready: bool


@dataclass(frozen=True)
class Listing:
    """The batches of a folder at a store, after its pending edits.

    Attributes:
        folder: The ID of the folder, or `@EDIT_ID` if its creation is pending.
        replicas: The stores on its replica list.
        batches: The `change_sets.BATCHES`.
        all_sets: Their change sets, oldest first. Compaction keeps them few.
        generation: The generation that counts, or None before the first reseed.
    """

    lookup: Lookup
    org: str
    store: str
    folder: str
    path: str
    replicas: frozenset[str]
    batches: Relation
    all_sets: Sequence[ChangeSet]
    generation: Generation | None

    @property
    def sets(self) -> list[ChangeSet]:
        """The change sets of the `generation`, oldest first."""
        return [each for each in self.all_sets if each.manifest.generation == self.generation]

    @property
    def is_seeded(self) -> bool:
        """Whether the rows with which the `generation` began have arrived."""
        founder = self.generation and self.generation.founder
        return founder is None or any(each.is_linked and each.manifest.writer == founder for each in self.sets)

    @property
    def held_deletions(self) -> dict[str, tuple[str, HeldDeletions]]:
        """The store and the last announcement of each sync that has ever held deletions."""
        announced = [(each.store, each.held) for each in self.complete if each.held]
        return {held.sync: (store, held) for store, held in sorted(announced, key=lambda each: each[1].sequence)}

    @property
    def digest(self) -> str:
        """A digest that changes whenever a change set becomes complete or is deleted."""
        return digest([each.id for each in self.complete])

    def at_least(self, generation: Generation | None) -> Listing:
        """Return the listing for a table that is in this generation, even if the folder has no change set of it."""
        return replace(self, generation=generations.latest([self.generation, generation]))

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
            raise RefusedError(f"Folder {self.path} has rows with the keys {found}. At the site with the right key, {RESEED}.")
        return next(iter(keys), ())

    def schema(self, manifests: Iterable[Manifest]) -> StructType:
        """Return the columns of some change sets, combined. Raise RefusedError if that is impossible."""
        try:
            return reduce(columns.combined, (each.table_schema for each in manifests), StructType())
        except columns.IncompatibleError as error:
            raise RefusedError(
                f"The sites of folder {self.path} disagree: {error}. At the site with the right type, {RESEED}."
            ) from error

    def stores_with_lost_changes(self) -> set[str]:
        """Return the stores whose missing change sets no peer can supply."""
        lookup, replica = self.lookup, {"org": self.org, "store": self.store, "folder": self.folder}
        state = lookup.state.restricted(Relation.of([replica], "org string, folder string"))
        gaps = lookup.where(lookup.evaluator.run(store_state.gaps(state)), **replica)
        return lookup.values(lookup.evaluator.run(change_sets.stores_with_lost_changes(gaps.node)), "store")


def list_change_sets(lookup: Lookup, org: str, store: str, folder: str, path: str, cursors: Mapping[str, int]) -> Listing:
    """Return the change sets of a folder. Those that follow the `cursors` without a gap are ready.

    Raises:
        RefusedError: If the store has no replica of the folder, or a manifest cannot be read.
    """
    (folder, replicas), evaluator = _open_folder(lookup, org, store, folder, path), lookup.evaluator
    batches = evaluator.run(change_sets.batches(documents.current_items(lookup, org, store, [folder]).node))
    positions = Relation.of(({"writer": each, "cursor": number} for each, number in cursors.items()), change_sets.CURSORS)
    rows = evaluator.records(change_sets.in_order(batches.node, cursors=positions.node), ["manifest"])
    try:
        sets = [ChangeSet(Manifest.model_validate_json(row.pop("manifest")), **row) for row in rows]
    except ValidationError as error:
        raise RefusedError(
            f"Folder {path} has batches of rows that cannot be read here. Upgrade pfspark and Spark at this site."
        ) from error
    sets.sort(key=lambda each: (each.manifest.commit.micros, each.manifest.number, each.manifest.id))
    return Listing(
        lookup, org, store, folder, path, replicas, batches, sets, generations.latest(each.manifest.generation for each in sets)
    )


def _open_folder(lookup: Lookup, org: str, store: str, folder: str, path: str) -> tuple[str, frozenset[str]]:
    """Return the present ID of a folder and its replica list, or raise RefusedError unless the store has a replica."""
    folder = pending.resolve(lookup, org, folder) if folder.startswith("@") else folder
    view = StoreView(RelatedFolders(lookup, org, store).of_folders([folder]), store)
    if view.path(folder) is None:
        raise RefusedError(f"Folder {path} is deleted or unknown at {store}. Choose another folder.")
    if not view.folders[folder].is_open:
        raise RefusedError(f"Store {store} has no replica of folder {path}. Add one with `pfspark replica add`, and run a round.")
    return folder, frozenset(view.folders[folder].listed)
