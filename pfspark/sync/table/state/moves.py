"""Let a table keep its records when it is moved, or when its name changes only in letter case.

Records belong to a pair, which includes the table's name. They are therefore copied to the pair of the new name.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import Health
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage import locations
from pfspark.sync.control.exclusion import Renew
from pfspark.sync.control.health import forget, sync_id
from pfspark.sync.store import AnyStore
from pfspark.sync.table.delta.names import NotDeltaError, TableName
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.request import Request
from pfspark.sync.table.state.records import Records, read_records

logger = logging.getLogger(__name__)


def syncs_of(store: AnyStore) -> list[Health]:
    """Return the syncs that the lake has recorded for a store."""
    return sync_health.read(store.runner.last_snapshot(), org=store.org, store=store.name)


def under_other_names(request: Request, syncs: Iterable[Health]) -> list[Health]:
    """Return the syncs that link the request's store and folder to a table of another name, perhaps its former one."""
    store = request.store
    # A sync's ID is derived from its store, folder and target. `table` is set only for the sync of a table.
    return [each for each in syncs if each.table and each.target != request.name.sql and each.id == sync_id(store, each.target)]


def records_of(store: AnyStore, health: Health) -> Records:
    """Return the records of the table whose sync has this health."""
    assert health.table is not None
    return read_records(store.tables, Evaluator(store.tables.session, store.runner.materializer), health.table.pair)


def open_named(store: AnyStore, sql: str) -> TableView | None:
    """Return the Delta table with the SQL name that a health has recorded, or None if there is none."""
    spark = store.tables.spark
    try:
        return TableView.find(spark, TableName(sql, *locations.resolve_table(spark, sql)))
    except NotDeltaError as error:
        logger.info("No table has the former name: %s", error)
        return None


def is_same_table(store: AnyStore, former: Health, table: TableView | None) -> bool:
    """Return whether a table is the one that a sync has recorded under its former name, and not a copy of it.

    It must have the recorded Delta table ID, or the recorded commit in its history. It is a copy if the former name still has a
    table with the same ID in another location.
    """
    # These are the last one or two states that passes have stored, each with the table's ID and commit at that time.
    if table is None or not (states := records_of(store, former).unsettled_states):
        return False
    positions = [each.table for each in states]
    logged = [(each.table_id, each.commit and table.with_history_of(each.commit).history, each.commit) for each in positions]
    # CREATE OR REPLACE can give a table another ID, but keeps its log.
    if not any(
        id == table.detail.id or (history and commit and commit.digest and history.has_exactly(commit))
        for id, history, commit in logged
    ):
        return False
    at_former_name = open_named(store, former.target)
    return (
        at_former_name is None
        or at_former_name.detail.id != table.detail.id
        or at_former_name.detail.location == table.detail.location
    )


def take_over(request: Request, former: Health, renew: Renew) -> None:
    """Move the records of a table's `former` name to its present one, and delete the health of the former name.

    If the present name already has records, these stay, and the former ones are only deleted.
    """
    store = request.store
    renew()
    earlier = records_of(store, former)
    if earlier.states and not read_records(store.tables, earlier.evaluator, request.pair).states:
        logger.info("Table %s keeps the records that it had as %s.", request.name.shown, former.target)
        earlier.copy_to(request.pair)
    earlier.remove_all()
    forget(store.tables, former)


def follow_move(request: Request, table: TableView | None, renew: Renew) -> bool:
    """Take over the records that a table has under a former name, if any. Return whether there were some."""
    store = request.store
    syncs = syncs_of(store) if table else []
    former = next((each for each in under_other_names(request, syncs) if is_same_table(store, each, table)), None)
    if former:
        take_over(request, former, renew)
    return former is not None
