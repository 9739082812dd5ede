"""List the change sets that a store has in some folders.

Each post or deletion of a batch is a *change*, numbered by the store that made it (its *origin*). Two shortcuts keep a listing
small. *Settled* changes, such as those of deleted batches, are never read again. A *summary* has the range of change numbers of a
complete change set, of which only the first batch is then read.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import reduce
from operator import and_
from typing import Any, Literal, NamedTuple

from pydantic import ValidationError
from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark import cnset, cntext
from pfspark.errors import RefusedError
from pfspark.model.command_lines import run
from pfspark.model.constants import ERASE_WITHIN, REVISION_ACTIONS, Action, Entry
from pfspark.query import pending
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.query.items import documents
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.rules import change_sets, items
from pfspark.rules import state as state_rules
from pfspark.rules.change_sets import START
from pfspark.spark.data.relation import Columns, Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.graph.pushdown import any_of
from pfspark.sync.records import digest
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.change_sets.forks import Fork
from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.change_sets.manifests import HeldDeletions, Manifest, describe_key
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.names import ColumnList
from pfspark.sync.table.remedies import Commands, UnresolvedError
from pfspark.sync.table.rows import columns

Settled = Sequence[tuple[str, int, int]]
"""The ranges of a folder's settled changes, each as its origin and its first and last change number."""
Summaries = Mapping[str, tuple[str, int, int]]
"""The origin and the first and last change number of each of the `change_sets.SUMMARIES` of a folder, by its change set's ID."""
MAX_SETTLED_RANGES = 200
"""The most ranges that become a filter of the scan. A join removes the changes of the others."""


class ChangeSet(NamedTuple):
    """A change set of which the store has at least one batch.

    It `is_complete` if the store has all its batches. It `is_linked` if the writer's earlier change sets are all complete too. It
    `is_ready` if none is missing between the table's cursor and it. A change set after a fork is neither linked nor ready.
    """

    manifest: Manifest
    is_complete: bool
    is_linked: bool
    is_ready: bool


@dataclass(frozen=True)
class Folder:
    """A folder of which a store has a replica.

    Attributes:
        id: Its ID, or `@EDIT_ID` if its creation is pending.
        replicas: The stores on its replica list.
        incarnation: The incarnation of the store's replica, which changes when the store recovers from a loss.
        erase_within: The time in which deleted values must leave the lakes, False if they may stay, or None for the default.
    """

    org: str
    store: str
    id: str
    path: str
    replicas: frozenset[str]
    incarnation: int
    erase_within: timedelta | Literal[False] | None = None


def creator_of(folder: str, store: str) -> str:
    """Return the store that has created a folder, given the ID under which `store` knows it."""
    return store if folder.startswith("@") else cntext.split_label(folder.rpartition(":")[0])[0]


@dataclass(frozen=True)
class Position:
    """How far a sync has come in a folder.

    Attributes:
        cursors: The number up to which it has the versions of each writer. The change sets that follow without a gap are ready.
        settled: The changes that need not be read.
        summaries: The batches that need not be read, unless their rows are needed.
    """

    folder: Folder
    cursors: Mapping[str, int] = field(default_factory=dict)
    settled: Settled = ()
    summaries: Summaries = field(default_factory=dict)


