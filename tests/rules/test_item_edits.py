"""Tests of the validation, numbering and predecessors of item edits."""

from __future__ import annotations

import random
from collections import Counter
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import AFTER_ALL, BEFORE_ALL, Reason
from pfspark.rules import item_edits
from pfspark.spark.graph import dag
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

AT = datetime(2026, 1, 5, 12, tzinfo=UTC)
KEY = "org string, store string, folder string"
PREDECESSORS = "array<struct<origin:string,cn:bigint>>"
EDITS = (
    f"{KEY}, place bigint, edit_id string, action string, item string, name string, reason string, "
    f"predecessors {PREDECESSORS}, current_name string, "
    "at timestamp"
)


def validated(
    spark: SparkSession, *edits: tuple[str, int, str, str | None, str | None, list[tuple[str, int]] | None]
) -> DataFrame:
    """Build edits in folder F from (store, place, action, item, reason, predecessors)."""
    rows = [
        ("o", store, "F", nth, f"{store} {nth}", action, item, None, reason, predecessors, "known" if predecessors else None, AT)
        for store, nth, action, item, reason, predecessors in edits
    ]
    return frame_of(spark, rows, EDITS)


def numbered(spark: SparkSession, edits: DataFrame) -> DataFrame:
    """Number the edits. A, in its second incarnation, has assigned seven numbers, and B none."""
    return item_edits.number(
        edits.selectExpr("*", "0 AS step_index"),
        blocks=item_edits.numbering_blocks(edits),
        replicas=frame_of(spark, [("o", "A", "F", 2), ("o", "B", "F", 1)], f"{KEY}, life int"),
        last_numbers=frame_of(
            spark, [("o", "A", "F", "A~2", 7), ("o", "B", "F", "B", 0)], f"{KEY}, label string, last_cn bigint"
        ),
    )


@pytest.mark.rule("R31", "R47")
def test_numbers_are_consecutive_and_skip_refused_edits(spark: SparkSession) -> None:
    """Each replica numbers its own edits in order."""
    unknown = Reason.UNKNOWN_ITEM
    edits = validated(
        spark,
        ("A", 3, "post", None, None, None), ("A", 1, "modify", "gone", unknown, None), ("A", 2, "post", None, None, None),
        ("A", 4, "delete", "gone", unknown, None), ("A", 5, "post", None, None, None), ("B", 1, "post", None, None, None),
        ("C", 1, "post", None, Reason.NO_REPLICA_HERE, None),
    )  # fmt: skip
    found = {(row["store"], row["place"]): (row["cn"], row["reason"]) for row in numbered(spark, edits).collect()}
    assert found == {
        ("A", 1): (None, unknown), ("A", 2): (8, None), ("A", 3): (9, None), ("A", 4): (None, unknown), ("A", 5): (10, None),
        ("B", 1): (1, None), ("C", 1): (None, Reason.NO_REPLICA_HERE),
    }  # fmt: skip
    labels = {row["store"]: row["label"] for row in numbered(spark, edits).where("reason is null").collect()}
    assert labels.keys() == {"A", "B"} and labels["A"] != labels["B"]


@pytest.mark.parametrize(("block_rows", "max_blocks"), [(1, 1_000), (256, 5)])
def test_blocks_are_numbered_like_one_sequence(
    spark: SparkSession, monkeypatch: pytest.MonkeyPatch, block_rows: int, max_blocks: int
) -> None:
    """Times and places have ties, nulls and extremes, and some blocks have only refused edits. B has a single edit."""
    monkeypatch.setattr(dag, "BLOCK_ROWS", block_rows)
    monkeypatch.setattr(item_edits, "MAX_BLOCKS", max_blocks)
    rng = random.Random(block_rows)
    times = [AT, AT, AT + timedelta(microseconds=1), AT - timedelta(days=20_000)]
    rows = [
        {
            "org": "o", "store": "A" if nth else "B", "folder": "F", "at": rng.choice(times),
            "place": rng.choice([None, -(2**63), 0, 0, nth, 2**63 - 1]), "edit_id": rng.choice("aZÄ😀") + str(nth),
            "reason": rng.choice([None, None, Reason.UNKNOWN_ITEM]),
        }
        for nth in range(600 + 5 * block_rows)
    ]  # fmt: skip
    last, expected = {"A": 7, "B": 0}, {}
    for row in sorted(rows, key=lambda row: (row["at"], row["place"] is not None, row["place"], row["edit_id"])):
        last[row["store"]] += row["reason"] is None
        expected[row["edit_id"]] = None if row["reason"] else last[row["store"]]
    edits = frame_of(spark, rows, EDITS)
    assert sorted(numbered(spark, edits).select("edit_id", "cn").collect()) == sorted(expected.items())
    blocks = Counter(row["store"] for row in item_edits.numbering_blocks(edits).collect())
    assert blocks == {"A": min(len(rows) - 1, max_blocks)}


