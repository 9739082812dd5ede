"""How long scratch data is kept.

A DataFrame does not tell what it reads, and nothing tells whether one that was derived from it still exists. So a *scope*, such
as a pass, a round or a query, holds all scratch data of which a DataFrame was made within it, until it ends. Only two things take
data out of a scope: a `Relation` that was built from it, as in the state between rounds, and the lease of a user's DataFrame.
Data is removed when the last of its holders lets go.

Do not return a DataFrame from a scope, or a `Relation.lazy` of one. Give each turn of a long loop its own scope.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any, cast
from weakref import finalize

from py4j.protocol import Py4JError
from pyspark.errors import PySparkException

_HELD: ContextVar[set[ScratchData] | None] = ContextVar("_HELD", default=None)
_RELEASED: deque[Callable[[], object]] = deque()
"""The removals that wait for the end of a scope. A finalizer must not call Spark, because it may interrupt a Py4J call."""


class ScratchData:
    """Stands for a directory, a checkpoint or a table. The current scope is its first holder."""

    def __init__(self, remove: Callable[[], object], *, needs_spark: bool) -> None:
        """`remove` deletes the data. If it `needs_spark`, it is called only at the end of a scope."""
        if needs_spark:
            finalize(self, _RELEASED.append, remove)
        else:
            finalize(self, remove)
        hold([self])


def hold(data: Iterable[ScratchData]) -> None:
    """Keep scratch data until the current scope ends, if there is one."""
    if (held := _HELD.get()) is not None:
        held.update(data)


def is_open() -> bool:
    """Return whether the caller is within a scope."""
    return _HELD.get() is not None


@contextmanager
def scope() -> Iterator[set[ScratchData]]:
    """Make the block a scope, and yield what it holds. Prefer `scoped`, which also ends the relations in local variables."""
    held = set[ScratchData]()
    try:
        with _holding_in(held):
            yield held
    finally:
        _end(held)


def scoped[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Make each call of a function a scope. If it returns an iterator, the scope ends with that iterator."""

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        with scope() as held:
            result = function(*args, **kwargs)
            return cast(T, _continued(result, {*held})) if isinstance(result, Iterator) else result

    return call


@contextmanager
def recording() -> Iterator[set[ScratchData]]:
    """Yield a set that receives the scratch data which the block reads. The current scope takes it over afterwards."""
    read = set[ScratchData]()
    try:
        with _holding_in(read):
            yield read
    finally:
        hold(read)


def in_current_scope[**P, T](task: Callable[P, T]) -> Callable[P, T]:
    """Return a function that belongs to the caller's scope in whichever thread it runs."""
    held = _HELD.get()

    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        with _holding_in(held):
            return task(*args, **kwargs)

    return call


@contextmanager
def _holding_in(held: set[ScratchData] | None) -> Iterator[None]:
    token = _HELD.set(held)
    try:
        yield
    finally:
        _HELD.reset(token)


def _continued(items: Iterator[Any], held: set[ScratchData]) -> Iterator[Any]:
    """Yield the items, each produced within the same scope. What the consumer does between them is outside it."""
    try:
        while True:
            with _holding_in(held):
                try:
                    item = next(items)
                except StopIteration:
                    return
            yield item
    finally:
        if isinstance(items, Generator):
            items.close()
        _end(held)


def _end(held: set[ScratchData]) -> None:
    """Let go of a scope's data, and remove what no longer has a holder."""
    held.clear()
    while True:
        try:
            remove = _RELEASED.popleft()
        except IndexError:
            return
        try:
            remove()
        except (PySparkException, Py4JError, OSError) as error:
            logging.getLogger(__name__).info("Leaving scratch data, because its session does not respond: %r", error)
