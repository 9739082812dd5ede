"""Plan the restore of a store: preview its losses, check its preconditions, and resubmit lost edits (R132)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime
from functools import cached_property

from pyspark.sql import DataFrame

from pfspark import cnset, cntext
from pfspark.errors import RefusedError
from pfspark.maintenance import restore_checks
from pfspark.maintenance.hosts.copies import PeerCopies
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.state import store_state
from pfspark.replication import losses
from pfspark.replication.recovery import store_keys
from pfspark.replication.state import ReplicationState, organizations, times
from pfspark.rules import intake
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule


class Losses(list[JsonRecord]):
    """The `loss` records of a restore.

    Attributes:
        unread_hosts: The hosts that could not be read. If there are any, the records are an upper bound of the loss.
    """

    def __init__(self, records: Iterable[JsonRecord], unread_hosts: tuple[str, ...]) -> None:
        """Hold the records in the given order."""
        super().__init__(records)
        self.unread_hosts = unread_hosts


class RestorePlan:
    """The consequences of resetting one store to its state in a backup. It writes nothing."""

    def __init__(
        self,
        state: ReplicationState,
        backup: ReplicationState,
        org: str,
        store: str,
        peers: Callable[[], PeerCopies] | None = None,
    ) -> None:
        """Create the plan. No query runs until a method needs it. At a host, `peers` reads the copies in the other lakes."""
        self._read_peers = peers
        keys = store_keys({org: [store]})
        self._org, self._store, self._restored, self._evaluator = org, store, keys.node, state.evaluator
        self._state = state.restricted(organizations([org]))
        self._current, self._backup = self._state.restricted(keys), backup.restricted(keys)
        self._names = FolderNames(self._state, org)

    def losses(self) -> Losses:
        """Return one record for each folder that loses changes, sorted by path."""
        rows = [*self._evaluator.records(_by_folder(self._lost), ["folder"])]
        self._names.prefetch({row["folder"] for row in rows})
        common = {"org": self._org, "kind": "loss", "store": self._store}
        records: list[JsonRecord] = [
            {**common, "folder": self._path(row), "id": row["folder"], "numbers": row["numbers"], "changes": row["size"]}
            for row in rows
        ]
        return Losses(sorted(records, key=lambda record: record["folder"]), self._peers.unread if records else ())

    def check_losses(self, expected: Iterable[JsonRecord] | None) -> None:
        """Compare the losses with an earlier result of `losses`, if there is one. More rounds may have run since then.

        Raises:
            RefusedError: If more would be lost now.
        """
        ranges = (
            {"org": self._org, "folder": record["id"], "origin": origin, "cn_min": first, "cn_max": last}
            for record in expected or ()
            for origin, spans in cntext.parse(record["numbers"]).items()
            for first, last in spans
        )
        expected_ranges = Relation.of(ranges, "org string, folder string, origin string, cn_min bigint, cn_max bigint")
        if row := self._first(restore_checks.unexpected_loss(self._lost, expected=expected_ranges.node)):
            if expected is None:
                raise RefusedError(
                    f"Store {self._store} has {row['numbers']} in {self._path(row)}, of which no other copy is known. Nothing "
                    "was changed. Pass resubmit_lost=True to keep such changes, or the result of Lake.losses as accepted_losses."
                )
            raise RefusedError(
                f"Store {self._store} would also lose {row['numbers']} in {self._path(row)}, which the preview did not "
                "include. Nothing was changed. Preview the restore again."
            )

    def check_pending_edits(self, now: datetime) -> None:
        """Check that the restored store can ingest the edits that are due.

        Raises:
            RefusedError: If it would reject one of them.
        """
        pending = store_state.pending_edits(self._current)
        due = self._evaluator.run(restore_checks.due_edits(pending, clocks=times({self._org: now}).node)).node
        without_replica = restore_checks.edit_without_replica(due, replicas=self._backup.node("replicas"))
        if row := self._unknown_reference(due) or self._first(without_replica):
            raise RefusedError(
                f"Edit {row['edit_id']} ({row['action']}) is pending at {self._store}, which did not have {row['object']} at the "
                "restore point and would reject it. Nothing was changed. Run a round first, or restore to a later point."
            )

    def resubmissions(self, edits: Relation, receipts: Relation, now: datetime) -> Relation:
        """Return the rows to append to `edits` to resubmit the lost changes.

        Args:
            edits: The lake's `edits` table.
            receipts: The lake's `receipts` table.
            now: The time of the restore.

        Raises:
            RefusedError: If an edit could be applied twice, or the restored store would reject it.
        """
        if (unread := self._peers.unread) and not self._lost_ranges.is_empty:
            raise RefusedError(
                f"Cannot resubmit lost changes while host {' and '.join(unread)} cannot be read: copies there would be "
                "duplicated. Nothing was changed. Try again when all hosts are reachable, or restore without resubmitting."
            )
        if row := self._first(restore_checks.uncertain_loss(self._lost, copies=self._copies, restored=self._restored)):
            where = " at that store's host" if self._read_peers else ""
            raise RefusedError(
                f"A message with {row['numbers']} of {self._path(row)} is in flight to "
                f"{row['store']}, which has no replica yet but may have one on delivery ({row['due']:%Y-%m-%dT%H:%M:%SZ}). "
                f"Nothing was changed. Run a round{where} after that time, or restore without resubmitting lost changes."
            )
        changes = self._evaluator.run(losses.user_changes(self._state.node("changes"), lost=self._lost)).node
        if row := self._first(
            restore_checks.loss_without_replica(self._lost, changes=changes, replicas=self._backup.node("replicas"))
        ):
            raise RefusedError(
                f"Cannot resubmit {row['numbers']}: {self._store} had no replica of {self._path(row)} at the restore point. "
                "Nothing was changed. Export the folder first, or restore to a later point."
            )
        if self._read_peers and (row := self._first(restore_checks.loss_without_edit(changes, edits=edits.node))):
            raise RefusedError(
                f"Cannot resubmit {row['numbers']} of {self._path(row)}: the edits were made in another lake. Nothing was "
                "changed. Export the folder first, or restore to a later point."
            )
        originals = intake.well_formed(losses.edits_of(changes, edits=edits.node))
        ids, clocks = losses.new_ids(changes, receipts=receipts.node), times({self._org: now}).node
        new = self._evaluator.run(losses.resubmitted(originals, changes=changes, ids=ids, restored=self._restored, clocks=clocks))
        if row := self._unknown_reference(new.node):
            raise RefusedError(
                f"Cannot resubmit edit {row['edit_id']} ({row['action']}): {row['object']} was unknown to {self._store} at the "
                "restore point. Nothing was changed. Restore to a later point, or restore without resubmitting lost changes."
            )
        return new

    @cached_property
    def _local_copies(self) -> DataFrame:
        return losses.copies(self._state.node("state"), self._state.node("in_flight"), replicas=store_state.replicas(self._state))

    @cached_property
    def _peers(self) -> PeerCopies:
        if self._read_peers is None or self._lost_given_copies(self._local_copies).is_empty:
            return PeerCopies()
        return self._read_peers()

    @cached_property
    def _copies(self) -> DataFrame:
        return union_all(self._local_copies, *self._peers.ranges) if self._peers.ranges else self._local_copies

    @cached_property
    def _lost_ranges(self) -> Relation:
        return self._lost_given_copies(self._copies)

    @property
    def _lost(self) -> DataFrame:
        return self._lost_ranges.node

    def _lost_given_copies(self, copies: DataFrame) -> Relation:
        content, backup = store_state.content(self._current), store_state.content(self._backup)
        return self._evaluator.run(losses.lost(content, backup=backup, copies=copies, restored=self._restored))

    def _unknown_reference(self, edits: DataFrame) -> JsonRecord | None:
        folder_properties, content = self._backup.node("folder_properties"), store_state.content(self._backup)
        return self._first(
            restore_checks.unknown_reference(
                edits, folder_properties=folder_properties, content=content, changes=self._state.node("changes")
            )
        )

    def _first(self, query: DataFrame) -> JsonRecord | None:
        return next(iter(self._evaluator.collect(query).to_pylist()), None)

    def _path(self, row: JsonRecord) -> str:
        return self._names.path(self._store, row["folder"])


@rule("folder string, numbers string, size bigint")
def _by_folder(ranges: DataFrame) -> DataFrame:
    return cnset.to_text(ranges, ["folder"], "numbers").join(cnset.size(ranges, ["folder"]), "folder")
