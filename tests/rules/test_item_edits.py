"""Tests of the validation, numbering and predecessors of item edits."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import Reason
from pfspark.rules import item_edits
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

AT = datetime(2026, 1, 5, 12, tzinfo=UTC)
KEY = "org string, store string, folder string"
PREDECESSORS = "array<struct<origin:string,cn:bigint>>"
EDITS = (
    f"{KEY}, position int, edit_id string, action string, item string, name string, reason string, "
    f"predecessors {PREDECESSORS}, current_name string, "
    "at timestamp"
)


def validated(
    spark: SparkSession, *edits: tuple[str, int, str, str | None, str | None, list[tuple[str, int]] | None]
) -> DataFrame:
    """Build edits in folder F from (store, position, action, item, reason, predecessors)."""
    rows = [
        ("o", store, "F", nth, f"{store} {nth}", action, item, None, reason, predecessors, "known" if predecessors else None, AT)
        for store, nth, action, item, reason, predecessors in edits
    ]
    return frame_of(spark, rows, EDITS)


def numbered(spark: SparkSession, edits: DataFrame) -> DataFrame:
    """Number the edits. A, in its second incarnation, has assigned seven numbers, and B none."""
    return item_edits.number(
        edits,
        replicas=frame_of(spark, [("o", "A", "F", 2), ("o", "B", "F", 1)], f"{KEY}, life int"),
        last_numbers=frame_of(
            spark, [("o", "A", "F", "A~2", 7), ("o", "B", "F", "B", 0)], f"{KEY}, label string, last_cn bigint"
        ),
    )


@pytest.mark.rule("R31", "R47")
def test_numbers_are_consecutive_and_skip_refused_edits(spark: SparkSession) -> None:
    """Each replica numbers its own edits in position order."""
    unknown = Reason.UNKNOWN_ITEM
    edits = validated(
        spark,
        ("A", 3, "post", None, None, None), ("A", 1, "modify", "gone", unknown, None), ("A", 2, "post", None, None, None),
        ("A", 4, "delete", "gone", unknown, None), ("A", 5, "post", None, None, None), ("B", 1, "post", None, None, None),
        ("C", 1, "post", None, Reason.NO_REPLICA_HERE, None),
    )  # fmt: skip
    found = {(row["store"], row["position"]): (row["cn"], row["reason"]) for row in numbered(spark, edits).collect()}
    assert found == {
        ("A", 1): (None, unknown), ("A", 2): (8, None), ("A", 3): (9, None), ("A", 4): (None, unknown), ("A", 5): (10, None),
        ("B", 1): (1, None), ("C", 1): (None, Reason.NO_REPLICA_HERE),
    }  # fmt: skip
    labels = {row["store"]: row["label"] for row in numbered(spark, edits).where("reason is null").collect()}
    assert labels.keys() == {"A", "B"} and labels["A"] != labels["B"]


@pytest.mark.rule("R32")
def test_predecessors_include_held_versions_and_the_previous_edit(spark: SparkSession) -> None:
    """A post has no predecessors, and a refused edit produces no change (F12)."""
    held = [("B", 4), ("C", 2)]
    edits = validated(
        spark,
        ("A", 1, "post", None, None, None), ("A", 2, "modify", "C:1", None, held), ("A", 3, "modify", "C:1", None, held),
        ("A", 4, "modify", "@A 1", None, None), ("A", 5, "modify", "gone", Reason.UNKNOWN_ITEM, None),
    )  # fmt: skip
    accepted = item_edits.accepted(numbered(spark, edits))
    posts, revisions = item_edits.posts(accepted), item_edits.revisions(accepted)
    recorded = item_edits.complete_posts(posts, revisions=revisions), item_edits.complete_revisions(revisions, posts=posts)
    written: dict[int, Any] = {row["position"]: row for frame in recorded for row in frame.collect()}
    own = written[1]["label"]
    predecessors = {nth: [(one["origin"], one["cn"]) for one in row["predecessors"]] for nth, row in written.items()}
    assert predecessors == {1: [], 2: held, 3: sorted([*held, (own, 9)]), 4: [(own, 8)]}
    assert (written[4]["object"], written[2]["object"], written[2]["name"]) == (written[1]["object"], "C:1", "known")


def validate_with_folder_edits(spark: SparkSession) -> DataFrame:
    """Validate item edits, each named by store, folder and position, that are interleaved with folder edits.

    A creates a folder with edit `new`, leaves the list of F at position 2, deletes G at 3, and rejoins F at 4.
    """
    positions = [("A", "F", 1), ("A", "F", 3), ("A", "F", 5), ("B", "F", 5), ("A", "G", 2), ("A", "G", 4), ("A", "@new", 6),
             ("A", "@refused", 7), ("B", "N", 1), ("B", "D", 1), ("B", "U", 1), ("B", "1-1", 1)]  # fmt: skip
    edits = [("o", store, folder, nth, f"{store} {folder} {nth}", None) for store, folder, nth in positions]
    created = [("o", "new", "create_folder", "A:9", None), ("o", "refused", "create_folder", None, Reason.BAD_VALUE)]
    as_of = item_edits.folder_effects(
        placed := frame_of(spark, edits, f"{KEY}, position int, edit_id string, reason string"),
        folder_edits=frame_of(spark, created, "org string, edit_id string, action string, object string, reason string"),
        membership=frame_of(
            spark, [("o", "A", "F", 2, False), ("o", "A", "F", 4, True)], f"{KEY}, position int, is_listed boolean"
        ),
        deleted=frame_of(spark, [("o", "A", "G", 3)], f"{KEY}, deleted_position int"),
    )
    statuses = [("A", "F", "active"), ("A", "G", "active"), ("B", "F", "delete pending"), ("A", "A:9", "active")]
    folders = [*((store, folder, False) for store, folder, _ in statuses), ("B", "N", False), ("B", "D", True)]
    return item_edits.validate_folder(
        placed,
        effects=as_of,
        replicas=frame_of(spark, [("o", *row) for row in statuses], f"{KEY}, standing string"),
        folders=frame_of(spark, [("o", *row) for row in folders], f"{KEY}, dead boolean"),
    )


@pytest.mark.rule("R22")
def test_item_edit_is_validated_at_its_position(spark: SparkSession) -> None:
    """Only the folder edits that precede an item edit affect it (D2). A new folder is referenced by its edit."""
    validated = validate_with_folder_edits(spark).collect()
    no_replica = Reason.NO_REPLICA_HERE
    assert {row["edit_id"]: (row["folder"], row["reason"]) for row in validated} == {
        "A F 1": ("F", None), "A F 3": ("F", no_replica), "A F 5": ("F", None), "B F 5": ("F", no_replica),
        "A G 2": ("G", None), "A G 4": ("G", Reason.FOLDER_DELETED),
        "A @new 6": ("A:9", None), "A @refused 7": ("@refused", Reason.UNKNOWN_FOLDER),
        "B N 1": ("N", no_replica), "B D 1": ("D", Reason.FOLDER_DELETED), "B U 1": ("U", Reason.UNKNOWN_FOLDER),
        "B 1-1 1": ("1-1", Reason.UNKNOWN_FOLDER),
    }  # fmt: skip
