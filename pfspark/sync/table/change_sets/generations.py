"""The generations of a folder. Each reseed starts one, and only the change sets of the latest count.

A generation begins with all rows of the reseeding table, so a site that was away or joins later needs no earlier one. It has no
deletion marks for the rows that the reseed has removed.

If a table is created again with the same definition, and only its own site has written it, the new generation *extends* the last
one instead. It inherits that site's change sets, and begins with the rows that differ from them.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterable, Mapping

from pydantic import BaseModel, Field


class Generation(BaseModel, frozen=True, serialize_by_alias=True, validate_by_name=True):
    """A reseed. The change sets from before a folder's first reseed have no generation.

    Attributes:
        number: One more than the highest that the reseeding site knew.
        micros: The time of the rebuild, or else of the reseed. It decides between concurrent ones.
        founder: The writer whose first change set has all rows of the reseeding table, or all that differ from the inherited
            ones.
        seen: For the writers of earlier generations, the number up to which the reseeding table had their versions.
        is_dropped: Whether it has no rows because the table was dropped. The other sites then leave their tables alone.
        last_drop: The number of the latest earlier generation that `is_dropped`, or 0.
        full_copy: If it extends others, the ID of the first of these. That is empty if they precede the folder's first reseed.
        inherits: The earlier writers whose change sets still count, each with its last number.
    """

    id: str = Field(pattern="^[0-9a-f]+$")
    number: int
    micros: int
    founder: str
    seen: dict[str, int] = {}
    is_dropped: bool = False
    last_drop: int = 0
    full_copy: str | None = Field(default=None, alias="base")
    inherits: dict[str, int] = {}

    def extends(self, earlier: Generation | None, cursors: Mapping[str, int]) -> bool:
        """Return whether a table of an `earlier` generation can continue in this one, without being replaced.

        That requires that both generations build on the same full copy. Also, according to the table's `cursors`, all
        versions that it has applied must come from the founder's store, and the reseeding table must have had them too (`seen`).
        """
        store = store_of(self.founder)
        # The default `cn - 1` makes the comparison fail for a writer that the reseeding table had never seen.
        has_only_inherited = all(
            store_of(writer) == store and cn <= self.seen.get(writer, cn - 1) for writer, cn in cursors.items()
        )
        return self.full_copy == full_copy_of(earlier) and has_only_inherited


def full_copy_of(generation: Generation | None) -> str:
    """Return the ID of the generation that has sent the full copy for this one: its own ID, unless it extends another.

    The ID is empty for the time before the folder's first reseed.
    """
    return "" if generation is None else generation.id if generation.full_copy is None else generation.full_copy


def order_of(generation: Generation | None) -> tuple[int, int, str]:
    """Return a sort key by which all sites find the same generation to be the latest."""
    return (generation.number, generation.micros, generation.id) if generation else (0, 0, "")


def latest(generations: Iterable[Generation | None]) -> Generation | None:
    """Return the newest of some generations, which replaces the others. None stands for the time before the first reseed."""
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
    # Carry the older entries of `seen` over for sites that have missed several reseeds. A site that has written since needs none.
    active = {*map(store_of, applied)}
    carried_over = {writer: number for writer, number in (own.seen if own else {}).items() if store_of(writer) not in active}
    return Generation(
        id=secrets.token_hex(6),
        number=order_of(known)[0] + 1,
        micros=time.time_ns() // 1000,
        founder=new_writer(store),
        seen={**carried_over, **applied},
        last_drop=0 if known is None else known.number if known.is_dropped else known.last_drop,
    )
