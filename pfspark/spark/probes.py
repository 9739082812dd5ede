"""Probes: one query that finds out which of several filters over the same input return rows.

A filter is fused into the plans that read it, so its row count is unknown. The scheduler needs to know whether it is empty in
order to skip the branch behind it. All filters over one input share a probe, which costs one job instead of one per filter.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import reduce
from typing import NamedTuple, cast

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.spark.dag import Node, node, rule
from pfspark.spark.traversal import steps


class Probe(NamedTuple):
    """The probe of a filter: a graph node that returns `position` if the filter returns any row."""

    node: Node
    position: int


def plan_probes(outputs: Iterable[DataFrame]) -> dict[Node, Probe]:
    """Return the probe of every filter that the given graph outputs depend on."""
    by_input: dict[Node, list[Node]] = defaultdict(list)
    for step in filter(_is_probed, steps(outputs)):
        by_input[_unfiltered(step)].append(step)
    probes: dict[Node, Probe] = {}
    for rows, filters in by_input.items():
        shared = replace(node(non_empty(cast(DataFrame, rows), filters=_Filters(tuple(filters)))), phase=filters[0].phase)
        probes |= {each: Probe(shared, position) for position, each in enumerate(filters)}
    return probes


@dataclass(frozen=True)
class _Filters:
    """A wrapper for a probe's filters. In a plain tuple, the scheduler would treat them as inputs and compute them first."""

    nodes: tuple[Node, ...]


@rule("probe")
def non_empty(rows: DataFrame, *, filters: _Filters) -> DataFrame:
    """Return the position of each filter that matches at least one row."""

    def filtered(step: Node) -> DataFrame:
        return cast(DataFrame, step.call(filtered)) if _is_probed(step) else rows

    matches = (filtered(each).select(F.lit(position).alias("position")).limit(1) for position, each in enumerate(filters.nodes))
    return reduce(lambda left, right: left.union(right), matches)


def _is_probed(step: Node) -> bool:
    return step.rule is not None and step.rule.probed


def _unfiltered(step: Node) -> Node:
    """Return the input of a chain of filters."""
    while _is_probed(step):
        [step] = step.inputs
    return step