@dataclass(frozen=True)
class Listing:
    """The batches of a folder at a store, after its pending edits.

    Attributes:
        position: From where the folder was listed.
        batches: The `change_sets.BATCHES`, except for those in the summaries of that position.
        all_sets: Their change sets, oldest first. Compaction keeps them few.
        generation: The generation that counts, or None before the first reseed.
        settled: The changes that a later listing need not read, and `summaries` the batches.
        all_forks: The forks among the change sets of any generation.
        stub_sets: The change sets that have `stubs`. They are not among `all_sets`, unless a drop has made them obsolete.
    """

    lookup: Lookup
    position: Position
    batches: Relation
    all_sets: Sequence[ChangeSet]
    generation: Generation | None
    settled: Settled
    summaries: Summaries
    all_forks: Sequence[Fork]
    stub_sets: Sequence[ChangeSet] = ()

    @property
    def folder(self) -> Folder:
        """The folder that was listed."""
        return self.position.folder

    @property
    def sets(self) -> list[ChangeSet]:
        """The change sets of the `generation`, oldest first."""
        return [each for each in self.all_sets if self.includes(each.manifest)]

    @property
    def forks(self) -> list[Fork]:
        """The forks among the change sets of the `generation`."""
        return [each for each in self.all_forks if self.includes(each.sets[0])]

    def is_forked(self, manifest: Manifest) -> bool:
        """Return whether a change set goes beyond a fork, so that it may be neither applied nor rewritten."""
        return any(manifest in each.sets for each in self.all_forks)

    def is_whole(self, branch: Sequence[Manifest], *, after: int) -> bool:
        """Return whether a branch of a fork has fully arrived: its change sets agree, and cover all numbers from `after` on."""
        last = branch[-1]
        cursor = Relation.of([{"folder": self.folder.id, "writer": last.writer, "cursor": after}], change_sets.CURSORS)
        rows = self.lookup.evaluator.records(
            change_sets.in_order(self.batches_of(branch).node, cursors=cursor.node), ["manifest"]
        )
        return any(row["is_reached"] and Manifest.model_validate_json(row["manifest"]).number == last.number for row in rows)

    def withdrawn_from(self, cursors: Mapping[str, int]) -> dict[str, int]:
        """Find the writers from whose withdrawn branch a table with these `cursors` may have applied versions.

        Return the number at which each has forked, up to which its versions are valid. Of several forks, the earliest counts.
        """
        linked = (each.manifest for each in self.sets if each.is_linked)
        return dict(sorted(((each.writer, above) for each in linked for above in _withdrawn_above(each, cursors)), reverse=True))

    def includes(self, manifest: Manifest) -> bool:
        """Return whether a change set counts: it belongs to the `generation`, or to a writer that this generation inherits."""
        return manifest.generation == self.generation or bool(self.generation and manifest.writer in self.generation.inherits)

    @property
    def is_seeded(self) -> bool:
        """Whether the rows with which the `generation` began have arrived: its founder's first change set and inherited ones."""
        if self.generation is None:
            return True
        return self.has_inherited_rows and self.has_all_versions({self.generation.founder: 0})

    @property
    def has_inherited_rows(self) -> bool:
        """Whether the store has all rows of the change sets that the `generation` inherits.

        Having the change sets is not enough. A site that has not heard of the generation may have pruned rows from them because
        its own versions superseded these. The generation discards that site's versions, so such rows are missing.
        """
        if (generation := self.generation) is None:
            return True
        inherited = (each for each in self.complete if each.writer in generation.inherits)
        writers, founder = {each.manifest.writer for each in self.sets}, generations.store_of(generation.founder)
        has_discarded_successors = any(
            writer not in writers and generations.store_of(writer) != founder and number > generation.seen.get(writer, START)
            for each in inherited
            for writer, number in (each.superseded_by or {}).items()
        )
        return self.has_all_versions(generation.inherits) and not has_discarded_successors

    def has_all_versions(self, numbers: Mapping[str, int]) -> bool:
        """Return whether the store has the versions of some writers without a gap, from their first up to these numbers."""
        linked = [each.manifest for each in self.sets if each.is_linked]
        return all(any(each.writer == writer and each.number >= cn for each in linked) for writer, cn in numbers.items())

    def has_all_applied(self, cursors: Mapping[str, int]) -> bool:
        """Return whether the store has all versions up to a table's `cursors` (or their successors), and none was withdrawn."""
        return self.has_all_versions(cursors) and not self.withdrawn_from(cursors)

    def still_arriving(self, numbers: Iterable[tuple[str, int]]) -> dict[str, int]:
        """Return, by writer, the number that a table must reach to have the successors of some pruned versions.

        `numbers` are (writer, number) entries of `Manifest.superseded_by`, and the highest of each writer counts, whether or not
        it has arrived already. If the generation extends an earlier one, an inherited change set can name earlier writers that
        were not inherited. Their change sets will never arrive, so these writers are left out.
        """
        highest = dict(sorted(numbers))
        if not ((generation := self.generation) and generation.full_copy is not None):
            return highest
        listed, founder = {each.manifest.writer for each in self.sets}, generations.store_of(generation.founder)
        not_inherited = {each for each in highest if each in generation.seen or generations.store_of(each) == founder} - listed
        return {writer: number for writer, number in highest.items() if writer not in not_inherited}

    @property
    def held_deletions(self) -> dict[str, tuple[str, HeldDeletions]]:
        """The latest announcement of deletions that a site is holding back, with that site's store, by the ID of its sync.

        Every sync that has ever held deletions has an entry.
        """
        announced = [(each.store, each.held) for each in self.complete if each.held]
        return {held.sync: (store, held) for store, held in sorted(announced, key=lambda each: each[1].sequence)}

    @property
    def digest(self) -> str:
        """A digest that changes whenever a change set becomes complete or is deleted."""
        return digest([each.id for each in self.complete])

    def at_least(self, generation: Generation | None) -> Listing:
        """Return this listing with the later of its own generation and a table's `generation`.

        A table can be in a generation of which the folder has no change set yet. The change sets of older generations must then
        be ignored all the same.
        """
        return replace(self, generation=generations.latest([self.generation, generation]))

    @property
    def complete(self) -> list[Manifest]:
        """The change sets of which the store has all batches."""
        return [each.manifest for each in self.sets if each.is_complete]

    @property
    def key(self) -> tuple[str, ...] | None:
        """The folder's key columns, or None if it has no table yet. Raises RefusedError if its writers disagree."""
        keys = {each.manifest.key: each.manifest.store for each in self.sets}
        if len(keys) > 1:
            found = " and ".join(f"{describe_key(key)} from {store}" for key, store in keys.items())
            raise UnresolvedError(f"The sites disagree about its key: it has rows with {found}.", _choose_this_table)
        return next(iter(keys), None)

    @property
    def listed(self) -> ColumnList:
        """The columns that the writers' files have listed. If they disagree, this is one of their lists."""
        return next((each.manifest.listed for each in self.sets if each.manifest.listed is not None), None)

    @property
    def layout(self) -> Layout | None:
        """The partitioning, properties and constraints for a new copy of the table, or None if no change set announces any."""
        latest = latest_announcement(self.complete)
        return latest.layout if latest else None

    def batches_of(self, manifests: Iterable[Manifest]) -> Relation:
        """Return a row for each batch of some change sets, with its item ID and the hash of its body, but not the body.

        If a summary has kept the batches of one of them out of this listing, the folder is listed again.
        """
        ids, summaries = {each.id for each in manifests}, self.position.summaries
        batches = self.batches
        if not ids.isdisjoint(summaries):
            others = {each: summary for each, summary in summaries.items() if each not in ids}
            batches = list_change_sets(self.lookup, replace(self.position, summaries=others)).batches
        return self.lookup.where(batches, id=sorted(ids))

    def with_all_batches(self) -> Listing:
        """Return this listing with the batches that summaries have kept out of it, for a caller that needs most of them."""
        if not self.position.summaries:
            return self
        return list_change_sets(self.lookup, replace(self.position, summaries={})).at_least(self.generation)

    def schema(self, manifests: Iterable[Manifest]) -> StructType:
        """Return the columns of some change sets, combined. Raise RefusedError if that is impossible."""
        try:
            founder = self.generation and self.generation.founder
            ordered = sorted(manifests, key=lambda each: each.writer != founder)  # the first decides the order of the columns
            return reduce(columns.combined, (each.table_schema for each in ordered), StructType())
        except columns.IncompatibleError as error:
            raise UnresolvedError(f"The sites disagree about its columns: {error}.", _choose_this_table) from error

    def stores_with_lost_changes(self) -> set[str]:
        """Return the stores whose changes are missing from this folder for good, because no other store can supply any."""
        lookup, replica = self.lookup, {"org": self.folder.org, "store": self.folder.store, "folder": self.folder.id}
        replica_state = lookup.state.restricted(Relation.of([replica], "org string, folder string"))
        gaps = lookup.where(lookup.evaluator.run(store_state.gaps(replica_state)), **replica)
        return lookup.values(lookup.evaluator.run(change_sets.stores_with_lost_changes(gaps.node)), "store")


