"""Carry out the decisions about files."""

from __future__ import annotations

import logging
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import cast

from pfspark.documents.names import CONFLICT_PATTERN
from pfspark.mail.batching import batched
from pfspark.model import blocks
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted
from pfspark.spark.data import limits
from pfspark.spark.data.relation import Relation
from pfspark.sync.control.activity import Event
from pfspark.sync.files import plan
from pfspark.sync.files.changes import Change, change_files
from pfspark.sync.files.comparison import MATCHED, Comparison, Unsaved
from pfspark.sync.files.disk import Content, Disk, Expected, StaleStampError, Stream
from pfspark.sync.files.edits import BATCH_FILES, Edits
from pfspark.sync.files.listing import Listing
from pfspark.sync.files.marker import Marker
from pfspark.sync.files.monitor import Monitor
from pfspark.sync.files.originals import Originals
from pfspark.sync.files.paths import file_name, folder_path, upward
from pfspark.sync.tree import decisions
from pfspark.sync.tree.bodies import UNREADABLE, blocks_of_body, with_bodies_in_any_order
from pfspark.sync.tree.decisions import Decision, ItemRef, SyncAction
from pfspark.sync.tree.survey import Container, FolderPath, Pair
from pfspark.sync.tree.sync_pass import SyncPass
from pfspark.sync.tree.target import Entries, Totals

logger = logging.getLogger(__name__)


