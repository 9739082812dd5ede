"""Read what users have changed in a table since the last pass, from its data files or from its change feed.

The feed only says where to look: it is checked against the commits, and no value that is sent comes from it. Both readers return
None if there is no feed or if it is in doubt, and all rows must then be compared.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Sequence
from dataclasses import dataclass

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules import row_checks
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.comparing.feed_check import IS_INSERTION, summarize_feed
from pfspark.sync.table.delta import data_files, equal_rows
from pfspark.sync.table.delta.data_files import DataFile, FileChanges
from pfspark.sync.table.delta.history import LoggedCommit
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life.commit_times import true_times
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.planning.situation import NUMBERS_PER_COMMIT
from pfspark.sync.table.request import Request
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.sizing import lazy, materialized

logger = logging.getLogger(__name__)

_INCOMPLETE = "its change feed does not list all that its commits have changed"


@dataclass(frozen=True)
class ChangedRows:
    """The rows that users have changed in a table without a key, unread. An update removes a row and inserts one.

    Attributes:
        inserted: The new rows, as the table has them.
        removed: The former rows, or None if there are none.
    """

    inserted: Relation
    removed: Relation | None


def changed_rows(observed: Observation, table: TableView) -> ChangedRows | None:
    """Return the rows that users have inserted and removed in a table without a key, or None if all rows must be compared."""
    evaluator, commits = observed.lookup.evaluator, observed.user_commits
    count = _changed_count(observed, table, commits)

    def values_of(rows: DataFrame, estimated_rows: int) -> Relation:
        values = rows.select(*columns.value_names(table.schema))
        return Relation(lambda _spark: values, estimated_rows=estimated_rows)

    def no_rows() -> Relation:
        return values_of(table.rows().limit(0), 0)

    files = _files_of(table, commits)
    if files and not files.may_have_copied_rows:  # whole files were added or removed, so that no feed is needed

        def rows_in(some: Sequence[DataFile]) -> Relation | None:
            return values_of(data_files.read_files(table, some, files.stored, locates=False), count) if some else None

        return ChangedRows(rows_in(files.added) or no_rows(), rows_in(files.removed))
    if (feed := _feed(table, commits)) is None:
        return None
    summary = summarize_feed(evaluator, table, feed, count)
    matches_files = summary.matches_files(evaluator, table, files)
    if not (summary.matches_metrics(commits) if matches_files is None else matches_files):
        warn_about_feed(observed.request, _INCOMPLETE)
        return None
    removed = values_of(feed.where(f"NOT {IS_INSERTION}"), summary.removed.rows) if summary.removed.rows else None
    if not summary.inserted.rows:
        return ChangedRows(no_rows(), removed)
    inserted, has_all = equal_rows.rows_like(evaluator, table, values_of(feed.where(IS_INSERTION), summary.inserted.rows))
    if not (has_all or matches_files):  # a later commit may have removed the row, but only the files could prove that
        logger.info("Comparing all rows of %s, because it lacks a row that its change feed lists as new", table.name.shown)
        return None
    return ChangedRows(inserted, removed)


def changed_keys(observed: Observation, table: TableView, key: Sequence[str], commits: Sequence[LoggedCommit]) -> Relation | None:
    """Return each key that the `commits` have changed, with its last commit and its old and new hash.

    Return None if neither the feed nor appended files show the changes, or if the feed may have left out a key.
    """
    evaluator, count = observed.lookup.evaluator, _changed_count(observed, table, commits)
    # A table without a feed still shows its plain appends, whose data files then stand in for the feed.
    files = None if table.has_feed else _appended_files(table, commits)
    if (feed := _as_feed(table, files) if files and files.added else _feed(table, commits)) is None:
        return None
    identity = table.identity(key)
    # `commit_cn` is the commit's version, converted to the scale on which this table numbers the row versions that it sends.
    events = feed.selectExpr(
        f"{identity.key} AS key",
        f"{identity.hash} AS hash",
        f"{IS_INSERTION} AS is_insertion",
        f"_commit_version * {NUMBERS_PER_COMMIT} AS commit_cn",
        f"{_commit_time(observed, table, commits)} AS commit_at",
    )
    listed = lazy(events, row_checks.FEED, count).node
    if table.detail.local_columns:  # a later update of only these must not make an edit look newer
        listed = row_checks.without_times_of_equal_rows(listed)
    changed = materialized(evaluator, row_checks.net_changes(listed), count)
    # The feed need only list every changed key. Try the cheapest proof first: the number of keys, the metrics, then the files.
    if (changed.count or 0) >= count:
        return changed
    summary = summarize_feed(evaluator, table, feed, count)
    if summary.matches_metrics(commits) or summary.matches_files(evaluator, table, _files_of(table, commits)):
        return changed
    warn_about_feed(observed.request, _INCOMPLETE)
    return None


def warn_about_feed(request: Request, doubt: str) -> None:
    """Warn that all rows are compared. `doubt` is a clause that says what is wrong with the table's feed."""
    verify = request.commands.repeat("--verify")
    logger.warning("Comparing all rows of table %s, because %s. To check the result, %s.", request.name.shown, doubt, verify)


def _commit_time(observed: Observation, table: TableView, commits: Sequence[LoggedCommit]) -> str:
    """Return SQL for the commit time of a row in the feed, whose own times can come from a wrong clock.

    The SQL looks the row's version up in an array of corrected times. `commits` must be ordered newest first.
    """
    first, times = commits[-1].commit.version, true_times(table, commits, observed.state)
    by_offset = json.dumps([times.get(each) for each in range(first, commits[0].commit.version + 1)])
    return f"timestamp_micros(from_json('{by_offset}', 'array<bigint>')[int(_commit_version - {first})])"


def _changed_count(observed: Observation, table: TableView, commits: Sequence[LoggedCommit]) -> int:
    """Estimate how many rows some commits have changed. One that reports no count is assumed to replace the whole table."""
    size = observed.tally.rows + table.estimated_rows
    return sum(size if each.changed_rows is None else each.changed_rows for each in commits)


def _files_of(table: TableView, commits: Sequence[LoggedCommit]) -> FileChanges | None:
    """Return the data files that some commits have added and removed, or None if they cannot be read by name."""
    return data_files.changed_files(table, [each.commit.version for each in commits])


def _appended_files(table: TableView, commits: Sequence[LoggedCommit]) -> FileChanges | None:
    """Return the data files that some commits have appended, or None if one may have done more, or the files cannot be read."""
    if not all(each.only_adds_rows for each in commits):
        return None
    files = _files_of(table, commits)
    return None if files is None or files.removed or files.has_deletion_vectors else files


def _as_feed(table: TableView, files: FileChanges) -> DataFrame:
    """Return the rows of the files that some commits have appended, with the columns of a feed."""
    rows = data_files.read_files(table, files.added, files.stored)
    return rows.withColumns({"_change_type": F.lit("insert"), "_commit_version": F.col("version")})


def _feed(table: TableView, commits: Sequence[LoggedCommit]) -> DataFrame | None:
    """Return the change feed of only these `commits` (newest first), or None if the table has no feed."""
    if not table.may_have_feed:
        return None
    start, versions = commits[-1].commit.version - 1, {each.commit.version for each in commits}
    others = [
        each.commit.version for each in table.history.after(start) if each.changes_rows and each.commit.version not in versions
    ]
    return table.change_feed(start).where(~F.col("_commit_version").isin(others))