def _withdrawn_above(manifest: Manifest, cursors: Mapping[str, int]) -> list[int]:
    """Return the number of each fork that a change set has ended, if a table with these `cursors` may be on a withdrawn branch.

    That is so if the writer's cursor lies strictly within a `withdrawn` range, whose numbers the writer has used twice. The range
    starts at the fork.
    """
    return [above for above, end in manifest.withdrawn if above < cursors.get(manifest.writer, START) < end]


def latest_announcement(manifests: Iterable[Manifest]) -> Manifest | None:
    """Return the change set whose layout a new copy gets, or None if none has a layout.

    The newest generation wins, then the highest term, then the store whose writers' labels sort last, and then the latest commit.
    So all sites agree.
    """
    last = {each.writer: each for each in sorted(manifests, key=lambda each: each.number) if each.layout}
    return max(
        last.values(),
        key=lambda each: (generations.order_of(each.generation), each.term, f"{each.store}~", each.commit.micros, each.writer),
        default=None,
    )


def _choose_this_table(commands: Commands) -> str:
    """Return the remedy for sites that have sent rows whose keys or column types cannot be combined."""
    return f"Nothing was changed. To replace the tables of the other sites with this one, {commands.reseed()}"


def open_folder(lookup: Lookup, org: str, store: str, folder: str, path: str) -> Folder:
    """Look up a folder by its ID. Raise RefusedError unless the store has a replica of it."""
    # An ID that starts with `@` names the edit that creates the folder, which may have got its real ID since.
    folder = pending.resolve(lookup, org, folder) if folder.startswith("@") else folder
    view = StoreView(RelatedFolders(lookup, org, store).of_folders([folder]), store)
    if view.path(folder) is None:
        raise RefusedError(f"Folder {path} is deleted or unknown at {store}. Choose another folder.")
    if not view.folders[folder].is_open:
        assert lookup.snapshot is not None
        add = run("replica", "add", path, store, "--store", store, "--lake", lookup.snapshot.tables.where)
        raise RefusedError(f"Store {store} has no replica of folder {path}. To add one, which takes a round, {add}.")
    [opened] = open_folders(lookup, org, view, {folder: path})
    return opened


