"""Tests of packing updates into messages."""

from __future__ import annotations

import random
from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import BIGINT_LIMIT, HIERARCHY
from pfspark.rules import packing
from pfspark.spark.graph import dag
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

KEY = "org string, store string, folder string"
SALES = "P1:1"


Update = tuple[str, int, int]
"""Origin, number, bytes."""
Packed = dict[tuple[str, str | None, int], tuple[list[tuple[str, int, int]], int]]
"""The ranges and size of each message, by organization, requester and batch."""


@pytest.mark.rule("R49", "R50", "R53", "R54")
def test_packing_matches_sequential_reference(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    """Random queues cover empty and oversized updates, the hierarchy's folder limit, and separate requesters.

    The blocks are so small that most messages and runs cross their bounds. The shortest queues have no blocks.
    """
    monkeypatch.setattr(dag, "BLOCK_ROWS", 4)
    rng = random.Random(34)
    queues = {nth: random_queues(rng) for nth in range(150)}
    limits = {nth: (rng.choice([0, 1, 10, 100, BIGINT_LIMIT - 1]), rng.choice([None, 1, 2, 3, 20])) for nth in queues}
    keys = {nth: (f"o{nth}", "P1", SALES if nth % 3 else HIERARCHY) for nth in queues}
    expected = {
        (f"o{nth}", requester, batch): (ranges(message), sum(size for *_, size in message))
        for nth, queue in queues.items()
        for requester, updates in queue.items()
        for batch, message in enumerate(pack_sequentially(updates, limits[nth][0], None if nth % 3 else limits[nth][1]))
    }
    assert packed(spark, queues, keys, limits) == expected
    assert len(expected) > 2 * len(queues)


LONG: dict[str, tuple[int, int | None, range, int]] = {
    # size limit, update limit, positions that may hold huge updates, exclusive lower bound on the number of messages
    "mostly one per message": (0, None, range(10_000), 8_000),
    "few per message": (30, None, range(10_000), 64**2),
    "thousands per message": (60_000, None, range(0), 1),
    "clustered huge updates": (2**40, None, range(5_000, 6_000), 30),
    "one per message": (BIGINT_LIMIT - 1, 1, range(10_000), 9_999),
    "twenty per message": (60_000, 20, range(0), 499),
}


def long_queue(case: str) -> list[Update]:
    limit, _, huge, _ = LONG[case]
    rng = random.Random(limit)
    numbers = sorted(rng.sample(range(1, 30_000), 10_000))
    queue = [(f"P{1 + position // 7_000}", cn, rng.choice([1, 5, 9, 10, 11, 25])) for position, cn in enumerate(numbers)]
    for position in rng.sample(huge, len(huge) // 33):
        queue[position] = (*queue[position][:2], rng.choice([0, BIGINT_LIMIT - 1]))
    return queue


@pytest.fixture(scope="module")
def packed_long_queues(spark: SparkSession) -> Packed:
    """Pack each long queue in an organization named after its case. The bounds of blocks and of chunks differ."""
    queues, keys, limits = {}, {}, {}
    for nth, (case, (limit, max_updates, *_)) in enumerate(LONG.items()):
        queues[nth] = {None: long_queue(case)}
        keys[nth] = case, "P1", SALES if max_updates is None else HIERARCHY
        limits[nth] = limit, max_updates
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(dag, "BLOCK_ROWS", 1_000)
        return packed(spark, queues, keys, limits)


@pytest.mark.rule("R49", "R53", "R54")
@pytest.mark.parametrize("case", LONG)
def test_long_queues_match_sequential_reference(packed_long_queues: Packed, case: str) -> None:
    """The queues span several chunks and groups of cuts, have gaps, and include sizes that overflow the low part."""
    limit, max_updates, _, messages = LONG[case]
    expected = {
        (case, None, batch): (ranges(message), sum(size for *_, size in message))
        for batch, message in enumerate(pack_sequentially(long_queue(case), limit, max_updates))
    }
    assert len(expected) > messages
    assert {key: message for key, message in packed_long_queues.items() if key[0] == case} == expected


def test_update_of_unknown_size_counts_as_zero_bytes(spark: SparkSession) -> None:
    """It is sent both as the first and as the last update of a message."""
    queue: list[Any] = [("P1", 1, None), ("P1", 2, 5), ("P1", 3, 5), ("P1", 4, None), ("P1", 5, 5)]
    expected = {("o", None, 0): ([("P1", 1, 4)], 10), ("o", None, 1): ([("P1", 5, 5)], 5)}
    assert packed(spark, {0: {None: queue}}, {0: ("o", "P1", SALES)}, {0: (10, None)}) == expected


@pytest.mark.rule("R50")
def test_size_limit_precedence_is_folder_store_policy(spark: SparkSession) -> None:
    """A limit of zero sends each update alone. Limits of other stores and folders do not apply."""
    queue = [("P1", cn, 10) for cn in (1, 2, 3, 4)]
    cases: dict[tuple[int, int | None, int | None], int] = {
        (40, None, None): 1, (10, None, None): 4, (10, 20, None): 2, (40, 20, None): 2, (40, 0, None): 4,
        (10, None, 30): 2, (40, 10, 20): 2, (10, 40, 20): 2, (20, 10, 40): 1, (40, 40, 0): 4, (0, 10, 40): 1,
    }  # fmt: skip
    keys = {nth: (f"o{nth}", "P1", SALES) for nth in range(len(cases))}
    store_limits = {nth: store for nth, (_, store, _) in enumerate(cases)}
    folder_limits = {nth: folder for nth, (*_, folder) in enumerate(cases)}
    policy_limits = {nth: (policy, None) for nth, (policy, *_) in enumerate(cases)}
    found = packed(spark, {nth: {None: queue} for nth in keys}, keys, policy_limits, store_limits, folder_limits)
    assert [sum(org == f"o{nth}" for org, *_ in found) for nth in keys] == [*cases.values()]


def test_sizes_add_up_without_overflow(spark: SparkSession) -> None:
    """The first queue's total exceeds an int and the second's a bigint. A non-ASCII origin sorts last."""
    sizes = dict(enumerate((2**31, 2**60)))
    found = packed(
        spark,
        {nth: {None: [(origin, cn, size) for origin in "ÄT" for cn in range(1, 6)]} for nth, size in sizes.items()},
        {nth: (f"o{nth}", "P1", SALES) for nth in sizes},
        {nth: (4 * size - 1, None) for nth, size in sizes.items()},
    )
    messages = [([("T", 1, 3)], 3), ([("T", 4, 5), ("Ä", 1, 1)], 3), ([("Ä", 2, 4)], 3), ([("Ä", 5, 5)], 1)]
    assert found == {
        (f"o{nth}", None, batch): (carries, count * size)
        for nth, size in sizes.items()
        for batch, (carries, count) in enumerate(messages)
    }


def packed(
    spark: SparkSession,
    queues: dict[int, dict[str | None, list[Update]]],
    keys: dict[int, tuple[str, str, str]],
    limits: dict[int, tuple[int, int | None]],
    store_limits: Mapping[int, int | None] = MappingProxyType({}),
    folder_limits: Mapping[int, int | None] = MappingProxyType({}),
) -> Packed:
    rows = [
        (*keys[nth], requester, *each)
        for nth, queue in queues.items()
        for requester, updates in queue.items()
        for each in updates
    ]
    updates = frame_of(spark, rows, f"{KEY}, requester string, origin string, cn bigint, bytes bigint")
    result = packing.pack(
        updates,
        blocks=packing.queue_blocks(updates),
        stores=frame_of(
            spark,
            [row for nth, (org, store, _) in keys.items() for row in ((org, store, store_limits.get(nth)), (org, "P7", 15))],
            "org string, store string, size_limit bigint",
        ),
        limits=frame_of(
            spark,
            [
                row
                for nth, (org, store, folder) in keys.items()
                for row in ((org, store, folder, folder_limits.get(nth)), (org, "P7", folder, 15), (org, store, "P7:1", 15))
            ],
            f"{KEY}, size_limit bigint",
        ),
        clock=frame_of(
            spark,
            [(keys[nth][0], *each) for nth, each in limits.items()],
            "org string, size_limit bigint, folders_per_hierarchy_message bigint",
        ),
    )
    rows = result.collect()
    found = {(row["org"], row["requester"], row["batch"]): (row["carries"], row["bytes"]) for row in rows}
    assert len(found) == len(rows)
    return found


def random_queues(rng: random.Random) -> dict[str | None, list[Update]]:
    """Return random updates of one folder by requester, sorted by store, incarnation and change number."""
    queue: dict[str | None, list[Update]] = {}
    for requester in rng.sample([None, "P8", "P9"], rng.randint(1, 2)):
        queue[requester] = []
        for origin in sorted(rng.sample(["P1", "P1~2", "P1~10", "P2"], rng.randint(1, 3)), key=label_order):
            numbers = sorted(rng.sample(range(1, 40), rng.choice([1, 2, 9, 30])))
            queue[requester] += [(origin, cn, rng.choice([0, 0, 1, 5, 9, 10, 11, 60, 100, 101, 2**55])) for cn in numbers]
    return queue


def label_order(origin: str) -> tuple[str, int]:
    store, _, incarnation = origin.partition("~")
    return store, int(incarnation or 1)


def pack_sequentially(updates: list[Update], limit: int, max_updates: int | None) -> list[list[Update]]:
    """Pack updates with a plain loop, as the reference implementation."""
    messages: list[list[Update]] = []
    filled = 0
    for each in updates:
        if not messages or filled + each[2] > limit or len(messages[-1]) == max_updates:
            messages.append([])
            filled = 0
        messages[-1].append(each)
        filled += each[2]
    return messages


def ranges(message: list[Update]) -> list[tuple[str, int, int]]:
    """Return the change numbers of a message as ranges."""
    found: list[tuple[str, int, int]] = []
    for origin, cn, _ in message:
        if found and found[-1][0] == origin and found[-1][2] + 1 == cn:
            found[-1] = origin, found[-1][1], cn
        else:
            found.append((origin, cn, cn))
    return found
