"""The generations of a folder. Each reseed starts one, and only the change sets of the latest count.

A generation begins with all rows of the reseeding table, so a site that was away or joins later needs no earlier one. It has no
deletion marks for the rows that the reseed has removed.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterable, Mapping

from pydantic import BaseModel


class Generation(BaseModel, frozen=True):
    """A reseed. The change sets from before a folder's first reseed have no generation.

    Attributes:
        number: One more than the highest that the reseeding site knew.
        micros: The system time of the reseed, which decides between concurrent ones.
        founder: The writer whose first change set has all rows of the reseeding table.
        seen: For the writers of earlier generations, the number up to which the reseeding table had their versions.
        is_dropped: Whether it has no rows because the table was dropped. The other sites then leave their tables alone.
    """

    id: str
    number: int
    micros: int
    founder: str
    seen: dict[str, int] = {}
    is_dropped: bool = False


def order_of(generation: Generation | None) -> tuple[int, int, str]:
    """Return a sort key by which all sites find the same generation to be the latest."""
    return (generation.number, generation.micros, generation.id) if generation else (0, 0, "")


def latest(generations: Iterable[Generation | None]) -> Generation | None:
    """Return the generation that replaces the others."""
    return max(generations, key=order_of, default=None)


def new_writer(store: str) -> str:
    """Return a label for a table's versions, such as `PFS1~8046121`. Each generation has its own writers."""
    return f"{store}~{secrets.randbits(48)}"


def store_of(writer: str) -> str:
    """Return the store in a writer's label."""
    return writer.partition("~")[0]


def next_generation(store: str, known: Generation | None, own: Generation | None, applied: Mapping[str, int]) -> Generation:
    """Return the generation that a reseed starts.

    Args:
        store: The reseeding store.
        known: The latest generation of which it knows.
        own: The generation of its table.
        applied: The number up to which the table has the versions of each writer of that generation.
    """
    # A site that has missed several reseeds still needs its entry, but one that has written since then does not.
    active = {*map(store_of, applied)}
    inherited = {writer: number for writer, number in (own.seen if own else {}).items() if store_of(writer) not in active}
    return Generation(
        id=secrets.token_hex(6),
        number=order_of(known)[0] + 1,
        micros=time.time_ns() // 1000,
        founder=new_writer(store),
        seen={**inherited, **applied},
    )