def open_folders(lookup: Lookup, org: str, view: StoreView, paths: Mapping[str, str]) -> list[Folder]:
    """Return some folders of which a store has a replica, given the path of each by its ID."""
    incarnations = defaultdict[str, int](lambda: 1)  # a folder whose creation is pending will have the first
    # The column `life` is a replica's incarnation.
    for row in lookup.records("replicas", "folder", "life", org=org, store=view.store, folder=[*paths]):
        incarnations[row["folder"]] = max(row["life"], incarnations[row["folder"]])
    return [
        Folder(org, view.store, each, path, frozenset(view.folders[each].listed), incarnations[each], _erase_within(view, each))
        for each, path in paths.items()
    ]


def _erase_within(view: StoreView, folder: str) -> timedelta | Literal[False] | None:
    """Return a folder's `Folder.erase_within`: the shortest time that is set on it or on its parent.

    Sites that start at the same time each create a parent, so all folders with the parent's path count.
    """
    parent_path = view.path(view.folders[folder].parent)
    limited = (each for each, one in view.folders.items() if ERASE_WITHIN in one.properties)
    return shortest_erasure_limit(view, [each for each in limited if each == folder or view.path(each) == parent_path])


def shortest_erasure_limit(view: StoreView, folders: Collection[str]) -> timedelta | Literal[False] | None:
    """Return the shortest `erase_within` of some folders. The stored values are seconds or `none`.

    Without any time, the result is False if some value is `none`, and otherwise None for the default.
    """
    values = [view.folders[each].properties.get(ERASE_WITHIN, "") for each in folders]
    limits = [timedelta(seconds=int(each)) for each in values if re.fullmatch("[0-9]{1,10}", each)]
    return min(limits) if limits else False if "none" in values else None


def list_change_sets(lookup: Lookup, position: Position) -> Listing:
    """Return the change sets of a folder. Raise RefusedError if a manifest cannot be read."""
    return read_contents(lookup, [position]).listing(position.folder)


