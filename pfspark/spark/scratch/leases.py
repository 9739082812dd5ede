"""Keeps the scratch data that the DataFrames of users read.

Spark does not tell whether a derived DataFrame or a temporary view still exists. So the data of a query is kept while the
returned DataFrame is referenced or the query is a recent one, but only until its lake is closed. A later read fails.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import wraps
from inspect import isfunction
from threading import Lock
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakSet

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

    from pfspark.spark.scratch.checkpoint import Materializer

C = TypeVar("C", bound=type)

RECENT_QUERIES = 32
"""Counts only queries with scratch data, of all lakes: a DataFrame may outlive a `Lake` that is never closed."""


@dataclass(eq=False)
class _Lease:
    """The scratch data of one query, by the materializer of its lake."""

    scratch: dict[Materializer, set[object]] = field(default_factory=dict)


_CURRENT: ContextVar[_Lease | None] = ContextVar("_CURRENT", default=None)
_LEASES: WeakSet[_Lease] = WeakSet()
_RECENT: deque[_Lease] = deque()
_LOCK = Lock()


def retain(owner: Materializer, scratch: Collection[object]) -> None:
    """Keep scratch data for the running query. Outside a method of `with_leases`, each call counts as a query."""
    if not scratch:
        return
    lease = _CURRENT.get() or _Lease()
    with _LOCK:
        lease.scratch.setdefault(owner, set()).update(scratch)
        if lease not in _RECENT:
            _LEASES.add(lease)
            _RECENT.append(lease)
        while len(_RECENT) > RECENT_QUERIES:
            _RECENT.popleft()


def end(owner: Materializer) -> bool:
    """Stop keeping the scratch data of a lake, and return whether there was any."""
    with _LOCK:
        released = [lease.scratch.pop(owner) for lease in _LEASES if owner in lease.scratch]
        for lease in [each for each in _RECENT if not each.scratch]:
            _RECENT.remove(lease)
    return bool(released)


def with_leases(cls: C) -> C:
    """Decorate a class so that each DataFrame that a method returns keeps the scratch data of that call."""
    for name, member in [*vars(cls).items()]:
        if isfunction(member) and member.__annotations__.get("return") == "DataFrame":
            setattr(cls, name, _leasing(member))
    return cls


def _leasing(query: Callable[..., DataFrame]) -> Callable[..., DataFrame]:
    @wraps(query)
    def call(*args: Any, **kwargs: Any) -> DataFrame:
        token = _CURRENT.set(lease := _CURRENT.get() or _Lease())
        try:
            result = query(*args, **kwargs)
        finally:
            _CURRENT.reset(token)
        if lease.scratch:  # a weak dictionary would never release a result that is itself scratch data
            vars(result)["_pfspark_lease"] = lease
        return result

    return call
