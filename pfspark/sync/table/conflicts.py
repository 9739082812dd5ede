"""List the versions of a table's rows that have lost a conflict. This reads the batches, so it needs no pass.

If two sites edit a row concurrently, one version wins everywhere. The other stays in the batches of the table's folder.
"""

from __future__ import annotations

from collections.abc import Collection

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.errors import UsageError
from pfspark.query.lookup import Lookup
from pfspark.rules import row_versions
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.change_sets.batches import open_batches
from pfspark.sync.table.change_sets.listing import Position, list_change_sets, open_folder
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.sizing import for_join, reusable
from pfspark.sync.table.table_sync import reporting_failures

ADDED_COLUMNS = ("_store", "_at", "_deleted")


def row_conflicts(lookup: Lookup, org: str, store: str, folder: str, path: str) -> DataFrame:
    """Return the row versions that have lost a conflict in a folder, given its ID and, for messages, its `path`.

    The table's columns are followed by `_store` (where the version was made), `_at` (when) and `_deleted` (whether it is a
    deletion). Raise UsageError if the folder has no table.
    """
    listing, evaluator = list_change_sets(lookup, Position(open_folder(lookup, org, store, folder, path))), lookup.evaluator
    if not listing.sets:
        raise UsageError(f"Folder {path} has no table at {store}. Synchronize one with it, or run rounds until its rows arrive.")
    schema = listing.schema(each.manifest for each in listing.sets)
    has_rivals = len({each.writer for each in listing.complete}) > 1
    with reporting_failures(f"The conflicts of folder {path} cannot be listed"):
        reader = open_batches(listing, listing.complete if has_rivals else (), schema)
        losers = evaluator.run(row_versions.conflicts(reusable(evaluator, reader.versions()).node))
        if losers.is_empty:
            reader = open_batches(listing, (), schema)
        rows = reader.with_values().join(for_join(evaluator.spark, losers), [*row_versions.IDENTITY], "left_semi")
        described = rows.select(
            *columns.value_names(schema), cnset.store_of("origin").alias("store"), "made_at", F.isnull("hash").alias("is_deleted")
        )
        # Compute the result in the session that suits its size, and return it in the user's session.
        plan = Relation(lambda _spark: described, schema=described.schema, estimated_rows=reader.count)
        result = (
            described
            if losers.is_empty
            else evaluator.user_dataframe(evaluator.move_to_executors(Relation.lazy(evaluator.sized_dataframe(plan))))
        )
    return result.toDF(*(_unreserved(name, schema.names) for name in schema.names), *ADDED_COLUMNS)


def _unreserved(name: str, names: Collection[str]) -> str:
    """Return the name of a table's column, with underscores appended if it is that of one of the `ADDED_COLUMNS`."""
    taken = {*ADDED_COLUMNS, *(each.lower() for each in names if each != name)}
    while name.lower() in taken:
        name += "_"
    return name
