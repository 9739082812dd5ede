"""Leave out the rows that are too large for a batch, so that the others are sent.

Only its compression shows whether a row is too large, and hardly any table has such a row. A pass therefore just tries to send.
If that fails, its next attempt measures the rows. The record of an oversized row keeps its size until a user changes the row.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.rules.row_decisions import REFUSED, Edit, size_in
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.values import outgoing_versions
from pfspark.sync.table.comparing.write_limits import decide_without
from pfspark.sync.table.delta.write_errors import is_raised
from pfspark.sync.table.rows import encoding
from pfspark.sync.table.rows.sizing import lazy

_TOO_LARGE = "A row is too large for a batch"


class OversizedRowError(Exception):
    """A row of the change set is too large. Nothing was sent."""


def _is_too_large() -> Column:
    return F.length("body") > encoding.MAX_ROW_BYTES


@contextmanager
def checking_sizes(posts: DataFrame) -> Iterator[DataFrame]:
    """Yield the `posts` (the batches of a change set, as items to submit), with a check of the size of each body.

    The check runs only when the block submits them. It raises OversizedRowError if a body is too large.
    """
    try:
        with suppress_error_logs():
            yield posts.withColumn("body", F.when(_is_too_large(), F.raise_error(_TOO_LARGE)).otherwise(F.col("body")))
    except (LakeError, *SPARK_ERRORS) as error:
        if is_raised(error, _TOO_LARGE):
            raise OversizedRowError from error
        raise


def leave_out_oversized_rows(decisions: Decisions) -> Decisions:
    """Encode the rows to send, only to measure them, and decide again so that those which are too large wait."""
    table, totals = decisions.subject.table, decisions.totals
    if not (table and totals.sent_rows):
        return decisions
    batches = encoding.encode(outgoing_versions(decisions), table.schema, stores_keys=True, lists_keys=True)
    refusal = F.concat_ws(" ", F.lit(str(Edit.OVERSIZED)), F.length("body"))
    refused = batches.where(_is_too_large()).select(F.explode("keys").alias("key"), refusal.alias("refusal"))
    return decide_without(decisions, decisions.evaluator.run(lazy(refused, REFUSED, max(table.estimated_rows, totals.sent)).node))


def describe_oversized_rows(decisions: Decisions, count: int) -> str:
    """Return text for a notice that names up to `count` oversized rows, each with its size."""
    table = decisions.subject.table
    assert table is not None
    oversized = decisions.evaluator.sized_dataframe(decisions.rows).where(F.col("edit") == Edit.OVERSIZED)
    identity = table.identity(decisions.subject.key)
    first = oversized.orderBy("key").limit(count).select(size_in(F.col("waits_for")), F.expr(identity.name)).collect()
    subject = "the row with the key " if identity.key_fields else ""
    return "; ".join(f"{subject}{name} has {int(size) / (1 << 20):.1f} MiB" for size, name in first)
