"""The state that the steps of one pass share."""

from __future__ import annotations

import json
import secrets
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from typing import NamedTuple

import pyarrow as pa

from pfspark.model.constants import Action, MappingKind
from pfspark.model.edit_rows import EditRow, edit_row
from pfspark.model.units import TICK
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.sync.control.activity import COUNTED_AS, Activity, Event
from pfspark.sync.control.holds import REMEDY, Holds
from pfspark.sync.control.options import Options, Reports
from pfspark.sync.records import EntryRecord, IntentionRecord, PairRecord, Record, Tombstone
from pfspark.sync.store import Bodies, Store
from pfspark.sync.tree import decisions
from pfspark.sync.tree.decisions import Decision, ItemRef, RecordKey, SyncAction
from pfspark.sync.tree.mapping import MappingTable
from pfspark.sync.tree.patterns import PatternHistory
from pfspark.sync.tree.survey import FolderPath, Pair

COUNTS = ("pulled", "pushed", "known", "deleted", "expunged", "unkept")


class Traits(NamedTuple):
    """How the kinds of target differ.

    Attributes:
        content_column: The column of the mapping by which entries are compared.
        counts_moves: Whether a move counts toward the limit on the deletions of a folder.
        deletes_containers: Whether `delete` includes `delete_folders`.
        removes_first: Whether removals precede writes, because they can free a name.
        has_names: Whether the identity of an entry is a name that users know.
    """

    container_noun: str
    entry_noun: str
    content_column: str
    counts_moves: bool
    deletes_containers: bool
    removes_first: bool
    has_names: bool = False


