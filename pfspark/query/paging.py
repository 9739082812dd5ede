"""Read history tables without collecting them whole."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import functions as F

from pfspark.replication.state import organizations
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.snapshot import Snapshot

ALL_ROUNDS = range(-sys.maxsize - 1, sys.maxsize)
"""Every possible round number, including invalid ones that an external writer may have used."""


def paged(snapshot: Snapshot, evaluator: Evaluator, name: str, rounds: range = ALL_ROUNDS) -> Iterator[pa.Table]:
    """Yield the committed rows of a table in round order. A large round spans several pages."""
    table = snapshot.relation(name, cache=True)
    if table.rows is not None:
        yield table.rows.filter((pc.field("round") >= rounds.start) & (pc.field("round") < rounds.stop)).sort_by("round")
        return
    rows = table.frame(evaluator.spark).where(F.col("round").between(rounds.start, rounds.stop - 1))
    for page in evaluator.pages(Relation.lazy(rows.withColumn("_row", F.monotonically_increasing_id())), ["round", "_row"]):
        yield page.drop_columns("_row")


def history(snapshot: Snapshot, evaluator: Evaluator, name: str, org: str) -> Relation:
    """Return the committed rows of one organization in a table."""
    return evaluator.matching(snapshot.relation(name, cache=True), organizations([org]))
