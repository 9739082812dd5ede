"""Share the checks for changes among the steps of one call, because each check of a catalog lake takes several queries.

Another process can write just after any check, so no step relies on one being current. A step that must see the latest commit
follows a commit of its own or is the `precondition` of an append, and both end the reuse.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import cast

from pfspark.storage.tables import Tables

MAX_AGE_S = 10.0
"""How long a check is reused, so that a slow step is followed by a new one."""


@dataclass
class _Checks:
    writes: int
    expires: float
    results: dict[str, object] = field(default_factory=dict)


_CHECKS: ContextVar[dict[Tables, _Checks] | None] = ContextVar("_CHECKS", default=None)


@contextmanager
def reusing_checks() -> Iterator[None]:
    """Let `recent` reuse the checks that this thread makes within the block, and no earlier one."""
    token = _CHECKS.set({})
    try:
        yield
    finally:
        _CHECKS.reset(token)


def recent[T](tables: Tables, subject: str, check: Callable[[], T]) -> T:
    """Return the result of `check`, or that of a recent check of the same subject."""
    if (by_lake := _CHECKS.get()) is None or tables.lists_versions_cheaply:
        return check()
    checks, now = by_lake.get(tables), time.monotonic()
    if checks is None or checks.writes != tables.log.memory.write_count or now > checks.expires:
        checks = by_lake[tables] = _Checks(tables.log.memory.write_count, now + MAX_AGE_S)
    if subject not in checks.results:
        checks.results[subject] = check()
    return cast(T, checks.results[subject])
