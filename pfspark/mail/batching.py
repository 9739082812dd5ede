"""Group messages or files into batches that fit in memory, or in one command."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator


def batched[T](
    items: Iterable[T], size_of: Callable[[T], int], full_size: int, full_count: float = math.inf, *,
    salvages: tuple[type[Exception], ...] = (),
) -> Iterator[list[T]]:  # fmt: skip
    """Yield each batch as soon as it has reached either limit. The last one may be smaller, but none is empty.

    If `items` raises one of the errors that the caller `salvages`, the items before it are yielded first.
    """
    batch: list[T] = []
    size = 0
    try:
        for item in items:
            batch.append(item)
            size += size_of(item)
            if size >= full_size or len(batch) >= full_count:
                yield batch
                batch, size = [], 0
    except salvages:
        yield from [batch] if batch else ()
        raise
    yield from [batch] if batch else ()