class Files(Entries):
    """The files in the directories that a pass synchronizes."""

    def __init__(
        self, sync: SyncPass, disk: Disk, listing: Listing, marker: Marker, originals: Originals, comparison: Comparison,
        monitor: Monitor,
    ) -> None:  # fmt: skip
        self._sync, self._disk, self._listing, self._marker, self._originals = sync, disk, listing, marker, originals
        self._comparison, self._edits, self._monitor = comparison, Edits(sync, disk, comparison), monitor
        self.decided, self.arrivals = comparison.decided, Relation.of((), decisions.ARRIVALS).node
        self._outdated: set[str] = set()
        """The pairs with files that only a push could update."""

    def prepare(self, actions: Relation, totals: Totals) -> None:
        """Advance the marker, record the access of changed files, and find the originals of new files while they still exist."""
        sync, options = self._sync, self._sync.options
        if options.reset or any(totals[each] for each in SyncAction if each not in (SyncAction.NONE, SyncAction.WAIT)):
            self._marker.begin_changes()
        kinds = SyncAction.RECORD, SyncAction.KEEP, *(SyncAction.POST, SyncAction.MODIFY) * options.sends
        for rows in () if options.dry_run else sync.pages(actions, *kinds, pairs={id for each in kinds for id in totals[each]}):
            sync.mapping.write(self._originals.history.records_for(rows))
        if options.sends:
            sync.prepare_posts(totals[SyncAction.POST])
            # A withdrawal would make the bases of a user's edit stale. The round that ingests the edit causes another pass.
            edited = {*totals[SyncAction.MODIFY], *(totals[SyncAction.DELETE] if options.delete else ())}
            self._edits.withdraw_repetitions(sync.active.keys() - edited)
        if not options.receives:
            writes = sync.lookup.records(actions, "pair", "is_present", action=SyncAction.WRITE)
            self._outdated = {row["pair"] for row in writes if row["is_present"]}
        elif not options.dry_run:
            self._originals.find(actions)
        for pair, amount in totals[SyncAction.KEEP].items():
            logger.warning(
                "The directory %r has %s that was deleted from %s. Such a file is neither pulled nor removed until it is edited.",
                sync.active[pair].name, counted(amount, "file"), sync.label(sync.active[pair].path),
            )  # fmt: skip

    def submit(self, actions: Relation) -> None:
        """Read the new and changed files again, and submit them."""
        self._edits.submit(actions)

    def confirm(self, deletions: Relation) -> Relation:
        """Walk the tree again, and postpone the deletion of each file that may still exist.

        The first walk misses a file that is saved by renaming, or whose directory moves meanwhile. And the deletion of a moved
        file must not travel unless its post does.
        """
        sync, first = self._sync, self._listing
        second = self._monitor.second_listing()
        self._marker.check()
        pairs = {pair.name or pair.record.name: pair for pair in sync.active.values() if pair.record}
        unmounted = first.mount_points - second.mount_points
        doubtful = {pair.id for name, pair in pairs.items() if second.why_hidden(name) or not unmounted.isdisjoint(upward(name))}
        for id in sorted(doubtful):
            sync.leave_out(
                sync.active[id], "its deletions are postponed, because the directory became unreadable or was unmounted"
            )
        for id in sorted(self._being_emptied(second, deletions) - doubtful):
            sync.leave_out(sync.active[id], "its deletions are postponed, because more files are being deleted")
            doubtful.add(id)
        appeared = (
            Unsaved(directory, name, stamp)
            for directory, stamps in second.stamps.items()
            for name, stamp in stamps.items()
            if first.stamps[directory].get(name) != stamp
        )
        ids = {name: pair.id for name, pair in pairs.items()}
        rows = (each._asdict() | {"pair": ids.get(each.directory)} for each in (*self._comparison.unsaved, *appeared))
        deletions = sync.lookup.where(deletions, pair=sync.active.keys() - doubtful)
        postponed = sync.evaluator.run(
            plan.unconfirmed(deletions.node, unsaved=sync.evaluator.from_records(rows, plan.UNSAVED).node)
        )
        for row in sync.evaluator.records(postponed, ["pair", "identity"]):
            reason = f"its deletion is postponed, because it may now be {row['place']!r}, which is not synchronized"
            sync.leave_out(sync.active[row["pair"]], f"{row['identity']!r}: {reason}")
        return sync.evaluator.run(plan.except_files(deletions.node, others=postponed.node))

    def _being_emptied(self, second: Listing, deletions: Relation) -> set[str]:
        """Return the pairs whose deletions may be the start of a removal that the limit must see as a whole.

        They are in a top-level directory that has lost further files since the first walk, and had enough to exceed the limit.
        """
        sync, sizes, shrinking = self._sync, Counter[FolderPath](), set()
        for directory, stamps in self._listing.stamps.items():
            sizes[top := folder_path(directory)[:1]] += len(stamps)
            if stamps.keys() - second.stamps[directory].keys():
                shrinking.add(top)
        large = {top for top in shrinking if sizes[top] + deletions.estimated_rows > sync.options.limit}
        rows = sync.lookup.records(deletions, "pair", "is_approved") if large else ()
        return {row["pair"] for row in rows if not row["is_approved"] and sync.active[row["pair"]].path[:1] in large}

    def separate(self, decision: Decision) -> Sequence[ItemRef]:
        """Split a conflict first, so that its other files stay."""
        return self._edits.separate(decision["items"])

    def kept_copy(self, decision: Decision, item: ItemRef) -> str | None:
        """Return the conflict copy, or other file of the same name, that the user has not deleted."""
        return self._edits.kept_copy(decision["pair"], item)

    def write(self, actions: Relation) -> None:
        """Write files, in batches that share their commits."""
        sync = self._sync
        writable = sync.lookup.where(actions, pair=[pair.id for pair in sync.active.values() if pair.name])
        named, versions = self._comparison.named.node, self._comparison.versions.node
        writes = sync.evaluator.run(plan.writes(writable.node, named=named, versions=versions))
        threshold, done = blocks.LAYOUT.threshold, 0
        small = sync.evaluator.run(writes.where(lambda column: column("size") <= threshold).node)
        large = sync.evaluator.run(writes.where(lambda column: column("size") > threshold).node)
        for batch in chain(self._batches(small), self._large_files(large)):
            for row in (each for each in batch if each["body"] is None):
                sync.leave_out(sync.active[row["pair"]], f"{row['identity']!r}: {UNREADABLE}")
            self._write_batch([cast(plan.Write, each) for each in batch if each["body"] is not None])
            sync.reports.progress(done := done + len(batch), writes.estimated_rows)

    def _batches(self, writes: Relation) -> Iterator[list[JsonRecord]]:
        """Yield the rows with their `body`, which is None if it is unreadable."""
        rows = (row | {"body": body} for row, body in with_bodies_in_any_order(self._sync, writes, ["pair", "identity"]))
        return batched(rows, lambda row: len(row["body"] or b""), limits.MAX_BYTES, BATCH_FILES)

    def _large_files(self, writes: Relation) -> Iterator[list[JsonRecord]]:
        """Yield each row as a batch of its own, with a `body` that is read while it is written."""
        for row in self._sync.evaluator.records(writes, ["pair", "identity"]):
            if stored := blocks_of_body(self._sync, row["hash"]):
                yield [row | {"body": Stream(row["size"], stored)}]
            else:  # it was posted as one row, or is missing
                yield from self._batches(Relation.of([row], writes.columns))

    def _write_batch(self, batch: list[plan.Write]) -> None:
        def write(directory: int, row: plan.Write) -> None:
            content = Content(row["body"], row["mtime_ns"], row["is_executable"])
            replaced = Expected(row["replaced_stamp"], row["replaced_hash"]) if row["is_present"] else None
            access, restriction = self._originals.of_file(row), self._originals.file_restriction(row)
            row["stamp"] = self._disk.write(directory, file_name(row["identity"]), content, replaced, access, restriction)

        sync, batch = self._sync, [row for row in batch if not self._edits.has_replaced(row)]
        sync.intend(batch)
        written = self._change(batch, write, found_hash=lambda row: row["replaced_hash"])
        for row in written:
            pair = sync.active[row["pair"]]
            self._listing.stamps[pair.name or ""][row["identity"]] = row["stamp"]
            sync.count(pair.path, "pushed")
            is_conflict = not row["is_present"] and re.search(CONFLICT_PATTERN, row["identity"])
            sync.note(Event.CONFLICT if is_conflict else Event.WRITTEN, row)
        sync.log()
        sync.record(written, self._originals.history.records_for(written))

    def remove(self, decisions: Sequence[Decision]) -> Iterable[Decision]:
        """Remove the files that are still as they were found, and not in use."""

        def remove(directory: int, row: Decision) -> None:
            self._disk.remove(directory, file_name(row["identity"]), Expected(row["stamp"], row["hash"]))

        removed = self._change(self._originals.release(decisions), remove, found_hash=lambda row: row["hash"])
        for row in removed:
            del self._listing.stamps[self._sync.active[row["pair"]].name or ""][row["identity"]]
        return removed

    def _change[D: Decision](self, rows: Sequence[D], change: Change[D], *, found_hash: Callable[[D], str | None]) -> list[D]:
        """Change files. If one has changed behind its stamp, record it without a stamp, so that the next pass reads it."""
        stale: list[Decision] = []

        def checked(directory: int, row: D) -> None:
            try:
                change(directory, row)
            except StaleStampError:
                if row["recorded_edit_id"]:
                    stale.append(
                        cast(Decision, {**row, "hash": found_hash(row), "stamp": None, "edit_id": row["recorded_edit_id"]})
                    )
                raise

        self._monitor.scanner.forget_entries(f"{self._sync.active[row['pair']].name}/{row['identity']}" for row in rows)
        changed = change_files(self._sync, self._disk, rows, checked)
        self._sync.record(stale)
        return changed

    def outcome(self, pair: Pair) -> tuple[int, Container | None]:
        """The match by content ends once it has dealt with every file."""
        is_matched = self._sync.options.sends and not pair.needs_retry and pair.id not in self._outdated
        return MATCHED if is_matched else pair.first_new, self._listing.container(pair.name or "", MATCHED)

    def finish(self) -> None:
        """Record the new directories that got no file, and advance the marker."""
        self._sync.mapping.write(self._originals.history.records_for(()))
        self._marker.end_changes()
