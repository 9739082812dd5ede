"""Publishing the results of a lake's queries as ordinary Delta tables, for time travel in plain SQL.

No progress is stored in the lake, so any publication repairs a failed one.
"""

from __future__ import annotations

import logging
import os
from dataclasses import replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from pfspark.errors import PfsparkError, RefusedError, UsageError
from pfspark.lake.context import LakeContext
from pfspark.lake.reading.snapshots import reader_of
from pfspark.model import round_tokens
from pfspark.model.constants import RoundKind
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.published_schemas import PUBLISHED_TABLES
from pfspark.query import records
from pfspark.query.json_records import format_time
from pfspark.query.syncs import table_status
from pfspark.replication.directory import DIRECTORY
from pfspark.replication.hosts.polling import ledger_digests
from pfspark.replication.loading import load_state
from pfspark.spark.data.relation import Relation
from pfspark.spark.scratch.scopes import scoped
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.storage.publication import PublicationTarget

if TYPE_CHECKING:
    from pfspark.query.reader import SnapshotReader
    from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)


class Publishing:
    """The `Lake` method that writes tables for readers of plain SQL."""

    _context: LakeContext

    def publish(self, target: str | os.PathLike[str]) -> JsonRecord:
        """Write the last round's `state`, `gaps`, `folders` and `hosts`, and the replicated tables, to ordinary Delta tables.

        Only rows that have changed are written. The table `publications` gets a row with the round and the version of each
        table. If the last round is already published and no replicated table has news, nothing is written. A publication also
        repairs one that has failed. See `pfspark docs time-travel`.

        Args:
            target: A directory, URL or `catalog.schema` outside the lake. It and its tables are created if necessary.

        Returns:
            A `publication` record with the `round`, the `versions` of the tables and the number of written `rows`.

        Raises:
            RefusedError: If the target is part of the lake, or has other tables of these names, or those of another lake.
            LakeError: If the lake cannot be read or the target cannot be written.
        """
        return publish(self._context, target)


@scoped
def publish(context: LakeContext, where: str | os.PathLike[str]) -> JsonRecord:
    """Make the tables at a target equal to the lake's last round, and return the record of that publication."""
    target = PublicationTarget(context.tables, where)
    # The lake is read after the target, so that a slow publisher cannot replace a later round with an earlier one.
    with target.opened(ledger_digests(context.runner.last_snapshot(), {1})[1]) as versions:
        last, snapshot = target.last_publication(), _last_committed(context)
        token = round_tokens.TEMPLATE % (snapshot.row.round, snapshot.row.digest[: round_tokens.DIGEST_CHARS])
        tables = _replicated_tables(context)
        is_published = last and last["token"] == token and target.has_same_rows(last["versions"], versions)
        if last and is_published and (tables.is_empty or target.has_rows("tables", versions["tables"], tables)):
            return _as_record(target, last, dict.fromkeys(PUBLISHED_TABLES, 0), is_new=False)
        reader = _reader(context, snapshot)
        versions, counts = target.update(_results(reader) | {"tables": tables}, versions)
        publication = {
            "publication": last["publication"] + 1 if last else 1, "round": snapshot.row.round, "token": token,
            "at": max(reader.at.values(), default=None), "org_times": dict(reader.at), "versions": versions,
            "published_at": datetime.now(UTC),
        }  # fmt: skip
        target.record(publication)
    return _as_record(target, publication, counts, is_new=True)


def _replicated_tables(context: LakeContext) -> Relation:
    """Return the rows of `tables`. A pass changes them without a round, so they are those of the present."""
    head = context.runner.head()
    found = (each for org in head.policies for each in table_status.tables(head.snapshot, head.state.copy(), org))
    return Relation.of(map(table_status.published, found), PUBLISHED_TABLES["tables"].ddl)


def _last_committed(context: LakeContext) -> Snapshot:
    """Return the last round as `as_of` reads it. The ledger may end with numbers that writers have only claimed."""
    snapshot = context.tables.snapshot()
    if snapshot.row.kind != RoundKind.OPENED:
        return snapshot.as_committed()
    return replace(context.tables.snapshot(snapshot.summary.round), follows_compaction=snapshot.follows_compaction)


def _reader(context: LakeContext, snapshot: Snapshot) -> SnapshotReader:
    """Return a reader of the snapshot to publish, reusing the runner's cached state if it matches.

    The cached state does not match if it has later directory changes, or if another writer has taken over.
    """
    head = context.runner.head()
    is_cached = head.snapshot.row.digest == snapshot.row.digest and all(
        head.snapshot.user_table_versions[name] == snapshot.user_table_versions[name] for name in DIRECTORY
    )
    if is_cached:
        head.prefetch()
    state = head.state.copy() if is_cached else load_state(snapshot, context.runner.materializer)
    return reader_of(context, snapshot, state, is_latest=True)


def _results(reader: SnapshotReader) -> dict[str, Relation]:
    """Compute the rows of each published table."""
    selection, has_gaps = reader.selection(), not reader.replication.relation("backfill_array").is_empty
    return {
        "replicas": records.cnsets(selection).materialized(),
        "gaps": reader.gap_query(selection).materialized() if has_gaps else Relation.of((), PUBLISHED_TABLES["gaps"].ddl),
        "folders": records.folders(selection).materialized(),
        "hosts": Relation.of(reader.host_records(), PUBLISHED_TABLES["hosts"].ddl),
    }


def _as_record(target: PublicationTarget, publication: dict[str, Any], rows: dict[str, int], *, is_new: bool) -> JsonRecord:
    return {
        "kind": "publication", "target": target.where, **{key: publication[key] for key in ("publication", "round", "token")},
        "at": publication["at"] and format_time(publication["at"]), "versions": publication["versions"], "rows": rows,
        "new": is_new,
    }  # fmt: skip


class RoundPublisher:
    """Publishes during a run, whose rounds must continue whatever happens to the target."""

    def __init__(self, context: LakeContext, target: str | os.PathLike[str] | None) -> None:
        """Without a target, the methods do nothing."""
        self._context, self._target = context, target
        self._has_tried = False
        self._refusal: PfsparkError | None = None

    def after_round(self) -> None:
        """Publish the last round. A failure is logged."""
        if self._target is None:
            return
        self._has_tried, self._refusal = True, None
        try:
            publish(self._context, self._target)
        except (PfsparkError, OSError, *SPARK_ERRORS) as error:
            self._refusal = error if isinstance(error, RefusedError | UsageError) else None
            logger.warning("The last round is committed, but not published. %s", error)

    def when_idle(self) -> None:
        """Publish if no round of this run has, because the publication of an earlier run may have failed."""
        if not self._has_tried:
            self.after_round()

    def finish(self) -> None:
        """End a run. Raise the error for a target that was refused, because no later run would repair that."""
        self.when_idle()
        if self._refusal:
            raise self._refusal
