"""Deferred rules: a round is built as a graph before any of it runs.

A rule is a function of DataFrames. Called with DataFrames, it is applied immediately. Called with a `Node`, it adds a node to
the graph and does not call Spark:

    @rule("gaps")
    def record_gaps(coverage: DataFrame, *, replicas: DataFrame, clock: DataFrame) -> DataFrame: ...

    gaps = record_gaps(coverage, replicas=replicas, clock=clock)

Code that builds a graph treats nodes as DataFrames. `pfspark.spark.execution.scheduler` runs the nodes that the outputs depend
on.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cached_property, wraps
from typing import Any, NamedTuple, cast

from pyspark.sql import DataFrame

BLOCK_ROWS = 1 << 15
"""Rows in one block of a long sequence, such as the edits of a folder. Blocks are processed in parallel."""

_PHASE: ContextVar[str] = ContextVar("_PHASE", default="")


class Between(NamedTuple):
    """The values from `low` to `high`, inclusive."""

    low: int
    high: int


@dataclass(frozen=True, eq=False)
class Pushdown:
    """A join in a rule, from which `spark.graph.pushdown` derives a filter. Rows that fail it must not affect the result.

    Attributes:
        table: The parameter to filter.
        keys: The parameter to which it is joined.
        equal: The columns that are equal in both.
        others: For other columns of `table`, what matches a row of `keys`: a value, one of a list, or a `Between`.
    """

    table: str
    keys: str
    equal: tuple[str, ...]
    others: Mapping[str, Callable[[Mapping[str, Any]], object]] = field(default_factory=dict)


@dataclass(frozen=True)
class Rule:
    """The declaration of a rule: its output schema, and the parameters that decide whether it can be skipped.

    The inputs named in `drives` or `needs` are computed first. The others are computed only if the rule runs.

    Attributes:
        name: The module and function name, as in `backfill.record_gaps`.
        body: The function that transforms DataFrames.
        signature: The signature of `body`.
        returns: The output schema: a name in `intermediate_schemas.INTERMEDIATE_SCHEMAS`, a view name, or DDL.
        adds: Additional output columns, as DDL.
        like: An alternative to `returns`: the parameter whose schema the output has.
        drives: If all of these inputs are empty, the rule is skipped and its output is empty. Defaults to the positional
            parameters, unless `needs` is set.
        needs: If any of these inputs is empty, the rule is skipped and its output is empty.
        amends: The input that is returned unchanged, instead of an empty output, when the rule is skipped.
        inline: Fuse the rule into the plans that read it, and materialize it only if it is a graph output. Intended for
            projections and joins with small tables.
        filters: The rule is an inline filter of one input, so the step that computes that input can evaluate it
            (`spark.graph.probes`). It may call only `where`, and `select` with column names. Its condition must not fail on any
            row.
        probed: Like `filters`, but knowing whether the result is empty is worth a query of its own.
        pushdown: A filter that lets Delta skip files of an input that is not cached.
        splits: The rule divides its driving inputs into blocks, so that its readers can work in parallel. It is skipped if they
            fit into one block (`BLOCK_ROWS`). An empty output must not change the results of its readers.
        recomputed: If the inputs are materialized and the result is too large to cache, it is only counted, and each reader
            computes it again. Intended for projections, which cost less than a copy of their rows.
    """

    name: str
    body: Callable[..., DataFrame]
    signature: inspect.Signature
    returns: str
    like: str
    drives: tuple[str, ...]
    needs: tuple[str, ...]
    amends: str
    inline: bool
    filters: bool
    probed: bool
    adds: str
    pushdown: Pushdown | None
    splits: bool
    recomputed: bool


@dataclass(frozen=True, eq=False)
class Node:
    """A graph node: a rule with its arguments by parameter name or, if `rule` is None, a named graph input."""

    name: str
    rule: Rule | None = None
    bindings: Mapping[str, object] = field(default_factory=dict, repr=False)  # printing shared inputs takes exponential time
    phase: str = field(default_factory=_PHASE.get)

    def inputs_for(self, names: Iterable[str]) -> tuple[Node, ...]:
        """Return the input nodes that are bound to the named parameters."""
        return tuple(each for name in names if name in self.bindings for each in _nodes_in(self.bindings[name]))

    @cached_property
    def inputs(self) -> tuple[Node, ...]:
        """All input nodes."""
        return self.inputs_for(self.bindings)

    def arguments(self, resolve: Callable[[Node], Any]) -> dict[str, Any]:
        """Return the rule's arguments, with each node replaced by the result of `resolve`."""
        return {name: _resolve_nodes(value, resolve) for name, value in self.bindings.items()}

    def call(self, resolve: Callable[[Node], Any]) -> Any:
        """Apply the rule to the DataFrames that `resolve` returns for its input nodes."""
        assert self.rule is not None
        bound = inspect.BoundArguments(self.rule.signature, self.arguments(resolve))
        return self.rule.body(*bound.args, **bound.kwargs)


