"""The state that the steps of one pass share."""

from __future__ import annotations

import secrets
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa

from pfspark.lake.context import LakeContext
from pfspark.lake.edit_writer import Rows, append_edits
from pfspark.lake.submission import duplicates
from pfspark.model.constants import Action, MappingKind
from pfspark.model.edit_rows import edit_row
from pfspark.model.units import TICK
from pfspark.query.lookup import Lookup
from pfspark.spark.conversion import rows_of
from pfspark.spark.evaluator import Evaluator
from pfspark.spark.relation import Relation
from pfspark.sync import decisions
from pfspark.sync.decisions import SyncAction
from pfspark.sync.mapping import MappingTable, current, tombstone
from pfspark.sync.options import Options, Reports
from pfspark.sync.target import FolderPath, Pair, Row, Target

COUNTS = ("pulled", "pushed", "known", "deleted", "expunged", "unkept")


@dataclass
class SyncPass:
    """One pass over a target and a folder tree.

    Attributes:
        lookup: The state of the lake that the folder IDs belong to. A round replaces `@EDIT_ID` with an ID.
        root: The ID of the top folder, `root_path` its path and `root_name` its name in the mapping.
        renew: Keeps other syncs out for one more batch.
        root_key: Identifies the two roots in the mapping.
        active: The pairs of which a side has changed, by ID.
        skipped: The others.
        counts: The `COUNTS` by folder path.
        submitted: The number of item edits of this pass, by folder.
        has_edits: Whether this pass has submitted any edit.
    """

    context: LakeContext
    lookup: Lookup
    org: str
    store: str
    root: str
    root_path: str
    root_name: str
    options: Options
    reports: Reports
    target: Target[SyncPass]
    mapping: MappingTable
    renew: Callable[[], None]
    root_key: str = ""
    active: dict[str, Pair] = field(default_factory=dict)
    skipped: dict[str, Pair] = field(default_factory=dict)
    counts: defaultdict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    submitted: Counter[str] = field(default_factory=Counter)
    has_edits: bool = False
    _times: dict[str, datetime] = field(default_factory=dict)

    @property
    def evaluator(self) -> Evaluator:
        """Runs the rules."""
        return self.lookup.evaluator

    @property
    def round(self) -> int:
        """The last round that the pass has read."""
        assert self.lookup.snapshot is not None
        return self.lookup.snapshot.row.round

    def label(self, path: FolderPath) -> str:
        """Return the full path of a folder."""
        return "/".join([self.root_path, *path])

    def count(self, path: FolderPath, name: str, amount: int = 1) -> None:
        """Add to one of the `COUNTS` of a folder."""
        self.counts[self.label(path)][name] += amount

    def result(self) -> dict[str, dict[str, int]]:
        """Return the counts as the API does."""
        return {path: {name: self.counts[path][name] for name in COUNTS} for path in sorted({self.root_path, *self.counts})}

    def report(self, path: FolderPath, reason: str, amount: int = 1) -> None:
        """List and count something that is not synchronized."""
        self.count(path, "unkept", amount)
        self.reports.left_out(self.label(path), reason)

    def leave_out(self, pair: Pair, reason: str, amount: int = 1, *, is_lasting: bool = False) -> None:
        """Report entries of an active pair. If the cause `is_lasting`, later passes repeat the notice until a side changes."""
        pair.notices.append((reason, amount))
        pair.needs_retry |= not is_lasting
        self.report(pair.path, reason, amount)

    def records(self, pairs: Collection[str]) -> Relation:
        """Return the `decisions.RECORDS` of some pairs."""
        return self.mapping.records(pairs, self.target.content_column)

    def lost(self, orphans: Relation) -> Relation:
        """Return the `decisions.never_ingested` among the records whose version the store does not have."""
        ids = self.evaluator.run(decisions.with_original_ids(orphans.node))
        if ids.is_empty:
            return Relation.empty(orphans.columns)
        attempts = duplicates.attempts(self.context, self.org, ids.node)
        return self.evaluator.run(decisions.never_ingested(ids.node, attempts=attempts))

    def pages(self, actions: Relation, *steps: SyncAction, pairs: Collection[str] | None = None) -> Iterator[list[Row]]:
        """Yield the rows that have one of the steps, in key order."""
        rows = self.lookup.where(actions, action=steps, **({} if pairs is None else {"pair": pairs}))
        for page in () if rows.is_empty else self.evaluator.pages(rows, decisions.KEY):
            self.renew()
            yield page.to_pylist()

    def intend(self, rows: Sequence[Row], **columns: object) -> None:
        """Record that these decisions are about to be carried out at the target. `columns` replaces values of the rows."""
        new = []
        for row in rows:
            if (key := {"kind": str(MappingKind.INTENTION), "uid": row["intention"]}) not in (row["records"] or ()):
                row["records"] = [*(row["records"] or ()), key]
                new.append({**self.record_of(row), **key, **columns})
        self.mapping.write(new)

    def record(self, rows: Iterable[Row]) -> None:
        """Replace the records of these decisions' keys with one that both sides have the entry."""
        self.mapping.write(each for row in rows for each in (*_tombstones(row), self.record_of(row)))

    def forget(self, rows: Iterable[Row]) -> None:
        """Remove the records of these decisions' keys."""
        self.mapping.write(each for row in rows for each in _tombstones(row))

    def record_of(self, row: Row) -> Row:
        """Return the row of the mapping for a decision. An entry without a UID gets a random one."""
        pair, columns = self.active[row["pair"]], ("identity", "occurrence", "hash", "stamp", "edit_id")
        return current(
            MappingKind.MESSAGE, pair.id, uid=row["uid"] or secrets.randbits(62), mailbox=pair.name, uid_validity=pair.token,
            is_held=row["action"] == SyncAction.KEEP, **{name: row[name] for name in columns},
        )  # fmt: skip

    def pair_row(self, pair: Pair) -> Row:
        """Set and return the row of the mapping that describes a pair."""
        pair.row = current(
            MappingKind.MAILBOX, pair.id, mailbox=pair.name, uid_validity=pair.token, root=self.root_key, folder=pair.folder_name,
            path=list(pair.path), first_new_uid=pair.first_new,
        )  # fmt: skip
        return pair.row

    def post_time(self, folder: str) -> datetime:
        """Return the time for posts to a folder, which follows its pending creation."""
        if folder not in self._times:
            self._times[folder] = self.context.default_time(self.org, self.store, folder)
        return self._times[folder]

    def prepare_posts(self, pairs: Collection[str]) -> None:
        """Find the `post_time` of these pairs with one look at the lake, before there are many pending edits to search."""
        if pairs and not self.options.dry_run:
            with self.context.pinned():
                for pair in pairs:
                    self.post_time(self.active[pair].folders[0])

    def revision(self, action: Action, edit_id: str, item: Mapping[str, Any]) -> Row:
        """Return an edit of one of the `decisions.ITEMS`, which follows its pending edits."""
        now = datetime.now(UTC)
        at = max(now, item["pending_at"] + TICK) if item["pending_at"] else now
        edit = edit_row(self.org, self.store, action, item["folder"], edit_id, at, time.time_ns())
        return {**edit, "item": item["item"], "base": item["base"], "written": now}

    def submit(self, edits: Sequence[Row] | pa.Table, bodies: Rows | None = None) -> None:
        """Append item edits, unless this is a dry run."""
        table = edits if isinstance(edits, pa.Table) else rows_of("edits", edits)
        if table.num_rows and not self.options.dry_run:
            append_edits(self.context, table, bodies=bodies)
            self.submitted.update(table["folder"].to_pylist())
            self.has_edits = True


def _tombstones(row: Row) -> Iterator[Row]:
    return (tombstone(each["kind"], row["pair"], each["uid"]) for each in row["records"] or ())
