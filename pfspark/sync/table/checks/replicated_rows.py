"""The rows that a table should have according to its folder, which a verification compares with those that it has.

A key is *contested* if it may have several versions, so that its winner must be computed.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyspark.sql import DataFrame

from pfspark.rules import row_versions
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.change_sets.batches import BatchReader, open_batches
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.comparing.values import change_sets_with, composed_rows
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows.columns import value_names
from pfspark.sync.table.rows.sizing import for_join, hinted, is_bulk, lazy


def replicated_rows(plan: Plan) -> Relation:
    """Return, lazily, the rows that the table should have: the winners of the versions that it has applied or will apply next.

    They have the columns of the plan's schema, named `c0`, `c1`, ...
    """
    observed = plan.observed
    # Read the change sets that the next pass would apply, and those up to the table's cursors, which it has applied.
    unapplied = {each.id for each in (*plan.incoming, *plan.arrivals.past_gaps)}
    wanted = (each for each in observed.listing.complete if each.id in unapplied or not each.follows(observed.cursors))
    manifests = sorted((each for each in wanted if each.versions), key=lambda each: each.versions)
    # A single change set has no contested key. Otherwise the largest comes last, and may be worth keeping out of the shuffle.
    if len(manifests) < 2:
        rows = _live_rows(_open(plan, manifests))
    elif is_bulk(manifests[-1].versions):
        rows = _beside_large_set(plan, _open(plan, manifests[-1:]), _open(plan, manifests[:-1]))
    else:
        reader = _open(plan, manifests)
        rows = _winning_rows(plan, _heads(plan, reader.versions()), reader)
    values = rows.select(*value_names(plan.columns.schema))
    return Relation(lambda _spark: values, estimated_rows=sum(each.versions for each in manifests))


def _open(plan: Plan, manifests: Sequence[Manifest]) -> BatchReader:
    """Return a reader for the batches of some change sets, which gives their rows the columns of the plan's schema."""
    return open_batches(plan.observed.listing, manifests, plan.columns.schema)


def _live_rows(reader: BatchReader) -> DataFrame:
    """Return the versions that are not deletions, with their values."""
    return reader.with_values().where("hash is not null")


def _beside_large_set(plan: Plan, large: BatchReader, others: BatchReader) -> DataFrame:
    """Return the winners of one `large` change set, such as a first copy, and of the `others`.

    A change set has one version of a key, so only the keys of the others are contested. The remaining rows need no shuffle.
    """
    evaluator = plan.observed.lookup.evaluator
    later = evaluator.run(others.versions().node).frame(evaluator.spark)
    contested = hinted(later.select("key"), others.count)
    versions = large.versions().frame(evaluator.spark).join(contested, "key", "left_semi").unionByName(later)
    heads = _heads(plan, lazy(versions, row_versions.VERSIONS, large.count + others.count))
    # The large change set is decoded a further time only if one of its contested versions is still needed.
    needs_large = change_sets_with(evaluator, large.manifests, heads)
    winners = _winning_rows(plan, heads, _open(plan, [*large.manifests, *others.manifests]) if needs_large else others)
    names = value_names(plan.columns.schema)
    return _live_rows(large).join(contested, "key", "left_anti").select(*names).unionByName(winners.select(*names))


def _heads(plan: Plan, versions: Relation) -> Relation:
    """Return the versions from which the table's rows are built, materialized: the winners that are not deletions.

    If versions have different columns, this includes the losers, which may supply a column that their winner lacks.
    """
    heads = row_versions.live_heads(row_versions.winners(versions.node), with_losers=plan.has_mixed_columns)
    return plan.observed.lookup.evaluator.run(heads)


def _winning_rows(plan: Plan, heads: Relation, reader: BatchReader) -> DataFrame:
    """Return one row for each key of the `heads`, whose versions the `reader` must have."""
    spark = plan.observed.lookup.evaluator.spark
    if plan.has_mixed_columns:
        return composed_rows(spark, heads, reader.with_values(), plan.columns.schema)
    return reader.with_values().join(for_join(spark, heads), [*row_versions.IDENTITY], "left_semi")
