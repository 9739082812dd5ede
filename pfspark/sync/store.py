"""The interface between a sync and the lake. `lake.editing.sync_store` implements it with the operations of the `Lake` API."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol

import pyarrow as pa
from pyspark.sql import DataFrame

from pfspark.config.schema_specs import SchemaSpec
from pfspark.documents.privacy import Privacy
from pfspark.model.blocks import Block, BlockList
from pfspark.query.lookup import Lookup
from pfspark.replication.round_result import RoundResult
from pfspark.replication.runner import Runner
from pfspark.storage.tables import Tables

if TYPE_CHECKING:
    from pfspark.sync.table.change_sets.listing import Folder

type Bodies = Sequence[Mapping[str, Any]] | pa.Table


class AnyStore(Protocol):
    """A store that accepts edits, and the folder that is synchronized.

    Attributes:
        root_path: The folder as the user specified it.
        root_name: Its name in edit IDs and in the mapping.
    """

    tables: Tables
    runner: Runner
    org: str
    name: str
    root_path: str
    root_name: str

    def new_pass(self) -> AbstractContextManager[None]:
        """Return a context in which reads see every change that was made before it."""

    def current(self) -> Lookup:
        """Return the present state of the lake."""

    def version(self) -> object:
        """Return a value that changes with every round and edit."""

    def warn_about_lost_posts(self, result: RoundResult) -> None:
        """Log the posts that a round discarded with a deleted folder."""


class Store(AnyStore, Protocol):
    """A store with a folder that exists. Each edit of a folder can raise RefusedError.

    Attributes:
        root: The ID of that folder, or `@EDIT_ID` if it was pending when the sync started.
    """

    root: str

    def is_rolled_back(self) -> bool:
        """Return whether a peer knows rounds that the lake has lost, and no round has recovered from that yet."""

    def declared_table(self) -> tuple[str, SchemaSpec]:
        """Return the table's name that this folder would have in a replicated schema, and that schema's declaration."""

    def folder_names(self, folders: Collection[str]) -> dict[str, str]:
        """Return the name of each folder in edit IDs. It is the same before and after the folder gets an ID."""

    def attempts(self, ids: DataFrame) -> DataFrame:
        """Return the `resubmission.attempts` of the edits with these `original_id` values."""

    def post_times(self, folders: Collection[str]) -> dict[str, datetime]:
        """Return the time for posts to each folder, which follows its pending creation."""

    def submit(self, edits: pa.Table, bodies: Bodies | None) -> None:
        """Append item edits and their bodies."""

    def submit_rows(self, rows: DataFrame, *, expect_few: bool = False) -> None:
        """Submit edits to the root folder as `Lake.submit` does. Set `expect_few` if a few rows come from a small input.

        A row may name a stored body by its `hash` and `size`.
        """

    def store_blocks(self, body: BlockList, load: Callable[[Sequence[Block]], pa.Table]) -> None:
        """Store a large file for an edit that follows. Raise OSError with the cause if that is impossible for this file."""

    def create_folders(self, parent: str, paths: Mapping[tuple[str, ...], Privacy]) -> None:
        """Create folders and their ancestors. The paths are relative, and their names are not escaped."""

    def mark_folders(self, root: str, marks: Mapping[str, Mapping[str, str]]) -> None:
        """Set the given properties of each of some folders below `root`."""

    def move_folders(self, folders: Collection[str], name: str, parent: str | None, *, label: str) -> None:
        """Give folders a name and, unless it is None, a parent. `label` is their path in errors."""


class TableFolder(NamedTuple):
    """The folder of one table of a schema.

    Attributes:
        folder: The same folder, or None if the store has no replica of it.
        creator: The store that has created it.
        listed: The stores on its replica list.
        superseded: The later folders with the same path, each with the store that has created it before it knew this one.
    """

    store: Store
    folder: Folder | None
    creator: str
    listed: frozenset[str]
    superseded: Mapping[str, str]

    def superseded_of(self, store: str) -> list[str]:
        """Return the IDs of the superseded folders that a store has created."""
        return [each for each, creator in self.superseded.items() if creator == store]


class SchemaFolders(NamedTuple):
    """What a store has at the path of a schema's folder.

    Attributes:
        by_table: The folder of each table by the table's name in lower case. Of several, all sites choose the oldest.
        limits: The text that each store in service has passed to `Site.set_limits`, once for each folder of that path.
        exists: Whether any folder has that path.
        erase_within: The limit of the erasure that is set on those folders, as in `Folder`.
    """

    by_table: dict[str, TableFolder]
    limits: dict[str, list[str]]
    exists: bool
    erase_within: timedelta | Literal[False] | None


class Site(AnyStore, Protocol):
    """A store with the path of a schema's folder. Sites that start at the same time each create a folder of that path."""

    def at(self, path: str) -> Site:
        """Return the same store with the path of another folder."""

    def read_folders(self) -> SchemaFolders:
        """Return the folders as they are now."""

    def former_folders(self) -> dict[str, str]:
        """Return the tables' folders that are deleted, or of which the store has no replica: each table's name by folder ID."""

    def limits_of_other_folders(self) -> dict[str, str]:
        """Return what this store has passed to `set_limits` for the folders with other paths, by path."""

    def set_limits(self, limits: str) -> bool:
        """Store the limits of this store's calls with the schema's folder, if that exists. Return whether they are new."""

    def declared_schemas(self) -> dict[str, SchemaSpec]:
        """Return what this site's file declares about each schema, by the name of its folder."""

    def declare_schema(self, spec: SchemaSpec) -> None:
        """Replace the declaration of this schema, unless the site has meanwhile applied a later one."""

    def create_folder(self) -> None:
        """Create the schema's folder, unless it exists."""

    def may_be_first(self) -> bool:
        """Return whether this is a host that has not rejoined, and no host that it can read has ever had a folder."""

    def add_folders(self, replicas: Mapping[str, Collection[str]], unreplicated: Collection[str]) -> None:
        """Create a folder with some `replicas` for each of these tables, and add this store to the `unreplicated` folders."""

    def remove_replicas(self, stores: Mapping[str, Collection[str]]) -> None:
        """Take some stores off the replica list of each of these folders, which must keep at least one."""

    def set_erase_within(self, limit: timedelta | None) -> bool:
        """Store the limit of the erasure with the schema's folder, which is created if necessary. Return whether that is new."""

    def delete_folders(self, folders: Collection[str]) -> None:
        """Delete the folders with these IDs."""
