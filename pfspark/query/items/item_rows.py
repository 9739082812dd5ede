"""The DataFrames of `Lake.items`: the items that stores show, or those that changed after a round."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.content.body_join import with_bodies
from pfspark.errors import LakeError, UsageError
from pfspark.query import records
from pfspark.query.folders import folder_refs
from pfspark.query.items import item_changes
from pfspark.query.items.documents import is_row_batch
from pfspark.query.reader import SnapshotReader
from pfspark.replication.state import ReplicationState
from pfspark.spark.runtime.external_session import is_classic
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error
from pfspark.storage.rounds import cursors


def visible(
    reader: SnapshotReader, store: str | None = None, folders: Collection[str] | None = None, *, bodies: bool = False,
    shallow: bool = False, row_batches: bool = True,
) -> DataFrame:  # fmt: skip
    """Return the items at one store or all, in the folders with these IDs or in all.

    A Spark Connect client cannot checkpoint a plan as deep as that of the items, or pass it to a SQL query. With `shallow`, it
    materializes them first, without the bodies. Unless `row_batches` is set, the batches of replicated tables are left out.
    """
    selection = reader.selection_by_id(store, folders)
    items = _winners(reader, selection, materialize=shallow and not is_classic(reader.replication.spark))
    if not row_batches:
        items = items.where(~is_row_batch(F.col("properties.name")))
    if not bodies:
        return items
    return _with_bodies(reader, items, None if folders is None else selection, None if row_batches else _batch_hashes(selection))


def since_round(
    reader: SnapshotReader, number: int, load: Callable[[], ReplicationState], store: str | None, folder: str | None, *,
    bodies: bool = False,
) -> DataFrame:  # fmt: skip
    """Return the items that changed after the round `number`, whose state `load` returns.

    If `folder` is given, the reader must have one organization.

    Raises:
        UsageError: If the folder is unknown at both rounds.
        LakeError: If the earlier round cannot be read.
    """
    with _reading_round(number):
        past = replace(reader, replication=load())
        past_folders = None if folder is None else _folders_at_path(past, store, folder)
    folders = None if folder is None else _present_folders(reader, store, folder, may_be_gone=bool(past_folders))
    selection = reader.selection_by_id(store, folders)
    with _reading_round(number):
        earlier = past.selection_by_id(store, past_folders or folders)
        _open_files(earlier.state)
    if all(each <= number for each in cursors.by_organization(reader.snapshot.row.cursors, cursors.WITHDRAWN).values()):
        item_changes.narrow_to_candidates(selection, earlier)
    with _reading_round(number):
        earlier_items = _winners(past, earlier)
    items = item_changes.changed_items(_winners(reader, selection), earlier_items)
    return _with_bodies(reader, items, selection) if bodies else items


def _with_bodies(
    reader: SnapshotReader, items: DataFrame, selection: records.Selection | None, unwanted: DataFrame | None = None
) -> DataFrame:
    """Add the bodies. The changes of `selection` name a superset of them, and are much cheaper to read than the items."""
    hashes = None if selection is None else _changes(selection)
    return with_bodies(items, reader.snapshot, at_host=bool(reader.hosts), hashes=hashes, unwanted=unwanted)


def _changes(selection: records.Selection) -> DataFrame:
    return selection.state.evaluator.user_dataframe(selection.state.relation("changes"))


def _batch_hashes(selection: records.Selection) -> DataFrame:
    """Return the hashes of the bodies that only row batches use. An ordinary item may have the same body as a batch."""
    by_hash = _changes(selection).groupBy("hash").agg(F.bool_and(is_row_batch(F.col("properties.name"))).alias("is_batch"))
    return by_hash.where("is_batch").select("hash")


def _winners(reader: SnapshotReader, selection: records.Selection, *, materialize: bool = False) -> DataFrame:
    query = records.winning_changes(selection, reader.conflict_methods)
    if materialize:
        query = replace(query, node=query.evaluator.run(query.node).node)
    return query.dataframe()


@contextmanager
def _reading_round(number: int) -> Iterator[None]:
    """Report a round that does not exist any longer, or whose files have been vacuumed."""
    problem = f"Cannot compare with round {number}. To start over, load all items with since=0."
    try:
        yield
    except LakeError as error:
        raise LakeError(f"{problem} Cause: {error}") from error
    except SPARK_ERRORS as error:
        if damage := as_damage_error(error):
            raise LakeError(f"{problem} Cause: a file of table `{damage.table}` has been vacuumed or is corrupt.") from error
        raise


def _open_files(state: ReplicationState) -> None:
    """Scan one column of the large tables, so that a vacuumed file is found now and not by the caller's action."""
    for name in ("changes", "state", "replicas"):
        if state.relation(name).count is None:
            state.frame(name).agg(F.max("folder")).collect()


def _folders_at_path(reader: SnapshotReader, store: str | None, folder: str) -> set[str]:
    """Return the IDs of the folders that exist at a path. There are none if `folder` is not a path."""
    [org], state = reader.folder_names, reader.replication
    if not folder_refs.normalize(folder).startswith("/"):
        return set()
    viewers = folder_refs.stores_of(state, org) if store is None else [store]
    found = {each for viewer in viewers for each in folder_refs.folders_at_path(state, org, viewer, folder)}
    return {each for each in found if not each.startswith("@")}


def _present_folders(reader: SnapshotReader, store: str | None, folder: str, *, may_be_gone: bool) -> set[str]:
    """Resolve a folder filter to IDs at the reader's round. With `may_be_gone`, an unknown folder gives no IDs and no error."""
    [org] = reader.folder_names
    try:
        return folder_refs.resolve_query_folders(reader.replication, org, store, folder)
    except UsageError:
        if may_be_gone:
            return set()
        raise
