"""Topological order and Mermaid rendering of a rule graph."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from pyspark.sql import DataFrame

from pfspark.spark.graph.dag import Node, node


def steps(outputs: Iterable[DataFrame]) -> list[Node]:
    """Return the outputs and all nodes that they depend on, in topological order."""
    order: dict[Node, None] = {}
    stack = [(node(each), False) for each in outputs]
    while stack:
        step, expanded = stack.pop()
        if expanded:
            order[step] = None
        elif step not in order:
            stack.append((step, True))
            stack += [(each, False) for each in step.inputs if each not in order]
    return list(order)


def to_mermaid(outputs: Iterable[DataFrame]) -> str:
    """Render the dependencies between phases as a Mermaid flowchart, omitting transitive edges."""
    parents: dict[str, set[str]] = {}
    for step in steps(outputs):
        if step.rule:
            direct = {each.phase for each in step.inputs if each.rule and each.phase != step.phase}
            parents.setdefault(step.phase, set()).update(direct)
    lines = ["flowchart TD"]
    for phase, direct in parents.items():
        indirect = set().union(*(_ancestors(parents, each) for each in direct))
        lines += [f"    {each} --> {phase}" for each in parents if each in direct - indirect]
    return "\n".join(lines)


def _ancestors(parents: Mapping[str, set[str]], phase: str) -> set[str]:
    """Return all phases that a phase depends on, directly or indirectly."""
    return parents[phase].union(*(_ancestors(parents, each) for each in parents[phase]))