@dataclass(frozen=True)
class Contents:
    """The result of `read_contents`: the batches of some folders, and their positions, change sets and settled ranges by ID."""

    lookup: Lookup
    positions: Mapping[str, Position]
    batches: Relation
    sets: Mapping[str, Sequence[Mapping[str, Any]]]
    settled: Mapping[str, Settled]

    def listing(self, folder: Folder) -> Listing:
        """Return the change sets of one of the folders. Raise RefusedError if a manifest cannot be read."""
        position, rows = self.positions[folder.id], self.sets.get(folder.id, ())
        try:
            manifests = [Manifest.model_validate_json(row["manifest"]) for row in rows]
        except ValidationError as error:
            raise RefusedError(
                "Another site has sent rows that cannot be read here. Upgrade pfspark and Spark at this site. Nothing was "
                "changed."
            ) from error
        sets, summaries, forked = [], {}, defaultdict[tuple[str, int], list[Manifest]](list)
        for manifest, row in zip(manifests, rows, strict=True):
            sets.append(ChangeSet(manifest, row["is_complete"], row["is_linked"], row["is_ready"]))
            if row["fork"] is not None:
                forked[manifest.writer, row["fork"]].append(manifest)
            if manifest.id in position.summaries and not row["is_complete"]:  # its summary is outdated
                return list_change_sets(self.lookup, replace(position, summaries={}))
            # A change set whose batches were all read can get a new summary. Otherwise it keeps the one that it had, if any.
            if summary := tuple(row["summary"].values()) if row["summary"] else position.summaries.get(manifest.id):
                summaries[manifest.id] = summary
        sets.sort(key=lambda each: (each.manifest.commit.micros, each.manifest.number, each.manifest.id))
        forks = [Fork(writer, number, beyond) for (writer, number), beyond in sorted(forked.items())]
        # A restored site can reuse change numbers, so settled ranges and summaries may hide what fills a gap. List without them.
        is_waiting = any(each.is_complete and not each.is_ready and each.manifest.follows(position.cursors) for each in sets)
        if is_waiting and (position.settled or position.summaries):
            return list_change_sets(self.lookup, Position(folder, position.cursors))
        generation = generations.latest(each.manifest.generation for each in sets if each.manifest.stubs_since is None)
        stub_sets = [each for each in sets if each.manifest.has_stubs_in(generation)]
        sets = [each for each in sets if not each.manifest.has_stubs_in(generation)]
        batches, settled = self.lookup.where(self.batches, folder=folder.id), self.settled.get(folder.id, ())
        return Listing(self.lookup, position, batches, sets, generation, settled, summaries, forks, stub_sets)


def read_contents(lookup: Lookup, positions: Sequence[Position]) -> Contents:
    """List the batches of some folders of one store, with the same few queries for any number of them."""
    org, store, evaluator = positions[0].folder.org, positions[0].folder.store, lookup.evaluator
    ids = [each.folder.id for each in positions]
    folders = Relation.of(({"org": org, "folder": each} for each in ids), "org string, folder string")
    replica_state = lookup.state.restricted(folders).restricted(Relation.of([{"store": store}], "store string"))
    stored = evaluator.run_all({name: replica_state.node(name) for name in ("state", "replicas")})
    # The ranges of change numbers that the store's active replicas have applied, and those whose content they hold.
    state, readable = stored["state"].node, items.open_to_readers(stored["replicas"].node)
    applied = state_rules.ranges_of(state_rules.own_rows(state, replicas=readable), entry=Entry.APPLIED)
    content = state_rules.contents_of(state, replicas=readable)
    changes = _unsettled_changes(lookup, folders, positions)
    # Local edits that are submitted, but have no change number yet, count too.
    edits = lookup.where(pending.edits(lookup, org, store=store, action=(Action.POST, *REVISION_ACTIONS)), folder=ids)
    summaries = _summaries(positions)
    found = evaluator.run_all(
        {
            "batches": _batches(changes.node, edits.node, content=content, summaries=summaries),
            "settled": change_sets.settled_ranges(applied, changes=changes.node, content=content, summaries=summaries),
        }
    )
    cursors = (
        {"folder": each.folder.id, "writer": writer, "cursor": cn} for each in positions for writer, cn in each.cursors.items()
    )
    sets, settled = defaultdict[str, list[dict[str, Any]]](list), defaultdict[str, list[tuple[str, int, int]]](list)
    ordered = change_sets.in_order(found["batches"].node, cursors=Relation.of(cursors, change_sets.CURSORS).node)
    for row in evaluator.records(ordered, ["folder", "manifest"]):
        sets[row["folder"]].append(row)
    for row in evaluator.records(found["settled"], ["folder", "origin", "cn_min"]):
        settled[row["folder"]].append((row["origin"], row["cn_min"], row["cn_max"]))
    return Contents(lookup, dict(zip(ids, positions, strict=True)), found["batches"], sets, settled)


