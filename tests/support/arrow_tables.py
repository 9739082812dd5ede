"""Collect relations as Arrow tables, for assertions."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping

import pyarrow as pa

from pfspark.replication.round_result import RoundResult
from pfspark.replication.state import ROUND_INPUTS, ReplicationState
from pfspark.spark.data.conversion import Session
from pfspark.spark.data.relation import Relation, conformed


def collected(relation: Relation, spark: Session) -> pa.Table:
    """Return all rows of a relation. Spark starts only if they are not cached."""
    if relation.rows is not None:
        return relation.rows
    return conformed(relation.frame(spark() if callable(spark) else spark).toArrow(), relation.columns)


class ArrowTables(Mapping[str, pa.Table]):
    """Relations by name. An entry is loaded and collected only when it is read."""

    def __init__(self, names: Collection[str], relation: Callable[[str], Relation], state: ReplicationState) -> None:
        self._names, self._relation, self._state = names, relation, state

    def __getitem__(self, name: str) -> pa.Table:
        if name not in self._names:
            raise KeyError(name)
        return collected(self._relation(name), lambda: self._state.spark)

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


def arrow_state(state: ReplicationState) -> ArrowTables:
    """Return the present content of a state."""
    frozen = state.copy()
    return ArrowTables(ROUND_INPUTS, frozen.relation, frozen)


def arrow_outputs(outputs: Mapping[str, Relation], state: ReplicationState) -> ArrowTables:
    """Return the outputs of a round on `state`."""
    return ArrowTables(outputs, outputs.__getitem__, state)


def new_rows(result: RoundResult) -> ArrowTables:
    """Return the outputs of a round of a lake."""
    assert result.state is not None, "the round was idle"
    return arrow_outputs(result.outputs, result.state)
