"""Resubmitted edits: the DataFrame rules agree with the ID functions in `model.edit_ids`."""

from __future__ import annotations

import random

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from pyspark.sql import SparkSession

from pfspark.errors import UsageError
from pfspark.model import edit_ids
from pfspark.replication import resubmission
from pfspark.spark.data.conversion import input_schema
from pfspark.spark.data.relation import Relation

IDS = ("mail:@f:ab:1", "mail:@f:ab:2", "mine", "mine~x", "~2")
PREFIXES = ("", "again:", "again:again:")
SUFFIXES = ("", "~2", "~3", "~12")


def random_edits(seed: int) -> tuple[set[str], set[str]]:
    """Return an organization's submitted edit IDs, and a set of rejected IDs that overlaps them."""
    rng = random.Random(seed)
    base_ids = rng.sample(IDS, rng.randint(1, len(IDS)))

    def edits(max_count: int) -> set[str]:
        return {rng.choice(PREFIXES) + rng.choice(base_ids) + rng.choice(SUFFIXES) for _ in range(rng.randint(0, max_count))}

    submitted = edits(8)
    return submitted, edits(4) | set(rng.sample(sorted(submitted), rng.randint(0, len(submitted) // 2)))


@pytest.mark.integration
@pytest.mark.data_loss
@given(seeds=st.lists(st.integers(0, 2**32), min_size=300, max_size=300, unique=True))
@settings(max_examples=10, phases=[Phase.explicit, Phase.reuse, Phase.generate])  # shrinking a seed does not simplify the case
def test_submissions_are_grouped_by_original_id(spark: SparkSession, seeds: list[int]) -> None:
    """Each seed is one organization of the same query."""
    cases = [random_edits(seed) for seed in seeds]
    edits = [{"org": str(nth), "edit_id": edit} for nth, (submitted, _) in enumerate(cases) for edit in submitted]
    refused = [
        {"org": str(nth), "edit_id": edit, "outcome": "refused"} for nth, (_, rejected) in enumerate(cases) for edit in rejected
    ]
    frames = (Relation.of(rows, input_schema(name)).frame(spark) for name, rows in (("edits", edits), ("receipts", refused)))
    edit_rows, receipts = frames
    lost = edit_rows.select("org", "edit_id").limit(0)
    submitted = resubmission.attempts(edit_rows, receipts=receipts, lost=lost)
    actual = {(row["org"], row["original_id"]): tuple(row)[2:] for row in submitted.collect()}
    valid: dict[tuple[str, str], list[bool]] = {}
    for nth, (ids, rejected) in enumerate(cases):
        for edit in ids:
            valid.setdefault((str(nth), edit_ids.original_id(edit)), []).append(edit not in rejected)
    expected = {key: (len(each), any(each)) for key, each in valid.items()}
    assert {outcome[0] for outcome in expected.values()} >= {1, 2, 3, 4} and {outcome[1] for outcome in expected.values()} == {
        True,
        False,
    }
    assert expected == actual
    assert [edit_ids.next_id("edit", times) for times in range(3)] == ["edit", "edit~2", "edit~3"]


@pytest.mark.parametrize(
    ("edit_id", "marker"), [("order~2", "~2"), ("again:order", "again:"), ("again:again:a~2", "again:again:")]
)
def test_reserved_resubmission_markers_are_rejected_in_edit_ids(edit_id: str, marker: str) -> None:
    with pytest.raises(UsageError, match=rf"Invalid edit_id '{edit_id}'\. Use an ID without '{marker}'"):
        edit_ids.check_unreserved(edit_id)
    edit_ids.check_unreserved("order~x:again:1")


@pytest.mark.integration
@pytest.mark.data_loss
def test_changes_without_a_live_copy_are_lost(spark: SparkSession) -> None:
    """Expired changes and deliveries to a store that may get a replica count as copies.

    A `delete now` replica, a delivery to one, and an earlier incarnation do not.
    """
    key = {"org": "o", "folder": "F"}
    states = [
        key | {"store": store, "about": about, "entry": entry, "origin": "P1", "cn_min": low, "cn_max": high}
        for store, about, entry, low, high in (
            ("P1", "P1~2", "applied", 1, 2), ("P1", "P1~2", "empty", 2, 2), ("P1", "P1", "applied", 1, 9),
            ("P2", "P2", "applied", 3, 3), ("P3", "P3", "applied", 4, 4), ("P2", "P1", "applied", 5, 5),
        )
    ]  # fmt: skip
    statuses = (("P1", 2, "active"), ("P2", 1, "delete pending"), ("P3", 1, "delete now"), ("P4", 1, "erased"))
    replicas = [key | {"store": store, "life": incarnation, "standing": status} for store, incarnation, status in statuses]
    in_flight = [
        key | {"recipient": to, "lost": lost, "carries": [{"origin": "P1", "cn_min": cn, "cn_max": cn}]}
        for to, lost, cn in (("P2", None, 6), ("P2", "down", 7), ("P3", None, 8), ("P4", None, 9))
    ]
    numbers = [key | {"origin": "P1", "cn": cn, "edit_id": f"e{cn}"} for cn in range(1, 10)]
    frames = {
        name: Relation.of(rows, input_schema(name)).frame(spark)
        for name, rows in (("changes", numbers), ("state", states), ("replicas", replicas), ("in_flight", in_flight))
    }
    lost = resubmission.lost(
        frames["changes"], state_table=frames["state"], replicas=frames["replicas"], in_flight=frames["in_flight"]
    )
    assert sorted(row["cn"] for row in lost.collect()) == [4, 5, 7, 8]