class SyncPass:
    """One pass over a target and a folder tree.

    Attributes:
        lookup: The state of the lake that the folder IDs belong to. A round replaces `@EDIT_ID` with an ID.
        root_path: The path of the top folder.
        renew: Keeps other syncs out for one more batch.
        root_key: Identifies the top folder and the root of the target in the mapping.
        recorded_pairs: The pairs that earlier passes have recorded for these roots.
        patterns: The exclusions of earlier passes.
        active: The pairs of which a side has changed, by ID.
        skipped: The others.
        counts: The `COUNTS` by folder path.
        submitted: The number of item edits of this pass, by folder.
        has_edits: Whether this pass has submitted any edit.
    """

    def __init__(
        self, store: Store, endpoint: str, traits: Traits, options: Options, reports: Reports, renew: Callable[[], None],
        holds: Holds,
    ) -> None:  # fmt: skip
        self.store, self.traits, self.options, self.reports, self.renew = store, traits, options, reports, renew
        self.lookup, self.root_path = store.current(), store.root_path
        scope = {"org": store.org, "store": store.name, "endpoint": endpoint}
        self.mapping = MappingTable(store.tables, self.lookup, scope, dry_run=options.dry_run)
        self.active: dict[str, Pair] = {}
        self.skipped: dict[str, Pair] = {}
        self.counts = defaultdict[str, Counter[str]](Counter)
        self.submitted, self.has_edits = Counter[str](), False
        self.holds, self._activity = holds, Activity()
        self._times: dict[str, datetime] = {}

    def select_root(self, name: str) -> None:
        """Set `root_key`, `recorded_pairs` and `patterns`, once the target knows the name of its root."""
        self.root_key = json.dumps([self.store.root_name, name], ensure_ascii=False)
        self.recorded_pairs = [each for each in self.mapping.current(PairRecord) if each.root == self.root_key]
        self.patterns = PatternHistory(self.mapping, self.root_key, self.options.exclude)

    @property
    def evaluator(self) -> Evaluator:
        """Runs the rules."""
        return self.lookup.evaluator

    def label(self, path: FolderPath) -> str:
        """Return the full path of a folder."""
        return "/".join([self.root_path, *path])

    def count(self, path: FolderPath, name: str, amount: int = 1) -> None:
        """Add to one of the `COUNTS` of a folder."""
        self.counts[self.label(path)][name] += amount

    def note(self, event: Event, row: Decision) -> None:
        """Add a change of an entry to the log."""
        if self.traits.has_names:
            self._activity.add(event, self.label((*self.active[row["pair"]].path, row["identity"])))

    def log(self) -> None:
        """Log the changes since the last call. A step calls it before it records them, so that a kill loses no line."""
        if not self.options.dry_run:
            self._activity.log(self.counts, self.traits.entry_noun)

    def log_interrupted(self, event: Event, rows: Iterable[Decision]) -> None:
        """Log the entries that an interrupted pass has `WRITTEN` or `REMOVED`. An intention to write has a negative UID."""
        activity, counts, is_write = Activity(), defaultdict[str, Counter[str]](Counter), event is Event.WRITTEN
        for row in () if self.options.dry_run else rows:
            if any(each["kind"] == MappingKind.INTENTION and (each["uid"] < 0) == is_write for each in row["records"] or ()):
                path = self.active[row["pair"]].path
                counts[self.label(path)][COUNTED_AS[event]] += 1
                if self.traits.has_names:
                    activity.add(event, self.label((*path, row["identity"])))
        activity.log(counts, self.traits.entry_noun)

    def health_changes(self) -> dict[str, object]:
        """Return nothing. Only the pass over a table determines further fields of the sync's `Health`."""
        return {}

    def result(self) -> dict[str, dict[str, int]]:
        """Return the counts as the API does."""
        return {path: {name: self.counts[path][name] for name in COUNTS} for path in sorted({self.root_path, *self.counts})}

    def report(self, path: FolderPath, reason: str, amount: int = 1) -> None:
        """List and count something that is not synchronized."""
        self.count(path, "unkept", amount)
        (self.reports.held if reason.endswith(REMEDY) else self.reports.left_out)(self.label(path), reason)

    def leave_out(self, pair: Pair, reason: str, amount: int = 1, *, is_lasting: bool = False) -> None:
        """Report entries of an active pair. If the cause `is_lasting`, later passes repeat the notice until a side changes."""
        pair.notices.append((reason, amount))
        pair.needs_retry |= not is_lasting
        self.report(pair.path, reason, amount)

    def records(self, pairs: Collection[str]) -> Relation:
        """Return the `decisions.RECORDS` of some pairs."""
        return self.mapping.records(pairs, self.traits.content_column)

    def lost(self, orphans: Relation) -> Relation:
        """Return the `decisions.never_ingested` among the records whose version the store does not have."""
        ids = self.evaluator.run(decisions.with_original_ids(orphans.node))
        if ids.is_empty:
            return Relation.empty(orphans.columns)
        attempts = self.store.attempts(ids.node)
        return self.evaluator.run(decisions.never_ingested(ids.node, attempts=attempts))

    def discard(self, invalid: Relation, among: Relation) -> Relation:
        """Remove `decisions.RECORDS` from the mapping, and return the others of `among`."""
        for page in () if invalid.is_empty else self.evaluator.pages(invalid, ["pair", "uid", "kind"]):
            self.mapping.write(Tombstone(row["kind"], row["pair"], row["uid"]) for row in page.to_pylist())
        return self.evaluator.run(decisions.except_records(among.node, others=invalid.node))

    def pages(self, actions: Relation, *kinds: SyncAction, pairs: Collection[str] | None = None) -> Iterator[list[Decision]]:
        """Yield the decisions that have one of these actions, in key order."""
        rows = self.lookup.where(actions, action=kinds, **({} if pairs is None else {"pair": pairs}))
        for page in () if rows.is_empty else self.evaluator.pages(rows, decisions.KEY):
            self.renew()
            yield page.to_pylist()

    def intend(self, rows: Sequence[Decision]) -> None:
        """Record that these decisions are about to be carried out at the target, and add that to their `records`."""
        new = []
        for row in rows:
            if (key := RecordKey(kind=MappingKind.INTENTION, uid=row["intention"])) not in (row["records"] or ()):
                row["records"] = [*(row["records"] or ()), key]
                new.append(self._record_of(row, IntentionRecord, row["intention"]))
        self.mapping.write(new)

    def record(self, rows: Iterable[Decision], others: Iterable[Record] = ()) -> None:
        """Replace the records of these decisions' keys with one that both sides have the entry. A missing UID is made up.

        The `others` share the commit.
        """
        new: list[Record | Tombstone] = [*others]
        for row in rows:
            new += [*_tombstones(row), self._record_of(row, EntryRecord, row["uid"] or secrets.randbits(62))]
        self.mapping.write(new)

    def forget(self, rows: Iterable[Decision]) -> None:
        """Remove the records of these decisions' keys."""
        self.mapping.write(each for row in rows for each in _tombstones(row))

    def _record_of(self, row: Decision, kind: type[EntryRecord], uid: int) -> EntryRecord:
        pair = self.active[row["pair"]]
        return kind(
            id=pair.id, uid=uid, container=pair.name, token=pair.token, identity=row["identity"], occurrence=row["occurrence"],
            hash=row["hash"], stamp=row["stamp"], edit_id=row["edit_id"], is_kept=row["action"] == SyncAction.KEEP,
        )  # fmt: skip

    def update_record(self, pair: Pair) -> PairRecord:
        """Set and return the record of a pair that has a container."""
        assert pair.name is not None
        pair.record = PairRecord(
            id=pair.id, root=self.root_key, name=pair.name, token=pair.token, folder_name=pair.folder_name, path=list(pair.path),
            first_new=pair.first_new, is_cleared=pair.is_cleared,
        )  # fmt: skip
        return pair.record

    def post_time(self, folder: str) -> datetime:
        """Return the time for posts to a folder, which follows its pending creation."""
        if folder not in self._times:
            self._times |= self.store.post_times([folder])
        return self._times[folder]

    def prepare_posts(self, pairs: Collection[str]) -> None:
        """Find the `post_time` of these pairs with one look at the lake, before there are many pending edits to search."""
        if pairs and not self.options.dry_run:
            self._times |= self.store.post_times([self.active[pair].folders[0] for pair in pairs])

    def revision(self, action: Action, edit_id: str, item: ItemRef) -> EditRow:
        """Return an edit of an item, which follows its pending edits."""
        now = datetime.now(UTC)
        at = max(now, item["pending_at"] + TICK) if item["pending_at"] else now
        edit = edit_row(self.store.org, self.store.name, action, item["folder"], edit_id, at, time.time_ns())
        return {**edit, "item": item["item"], "base": item["base"], "written": now}

    def submit(self, edits: Sequence[EditRow] | pa.Table, bodies: Bodies | None = None) -> None:
        """Append item edits, unless this is a dry run."""
        table = edits if isinstance(edits, pa.Table) else rows_of("edits", edits)
        if table.num_rows and not self.options.dry_run:
            self.store.submit(table, bodies)
            self.submitted.update(table["folder"].to_pylist())
            self.has_edits = True


def _tombstones(row: Decision) -> Iterator[Tombstone]:
    return (Tombstone(each["kind"], row["pair"], each["uid"]) for each in row["records"] or ())
