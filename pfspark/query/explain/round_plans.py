"""Spark query plans of gap detection and source ranking, built from the rules in the round's graph."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import redirect_stdout
from io import StringIO
from typing import Any, cast

from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import ArrayType

from pfspark.model.output_schemas import JsonRecord
from pfspark.query.json_records import format_time
from pfspark.replication.advance import preview
from pfspark.replication.pipeline import graph
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import Node
from pfspark.spark.graph.traversal import steps

STEPS = {
    "gap detection": (
        "state.source_ranges",
        "state.report_layer",
        "backfill.coverage",
        "backfill.missing",
        "backfill.record_gaps",
    ),
    "source ranking": ("source_ranking.rank",),
}
"""The rules that make up the plan of each step. The last rule produces the step's result."""
_INPUT_KEYS = {"offers": "gives", "backfill_array": "array"}
"""The JSON keys of the inputs whose parameter has a different name."""


def explain(state: ReplicationState, clock: Mapping[str, Mapping[str, Any]]) -> list[JsonRecord]:
    """Return one `query_plan` record for each of `STEPS`.

    Args:
        state: The replication state at the start of the round.
        clock: The clock row of each organization in the round. Empty for an idle round.
    """
    by_rule = {node.rule.name: node for node in steps(vars(graph()).values()) if node.rule}
    chains = {step: [by_rule[name] for name in rules] for step, rules in STEPS.items()}
    needed = dict.fromkeys(node for chain in chains.values() for node in (*_inputs(chain).values(), *chain[-1].inputs, chain[-1]))
    names = {node: f"{node.name}_{index}" for index, node in enumerate(needed)}
    computed = preview(state, clock, {name: cast(DataFrame, node) for node, name in names.items()})
    rows = {node: computed[name] for node, name in names.items()}
    return [
        {
            "kind": "query_plan",
            "step": step,
            "turns": {org: format_time(row["now"]) for org, row in sorted(clock.items())},
            "rules": list(STEPS[step]),
            "inputs": {_INPUT_KEYS.get(name, name): rows[node].count for name, node in _inputs(chain).items()},
            "has_input": _has_input(chain[-1], rows),
            "rows": rows[chain[-1]].count,
            "plan": _physical_plan(state, chain, rows),
        }
        for step, chain in chains.items()
    ]


def _inputs(chain: Sequence[Node]) -> dict[str, Node]:
    """Return the nodes that the chain reads from the rest of the graph, by parameter name."""
    return {name: source for node in chain for name in node.bindings for source in node.inputs_for([name]) if source not in chain}


def _has_input(node: Node, rows: Mapping[Node, Relation]) -> bool:
    """Return whether the node's rule has the input rows that it requires to run."""
    assert node.rule is not None
    driving, required = ([rows[each].count for each in node.inputs_for(names)] for names in (node.rule.drives, node.rule.needs))
    return (not driving or any(driving)) and all(required)


def _physical_plan(state: ReplicationState, chain: Sequence[Node], rows: Mapping[Node, Relation]) -> str:
    """Return the output of `DataFrame.explain` for the chain as a single query.

    Catalyst evaluates filters on local relations and removes the operators above an empty one. To keep the joins and windows
    visible, a placeholder replaces each empty input, and every input if the result is empty. It appears in the plan as
    `Generate inline([])`.
    """
    spark, result = state.spark, chain[-1]

    def build(node: Node) -> DataFrame:
        if node in chain:
            return cast(DataFrame, node.call(build))
        schema = rows[node].columns
        if rows[node].count and rows[result].count:
            return rows[node].frame(spark)
        return spark.range(0, 1, numPartitions=1).select(F.inline(F.array().cast(ArrayType(schema))))

    query = build(result)
    with redirect_stdout(StringIO()) as output:  # the public API only prints the plan
        query.explain()
    return output.getvalue().strip()
