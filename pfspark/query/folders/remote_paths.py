"""Folder paths for records about stores of other hosts. This lake has no hierarchy for them, so it uses a local store's."""

from __future__ import annotations

from pyspark.sql import DataFrame

from pfspark.query.folders.paths import folder_paths
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule


def local_viewers(state: ReplicationState) -> dict[tuple[str, str], str]:
    """Map each store of another host, as (org, store), to the first local store that is not retired."""
    if state.relation("remote").is_empty:
        return {}
    remote = {(row["org"], row["store"]) for row in state.evaluator.collect(state.relation("remote")).to_pylist()}
    first: dict[str, str] = {}
    for row in state.evaluator.records(state.relation("stores"), ("org", "store")):
        if not row["retired"] and (row["org"], row["store"]) not in remote:
            first.setdefault(row["org"], row["store"])
    return {(org, store): first[org] for org, store in remote if org in first}


def paths_at_all_stores(state: ReplicationState) -> DataFrame:
    """Return `folder_paths`, with the rows of the `local_viewers` repeated for the stores of other hosts."""
    rows = ({"org": org, "store": viewer, "remote": store} for (org, store), viewer in local_viewers(state).items())
    return _with_remote(folder_paths(state), viewers=Relation.of(rows, "org string, store string, remote string").node)


@rule(needs=("paths", "viewers"), amends="paths", inline=True)
def _with_remote(paths: DataFrame, *, viewers: DataFrame) -> DataFrame:
    return paths.unionByName(paths.join(viewers, ["org", "store"]).drop("store").withColumnRenamed("remote", "store"))