def _nodes_in(value: object) -> tuple[Node, ...]:
    if isinstance(value, Node):
        return (value,)
    return tuple(each for each in value if isinstance(each, Node)) if isinstance(value, tuple) else ()


def _resolve_nodes(value: object, resolve: Callable[[Node], Any]) -> object:
    if isinstance(value, Node):
        return resolve(value)
    return tuple(_resolve_nodes(each, resolve) for each in value) if isinstance(value, tuple) and _nodes_in(value) else value


RULES: dict[str, Rule] = {}
"""The registry of declared rules, by name."""


def rule[**P](
    returns: str = "",
    *,
    like: str = "",
    adds: str = "",
    drives: tuple[str, ...] = (),
    needs: tuple[str, ...] = (),
    amends: str = "",
    inline: bool = False,
    filters: bool = False,
    probed: bool = False,
    pushdown: Pushdown | None = None,
    splits: bool = False,
    recomputed: bool = False,
) -> Callable[[Callable[P, DataFrame]], Callable[P, DataFrame]]:
    """Declare a function as a rule. See `Rule` for the parameters."""

    def declare(body: Callable[P, DataFrame]) -> Callable[P, DataFrame]:
        signature = inspect.signature(body)
        positional = [each.name for each in signature.parameters.values() if each.kind != inspect.Parameter.KEYWORD_ONLY]
        name = f"{body.__module__.rpartition('.')[2]}.{body.__name__}"
        driving = drives or (() if needs else tuple(positional))
        declared = Rule(
            name, body, signature, returns, like or amends, driving, needs, amends, inline or filters or probed,
            filters or probed, probed, adds, pushdown, splits, recomputed,
        )  # fmt: skip
        RULES[name] = declared

        @wraps(body)
        def call(*args: P.args, **kwargs: P.kwargs) -> DataFrame:
            bindings = signature.bind(*args, **kwargs).arguments
            if any(map(_nodes_in, bindings.values())):
                return cast(DataFrame, Node(returns if returns.isidentifier() else name, declared, bindings))
            return body(*args, **kwargs)

        return call

    return declare


def source(name: str) -> DataFrame:
    """Return a named graph input."""
    return cast(DataFrame, Node(name))


def phase[**P, T](build: Callable[P, T]) -> Callable[P, T]:
    """Mark a function that builds one phase of the graph. Its nodes are labeled with the function's name."""

    @wraps(build)
    def marked(*args: P.args, **kwargs: P.kwargs) -> T:
        token = _PHASE.set(build.__name__)
        try:
            return build(*args, **kwargs)
        finally:
            _PHASE.reset(token)

    return marked


def node(frame: DataFrame) -> Node:
    """Cast the result of a deferred rule call to its `Node`."""
    assert isinstance(frame, Node), f"Expected a graph node, got {type(frame).__name__}."
    return frame
