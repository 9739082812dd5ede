"""SQL queries on a lake."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial

import pyarrow as pa
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.lake.reading.snapshots import reader_of
from pfspark.model.schemas import IMAP_MAPPING, OPTIONAL_TABLES, STATE_TABLES, TABLES
from pfspark.query.folders.paths import folder_paths
from pfspark.query.items import item_rows, mail_rows
from pfspark.query.reader import SnapshotReader
from pfspark.query.sql import Query, usage_errors
from pfspark.query.state import store_state
from pfspark.query.syncs import imap_mapping
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.snapshot import Snapshot

VIEWS: Mapping[str, Callable[[ReplicationState], DataFrame]] = {
    "current_cnsets": store_state.held,
    "current_replicas": store_state.replicas,
    "pending_edits": store_state.pending_edits,
    "folder_paths": folder_paths,
}
"""The views of the replication state that a query can name in addition to the tables."""
ITEM_VIEWS: Mapping[str, Callable[[SnapshotReader], DataFrame]] = {
    "current_items": partial(item_rows.visible, bodies=True, shallow=True),
    "current_mail": lambda reader: mail_rows.parsed(item_rows.visible(reader, bodies=True, shallow=True, row_batches=False)),
}
"""The views of the items at each store, which also read the policies and the bodies."""


class Sql:
    """The SQL method of `Lake`."""

    _context: LakeContext

    def sql(self, query: str, as_of: When = None, *, org: str | None = None) -> DataFrame:
        """Run a Spark SQL query on the tables as of one round.

        State tables, such as `replica_lists`, contain their current rows, without the columns `deleted` and `round`, and so
        does `imap_mapping`. Other tables contain their committed rows. The views `current_items`, `current_mail`,
        `current_cnsets`, `current_replicas`, `pending_edits`, `folder_paths`, `sync_pairs`, `sync_entries` and `sync_trees` are
        also available. The session's temporary views are not changed. See `pfspark docs time-travel`.

        Args:
            query: One query. Statements that change data or metadata are rejected.
            as_of: Round number or time to query. Defaults to the current state.
            org: Organization whose clock interprets a time in `as_of`. It does not filter rows.

        Returns:
            A DataFrame that keeps reading the same round, even after later ones are committed.

        Raises:
            UsageError: If the query is invalid or a name is unknown.
            LakeError: If the requested round is not available.
        """
        context = self._context
        parsed = Query.parse(query)
        if org is not None:
            context.resolve_org(org)
        if as_of is None:
            head = context.head()
            snapshot, state = head.snapshot, head.state.copy()
        else:
            snapshot = context.tables.snapshot(round_or_time(as_of), org)
            state = context.state(snapshot.row.round)
        # Most lakes lack these, so errors do not suggest them.
        optional = {*OPTIONAL_TABLES, *imap_mapping.VIEWS} & parsed.tables
        return parsed.run(state.spark, [*TABLES, *optional, *VIEWS, *ITEM_VIEWS], partial(_load, context, snapshot, state))


def stream_pages(context: LakeContext, result: DataFrame) -> Iterator[pa.Table]:
    """Compute a result of any size once, and fetch it in order, one page at a time.

    Args:
        context: The open lake.
        result: A DataFrame of the lake's session, such as the result of `Lake.sql`.

    Returns:
        One or more Arrow tables of the same schema.

    Raises:
        UsageError: If the query fails on a value, as in a division by zero.
    """
    columns = [f"c{index}" for index in range(len(result.columns))]  # a query's names may repeat or need quoting
    numbered = result.toDF(*columns).withColumn("position", F.monotonically_increasing_id())
    with usage_errors():
        for page in Evaluator(result.sparkSession, context.runner.materializer).pages(Relation.lazy(numbered), ["position"]):
            yield page.select(columns).rename_columns(result.columns)


def _load(context: LakeContext, snapshot: Snapshot, state: ReplicationState, name: str) -> DataFrame:
    """Return the DataFrame for a table or view that a SQL query names."""
    if name in ITEM_VIEWS:
        return ITEM_VIEWS[name](reader_of(context, snapshot, state))
    if name in VIEWS:
        return state.evaluator.user_dataframe(state.evaluator.run_or_plan(VIEWS[name](state)))
    if name in STATE_TABLES:
        return state.evaluator.user_dataframe(state.relation(name))
    stored = snapshot.relation(IMAP_MAPPING if name in imap_mapping.VIEWS else name).frame(context.tables.spark)
    if name in imap_mapping.VIEWS:
        return imap_mapping.VIEWS[name](stored)
    return imap_mapping.current_rows(stored).drop("deleted") if name == IMAP_MAPPING else stored