@pytest.mark.rule("R32")
def test_predecessors_include_held_versions_and_the_previous_edit(spark: SparkSession) -> None:
    """A post has no predecessors, and a refused edit produces no change."""
    held = [("B", 4), ("C", 2)]
    edits = validated(
        spark,
        ("A", 1, "post", None, None, None), ("A", 2, "modify", "C:1", None, held), ("A", 3, "modify", "C:1", None, held),
        ("A", 4, "modify", "@A 1", None, None), ("A", 5, "modify", "gone", Reason.UNKNOWN_ITEM, None),
    )  # fmt: skip
    accepted = item_edits.accepted(numbered(spark, edits))
    posts, revisions = item_edits.posts(accepted), item_edits.revisions(accepted)
    recorded = item_edits.complete_posts(posts, revisions=revisions), item_edits.complete_revisions(revisions, posts=posts)
    written: dict[int, Any] = {row["place"]: row for frame in recorded for row in frame.collect()}
    own = written[1]["label"]
    predecessors = {nth: [(one["origin"], one["cn"]) for one in row["predecessors"]] for nth, row in written.items()}
    assert predecessors == {1: [], 2: held, 3: sorted([*held, (own, 9)]), 4: [(own, 8)]}
    assert (written[4]["object"], written[2]["object"], written[2]["name"]) == (written[1]["object"], "C:1", "known")


def validate_with_folder_edits(spark: SparkSession) -> DataFrame:
    """Validate item edits, each named by store, folder and place, that are interleaved with folder edits.

    A creates a folder with edit `new`, leaves the list of F at place 20, deletes G at 30, and rejoins F at 40. Automatic edits
    take A off the list of H before all edits, and off that of G after all edits, although their times suggest the opposite.
    """
    places = [("A", "F", 10), ("A", "F", 30), ("A", "F", 50), ("B", "F", 50), ("A", "G", 20), ("A", "G", 40), ("A", "@new", 60),
              ("A", "@refused", 70), ("B", "N", 1), ("B", "D", 1), ("B", "U", 1), ("B", "1-1", 1), ("A", "H", 1)]  # fmt: skip
    edits = [("o", store, folder, AT, place, f"{store} {folder} {place}", None) for store, folder, place in places]
    folder_edits = [
        (1, 0, "new", "create_folder", "A:9", None), (2, 20, "leave", "set_folder", "F", None),
        (3, 30, "delete", "delete_folder", "G", None), (4, 40, "rejoin", "set_folder", "F", None),
        (5, 45, "refused", "create_folder", None, Reason.BAD_VALUE),
        (BEFORE_ALL + 1, 99, "first", "set_folder", "H", None), (AFTER_ALL + 1, 0, "last", "set_folder", "G", None),
    ]  # fmt: skip
    membership = [("F", 2, False), ("F", 4, True), ("H", BEFORE_ALL + 1, False), ("G", AFTER_ALL + 1, False)]
    as_of = item_edits.folder_effects(
        placed := frame_of(spark, edits, f"{KEY}, at timestamp, place bigint, edit_id string, reason string"),
        folder_edits=frame_of(
            spark,
            [("o", "A", AT, *row) for row in folder_edits],
            "org string, store string, at timestamp, position int, place bigint, edit_id string, action string, object string, "
            "reason string",
        ),
        membership=frame_of(spark, [("o", "A", *row) for row in membership], f"{KEY}, position int, is_listed boolean"),
        deleted=frame_of(spark, [("o", "A", "G", 3)], f"{KEY}, deleted_position int"),
    )
    statuses = [
        ("A", "F", "active"),
        ("A", "G", "active"),
        ("B", "F", "delete pending"),
        ("A", "A:9", "active"),
        ("A", "H", "active"),
    ]
    folders = [*((store, folder, False) for store, folder, _ in statuses), ("B", "N", False), ("B", "D", True)]
    return item_edits.validate_folder(
        placed,
        effects=as_of,
        replicas=frame_of(spark, [("o", *row) for row in statuses], f"{KEY}, standing string"),
        folders=frame_of(spark, [("o", *row) for row in folders], f"{KEY}, dead boolean"),
    )


@pytest.mark.rule("R22")
def test_item_edit_is_validated_at_its_position(spark: SparkSession) -> None:
    """Only the folder edits that precede an item edit affect it. A new folder is referenced by its edit."""
    validated = validate_with_folder_edits(spark).collect()
    no_replica = Reason.NO_REPLICA_HERE
    assert {row["edit_id"]: (row["folder"], row["reason"]) for row in validated} == {
        "A F 10": ("F", None), "A F 30": ("F", no_replica), "A F 50": ("F", None), "B F 50": ("F", no_replica),
        "A G 20": ("G", None), "A G 40": ("G", Reason.FOLDER_DELETED),
        "A @new 60": ("A:9", None), "A @refused 70": ("@refused", Reason.UNKNOWN_FOLDER),
        "B N 1": ("N", no_replica), "B D 1": ("D", Reason.FOLDER_DELETED), "B U 1": ("U", Reason.UNKNOWN_FOLDER),
        "B 1-1 1": ("1-1", Reason.UNKNOWN_FOLDER), "A H 1": ("H", no_replica),
    }  # fmt: skip
