"""Tell the rows that an overwrite has written from those of other statements, so that a rejection discards only the former."""

from __future__ import annotations

from itertools import groupby

from pyspark.sql import DataFrame

from pfspark.rules import row_checks, row_instances
from pfspark.rules.row_instances import HASHES
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.rows.sizing import lazy
from pfspark.sync.table.state.parts import UnsentRebuild


def written_by(overwrite: UnsentRebuild, decisions: Decisions) -> Relation | None:
    """Return the keys whose unsent rows an overwrite has written, or None if the versions that show this cannot be read.

    These are the unsent rows, except for those that the users' other edits before or after the overwrite have added.
    """
    table, evaluator = decisions.subject.table, decisions.evaluator
    assert table is not None
    if not decisions.totals.sent_rows:
        return Relation.empty(struct("key string"))
    if (spans := _spans_of_edits(overwrite, table)) is None:
        return None

    # A `version` of None stands for the rows as they were last synchronized, which the records have.
    def hashes(version: int | None) -> DataFrame:
        if version is None:
            return row_checks.written_rows(decisions.inputs.records.node)
        return lazy(table.hashes(version), HASHES, table.estimated_rows).node

    def read() -> Relation:
        edited = Relation.empty(struct(HASHES))
        for before, after in spans:
            edited = edited.union(evaluator.run(row_instances.added_rows(hashes(after), before=hashes(before))))
        return evaluator.run(row_checks.written_by_overwrite(decisions.rows.node, edited=edited.node))

    return try_read(read, f"Cannot read the versions of {table.name.shown} around its overwrite")


def _spans_of_edits(overwrite: UnsentRebuild, table: TableView) -> list[tuple[int | None, int]] | None:
    """Return pairs of table versions (before, after) between which users have edited rows, but not overwritten the table.

    There is one pair for each unbroken series of such edits since the first unsent overwrite. If unsent edits may precede that
    overwrite, they get a pair whose `before` is None, which stands for the rows in the records. Return None if the log no longer
    has the overwrite.
    """
    first = overwrite.first_version or overwrite.version or 0
    commits = table.with_history_from(first).history.after(first - 1)[::-1]
    # Only the commits of a sync have a `marker`.
    of_users = [each for each in commits if each.changes_rows and not each.marker]
    series = [(is_overwrite, [*group]) for is_overwrite, group in groupby(of_users, table.is_overwritten_by)]
    if overwrite.first_version is None:  # an earlier release has not recorded the first overwrite, so only the last one counts
        series = series[-1:] if series and series[-1][0] else series[-2:]
    if not (series and series[0][0]):
        return None
    starts = [group[0].commit.version for _, group in series]
    ends = [*(version - 1 for version in starts[1:]), table.commit.version]
    later: list[tuple[int | None, int]] = [
        (start - 1, end) for (is_overwrite, _), start, end in zip(series, starts, ends, strict=True) if not is_overwrite
    ]
    return [(None, first - 1), *later] if overwrite.follows_edits else later