def _summaries(positions: Sequence[Position]) -> DataFrame | None:
    """Return the summaries of all positions as a DataFrame, or None if there are none, which keeps the query plans smaller."""
    rows = [
        {"org": each.folder.org, "store": each.folder.store, "folder": each.folder.id, "id": id}
        | {"origin": origin, "cn_min": first, "cn_max": last}
        for each in positions
        for id, (origin, first, last) in each.summaries.items()
    ]
    return Relation.of(rows, change_sets.SUMMARIES).node if rows else None


def _unsettled_changes(lookup: Lookup, folders: Relation, positions: Sequence[Position]) -> Relation:
    """Read the changes of the `folders`, except for those that are settled or covered by a summary.

    The largest of these ranges become a filter of the scan, and a join removes the rest. All must be left out, because a post
    that is read without its deletion would look like an existing batch.
    """
    ranges = [(each.folder.id, *numbers) for each in positions for numbers in (*each.settled, *each.summaries.values())]
    largest_first = sorted(ranges, key=lambda each: each[2] - each[3])
    skipped, others = largest_first[:MAX_SETTLED_RANGES], largest_first[MAX_SETTLED_RANGES:]

    def is_unsettled(column: Columns) -> Any:
        """Return the filter for the changes that are in none of the `skipped` ranges."""

        def is_within(folder: str, origin: str, first: int, last: int) -> Any:
            return reduce(
                and_, (column("folder") == folder, column("origin") == origin, column("cn") >= first, column("cn") <= last)
            )

        return ~any_of([is_within(*each) for each in skipped])

    changes = lookup.state.relation("changes")
    found = lookup.evaluator.matching(changes.where(is_unsettled) if skipped else changes, folders).fetched()
    if others:
        rows = (dict(zip(("folder", "origin", "cn_min", "cn_max"), each, strict=True)) for each in others)
        remaining = Relation.of(rows, "folder string, origin string, cn_min bigint, cn_max bigint")
        return lookup.evaluator.run_few(_outside(found.node, ranges=remaining.node))
    return found if found.count is not None else lookup.evaluator.run_few(found.node)


@rule(like="changes")
def _outside(changes: DataFrame, *, ranges: DataFrame) -> DataFrame:
    """Return the changes whose number is in none of the `ranges` of their folder and origin."""
    return cnset.without(changes, F.broadcast(ranges), ["folder", "origin"]).select(*changes.columns)


@rule(change_sets.BATCHES)
def _batches(changes: DataFrame, edits: DataFrame, *, content: DataFrame, summaries: DataFrame | None) -> DataFrame:
    """Return a row for each batch that the store has, given its `changes` and the local `edits` that are still pending.

    `content` has the ranges of change numbers whose content the store has. If there are `summaries`, each stands in for the
    changes of a large change set that were not read. The steps are one rule to save queries.
    """
    # Each batch is an item: take the winning version of each item, apply the pending edits, and keep the batches.
    versions = items.versions(items.held_versions(changes, applied=content))
    batches = change_sets.batches(documents.after_edits(versions, edits, winners=items.winning_versions(versions)))
    if summaries is None:
        return batches
    # A summary is outdated if any change that was read, or any pending edit, concerns one of the batches that it stands for.
    edited = changes.selectExpr("folder", "object AS item").union(edits.select("folder", "item"))
    return change_sets.with_summaries(batches, summaries=summaries, edited=edited, content=content)
