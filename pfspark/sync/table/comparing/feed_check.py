"""Check what a table's change feed lists against the commits that it describes.

A writer computes the feed apart from the table's files, so the two can differ. Delta evaluates an expression once for each, and
delta-rs leaves out old and new rows that cancel each other. The files that the commits have added and removed settle this. Where
those cannot be read, the metrics of the commits at least show whether the feed has left out rows.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules.row_totals import sum_of_hashes
from pfspark.spark.data.conversion import to_records
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.sync.table.delta import data_files, log_files
from pfspark.sync.table.delta.data_files import FileChanges
from pfspark.sync.table.delta.history import LoggedCommit
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.rows.checksums import Checksum

IS_INSERTION = "_change_type IN ('insert', 'update_postimage')"
"""The condition for a row of the feed that the table has gained."""


@dataclass(frozen=True)
class FeedSummary:
    """What a feed lists: the rows that were `inserted` and `removed`, and how many each version has `changed`.

    An update inserts a row and removes one, and counts as one change.
    """

    inserted: Checksum
    removed: Checksum
    changed: Mapping[int, int]

    def matches_metrics(self, commits: Sequence[LoggedCommit]) -> bool:
        """Return whether each commit says how many rows it has changed, and the feed lists at least as many."""
        return all(
            each.changed_rows is not None and self.changed.get(each.commit.version, 0) >= each.changed_rows for each in commits
        )

    def matches_files(self, evaluator: Evaluator, table: TableView, changes: FileChanges | None) -> bool | None:
        """Return whether the feed has the same net checksum as the added and removed files, or None if the files cannot tell.

        A deletion vector removes rows without changing their file, and only Delta can read it.
        """
        if changes is None or changes.has_deletion_vectors:
            return None
        rows = self.inserted.rows + self.removed.rows + (len(changes.added) + len(changes.removed)) * table.rows_per_file
        found = log_files.attempt(table, lambda: data_files.net_checksum(evaluator, table, changes, rows))
        return None if found is None else found == self.inserted - self.removed


def summarize_feed(evaluator: Evaluator, table: TableView, feed: DataFrame, rows: int) -> FeedSummary:
    """Return the checksums and the counts of what a table's feed lists, with one query. `rows` estimates the feed's size."""
    hashed = feed.selectExpr("_commit_version", "_change_type", f"{table.identity().hash} AS hash")
    groups = evaluator.sized_dataframe(Relation(lambda _spark: hashed, estimated_rows=rows)).groupBy(
        F.col("_commit_version").alias("version"),
        F.expr(IS_INSERTION).alias("is_insertion"),
        F.expr("_change_type != 'update_preimage'").alias("is_change"),
    )
    sums, changed = {True: Checksum(), False: Checksum()}, Counter[int]()
    for row in to_records(groups.agg(F.count("*").alias("rows"), sum_of_hashes(F.col("hash")).alias("hashes"))):
        sums[row["is_insertion"]] += Checksum(rows=row["rows"], hashes=row["hashes"])
        changed[row["version"]] += row["rows"] if row["is_change"] else 0
    return FeedSummary(sums[True], sums[False], changed)
