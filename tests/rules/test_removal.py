"""Tests of releasing, announcing and erasing removed replicas."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

import pytest

from pfspark.rules import removal
from tests.support.frames import by_org, frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, Row, SparkSession

pytestmark = pytest.mark.data_loss

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
EARLIER = NOW - timedelta(hours=1)
KEY = "org string, store string, folder string"
RANGES = f"{KEY}, origin string, cn_min bigint, cn_max bigint"
STATUS = "array<struct<about:string,entry:string,origin:string,cn_min:bigint,cn_max:bigint>>"
MESSAGES = (
    "org string, message_id string, recipient string, folder string, type string, flags array<string>, sender string, "
    "at timestamp"
)
ACKNOWLEDGES = ["delete_pending", "acknowledge"]
Held = dict[str, tuple[int, int]]
"""The first and last change number of A that each store holds."""


def replicas(spark: SparkSession, orgs: Iterable[str] = ("o",), /, **statuses: str) -> DataFrame:
    rows = [(org, store, "F", 1, status.replace("_", " "), EARLIER) for org in orgs for store, status in statuses.items()]
    return frame_of(spark, rows, f"{KEY}, life bigint, standing string, at timestamp")


def numbers(spark: SparkSession, held: Mapping[str, Held]) -> DataFrame:
    """Build the ranges that stores hold, by organization."""
    rows = [(org, store, "F", "A", *span) for org, stores in held.items() for store, span in stores.items()]
    return frame_of(spark, rows, RANGES)


def keys(spark: SparkSession, orgs: Iterable[str], *stores: str) -> DataFrame:
    return frame_of(spark, [(org, store, "F") for org in orgs for store in stores], KEY)


ONE, UNION = "one_holds_all", "union_holds_all"
LATER = EARLIER + timedelta(microseconds=1)
ANSWERED: dict[str, tuple[str, list[tuple[str, int, int, list[str], datetime]], bool]] = {
    # removal rule; replies as (sender, first, last, flags, time); whether the replica is released
    "one peer holds all": (ONE, [("B", 1, 10, ACKNOWLEDGES, LATER)], True),
    "acknowledged but incomplete": (ONE, [("B", 1, 9, ACKNOWLEDGES, LATER)], False),
    "not acknowledged": (ONE, [("B", 1, 10, ["delete_pending"], LATER)], False),
    "no delete-pending flag": (ONE, [("B", 1, 10, ["acknowledge"], LATER)], False),
    "sent before the removal": (ONE, [("B", 1, 10, ACKNOWLEDGES, EARLIER)], False),
    "no single peer holds all": (ONE, [("B", 1, 5, ACKNOWLEDGES, LATER), ("C", 6, 10, ACKNOWLEDGES, LATER)], False),
    "union holds all": (UNION, [("B", 1, 5, ["delete_pending"], LATER), ("C", 6, 10, ["delete_pending"], LATER)], True),
    "union is incomplete": (UNION, [("B", 1, 5, ["delete_pending"], LATER), ("C", 7, 10, ["delete_pending"], LATER)], False),
}
UNLISTED = {"unlisted": (ONE, [("B", 1, 10, ACKNOWLEDGES, LATER)])}


@pytest.fixture(scope="module")
def released(spark: SparkSession) -> dict[str, bool]:
    """Return whether the delete-pending replica LEAVES, which holds A:1-10, is released in each case."""
    cases = {case: (rule, answers) for case, (rule, answers, _) in ANSWERED.items()} | UNLISTED
    rows = [
        (org, f"m{nth}", "LEAVES", "F", "0x10", flags, sender, at)
        for org, (_, answers) in cases.items()
        for nth, (sender, _, _, flags, at) in enumerate(answers)
    ]
    status_rows = [
        (org, f"m{nth}", [(sender, "reported", "A", first, last)])
        for org, (_, answers) in cases.items()
        for nth, (sender, first, last, *_) in enumerate(answers)
    ]
    clock = frame_of(spark, [(org, rule) for org, (rule, _) in cases.items()], "org string, removal_rule string")
    statuses = replicas(spark, cases, LEAVES="delete_pending", STAYS="active")
    status_parts = frame_of(spark, status_rows, f"org string, message_id string, status {STATUS}")
    acknowledgements = removal.acknowledgements(
        frame_of(spark, rows, MESSAGES), statuses=status_parts, replicas=statuses, clock=clock
    )
    held = numbers(spark, {org: {"LEAVES": (1, 10)} for org in cases})
    transitions = removal.release(
        acknowledgements, applied=held, replicas=statuses, unlisted=keys(spark, UNLISTED, "LEAVES")
    ).collect()
    assert {(row["store"], row["standing"]) for row in transitions} <= {("LEAVES", "delete now")}
    return {case: case in {row["org"] for row in transitions} for case in cases}


@pytest.mark.rule("R139")
@pytest.mark.parametrize("case", ANSWERED)
def test_replica_is_released_when_its_content_is_safe(released: dict[str, bool], case: str) -> None:
    """Depending on the policy, one peer or all replying peers together must hold everything."""
    *_, expected = ANSWERED[case]
    assert released[case] == expected


def test_unlisted_replica_is_not_released(released: dict[str, bool]) -> None:
    assert not released["unlisted"]


ERASE_CASES: dict[str, tuple[Held, bool]] = {  # ranges held by each store, and whether OVER is erased
    "remaining replica holds all": ({"OVER": (1, 5), "STAYS": (1, 9)}, True),
    "last copy of A:1": ({"OVER": (1, 5), "STAYS": (2, 9)}, False),
    "other holder is also erased": ({"OVER": (1, 5), "ALSO_OVER": (1, 5)}, False),
    "holds nothing": ({"STAYS": (1, 9)}, True),
}
OTHER_EMPTY, A1_EMPTY = "", ", A:1 without content"


@pytest.fixture(scope="module")
def erased(spark: SparkSession) -> Mapping[str, list[Row]]:
    """Return the erased replicas of each case, once with A:99 and once with A:1 empty at OVER."""
    orgs = {f"{case}{suffix}": held for case, (held, _) in ERASE_CASES.items() for suffix in (OTHER_EMPTY, A1_EMPTY)}
    empty = {org: {"OVER": (1, 1) if org.endswith(A1_EMPTY) else (99, 99)} for org in orgs}
    return by_org(
        removal.erase(
            replicas(spark, orgs, OVER="delete_now", STAYS="active", ALSO_OVER="delete_now"),
            due=keys(spark, orgs, "OVER", "STAYS"),
            applied=numbers(spark, orgs),
            empty=numbers(spark, empty),
        )
    )


@pytest.mark.parametrize("case", ERASE_CASES)
def test_last_copy_is_not_erased(erased: Mapping[str, list[Row]], case: str) -> None:
    """An empty change needs no other copy."""
    held, expected = ERASE_CASES[case]
    assert [(row["store"], row["standing"]) for row in erased[case + OTHER_EMPTY]] == [("OVER", "erased")] * expected
    assert len(erased[case + A1_EMPTY]) == (expected or held.get("STAYS") == (2, 9))


def test_departing_replica_keeps_its_previous_status_for_the_round(spark: SparkSession) -> None:
    """A replica that is listed again in the same round is not departing."""
    before = replicas(spark, GOES="delete_pending", BACK="delete_pending", STAYS="active")
    transitions = replicas(spark, GOES="delete_now", BACK="delete_now")
    after = replicas(spark, GOES="delete_now", BACK="active", STAYS="active")
    found = removal.departing_replicas(before, transitions, replicas=after).collect()
    assert [(row["store"], row["standing"]) for row in found] == [("GOES", "delete pending")]


def test_gone_replica_shown_as_removed_is_detected(spark: SparkSession) -> None:
    lists = frame_of(
        spark,
        [
            ("o", store, "F", store, listing)
            for store, listing in {"A": "removed", "B": "removed", "C": "gone", "D": "removed"}.items()
        ],
        f"{KEY}, peer string, listing string",
    )
    statuses = replicas(spark, A="erased", B="delete_pending", C="erased", D="delete_now")
    assert {row["store"] for row in removal.removed_again(statuses, lists=lists).collect()} == {"A", "D"}
