"""Probes: find out which rows of one input pass each of its filters, so that the branch behind an empty filter is skipped.

A small step evaluates the filters of its result along with it, and returns one *mark* per filter and row. These filters then need
no query. The filters of any other input are fused into the plans that read them. Those that are declared as `probed` share one
query, the *probe*, which tells whether they are empty.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import reduce
from operator import and_
from typing import NamedTuple, cast

import pyarrow as pa
from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.spark.graph.dag import Node, node, rule
from pfspark.spark.graph.traversal import steps

type Marks = Mapping[Node, pa.ChunkedArray]
"""For each filter, whether each row of a result passes it. Null counts as false."""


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
        detached = _Filters(tuple(map(_detached, filters)), tuple(map(_key, filters)))
        shared = replace(node(non_empty(cast(DataFrame, rows), filters=detached)), phase=filters[0].phase)
        probes |= {each: Probe(shared, position) for position, each in enumerate(filters)}
    return probes


def plan_marks(outputs: Iterable[DataFrame]) -> dict[Node, list[Node]]:
    """Return, for each step, the filters that may read its rows."""
    by_step: dict[Node, list[Node]] = defaultdict(list)
    for each in filter(is_filter, steps(outputs)):
        for origin in _origins(each):
            by_step[origin].append(each)
    return by_step


def with_marks(rows: DataFrame, filters: Sequence[Node]) -> DataFrame:
    """Add one column per filter, for `marks_in`."""
    marks = [_condition(each).alias(f"_mark{position}") for position, each in enumerate(filters)]
    return rows.select("*", *marks) if marks else rows


def marks_in(rows: pa.Table, filters: Sequence[Node]) -> Marks:
    """Return the marks in a collected result of `with_marks`."""
    return {each: rows[f"_mark{position}"] for position, each in enumerate(filters)}


@dataclass(frozen=True)
class _Conditions:
    """Takes the place of a filter's DataFrame, and records the conditions that the filter applies."""

    conditions: tuple[Column, ...] = ()

    def where(self, condition: Column | str) -> _Conditions:
        return _Conditions((*self.conditions, F.expr(condition) if isinstance(condition, str) else condition))

    def select(self, *names: str) -> _Conditions:
        assert all(isinstance(name, str) for name in names), "A probed rule must not compute columns."
        return self


def _condition(step: Node) -> Column:
    recorded: _Conditions = step.call(lambda _input: _Conditions())
    return reduce(and_, recorded.conditions)


@dataclass(frozen=True)
class _Filters:
    """A wrapper for a probe's filters. In a plain tuple, the scheduler would treat them as inputs and compute them first.

    It is part of the key of a prepared plan, so it must be equal in every graph with these filters, and hold no graph's rows.
    """

    nodes: tuple[Node, ...] = field(compare=False)
    keys: tuple[Hashable, ...]


def _detached(step: Node) -> Node:
    return replace(step, bindings=step.arguments(_detached)) if _is_probed(step) else Node("rows")


def _key(step: Node) -> Hashable:
    return (step.rule.body, *step.arguments(_key).items()) if step.rule and step.rule.probed else None


@rule("probe")
def non_empty(rows: DataFrame, *, filters: _Filters) -> DataFrame:
    """Return the position of each filter that matches at least one row."""

    def filtered(step: Node) -> DataFrame:
        return cast(DataFrame, step.call(filtered)) if _is_probed(step) else rows

    matches = (filtered(each).select(F.lit(position).alias("position")).limit(1) for position, each in enumerate(filters.nodes))
    return reduce(lambda left, right: left.union(right), matches)


def is_filter(step: Node) -> bool:
    """Return whether a step only filters its input."""
    return step.rule is not None and step.rule.filters


def _is_probed(step: Node) -> bool:
    return step.rule is not None and step.rule.probed


def _unfiltered(step: Node) -> Node:
    """Return the input of a chain of filters."""
    while _is_probed(step):
        [step] = step.inputs
    return step


def _origins(step: Node) -> Iterator[Node]:
    """Yield the steps whose rows can reach this one unchanged: through filters, and through rules that are skipped."""
    if step.rule is not None:
        for origin in step.inputs if step.rule.filters else step.inputs_for([step.rule.amends]):
            if not is_filter(origin):
                yield origin
            yield from _origins(origin)
