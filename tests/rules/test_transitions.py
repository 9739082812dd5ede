"""Updates to the replication state."""

from datetime import UTC, datetime, timedelta

import pytest

from pfspark.replication.state import SCHEMAS
from pfspark.rules import intake, transitions
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from tests.support.frames import values

NOW = datetime(2026, 1, 5, tzinfo=UTC)
LATER = NOW + timedelta(microseconds=1)


def table(name, *rows):
    return Relation.of([{"org": "o", "store": "A", **row} for row in rows], SCHEMAS.get(name) or schema_of(name)).node


def test_difference_has_only_changed_keys_and_applying_it_gives_the_new_rows(spark):
    key, same = ("org", "edit_id"), {"edit_id": "same", "properties": {"name": "x"}}
    before = table("edits", same, {"edit_id": "gone"}, {"edit_id": "twice"}, {"edit_id": "later", "at": NOW})
    after = table("edits", same, {"edit_id": "new"}, *[{"edit_id": "twice"}] * 2, {"edit_id": "later", "at": LATER})
    update = transitions.difference(before, after, key=key)
    expected = [("gone", True), ("later", False), ("new", False), ("twice", False), ("twice", False)]
    assert values(spark, update, "edit_id", "deleted") == expected
    columns = SCHEMAS["edits"].names
    assert values(spark, transitions.apply_update(before, update, key=key), *columns) == values(spark, after, *columns)


def test_adjacent_ranges_merge_and_an_erased_replica_loses_its_state(spark):
    def reported(folder, cn, about="B", relayed=False):
        return {
            "folder": folder,
            "entry": "reported",
            "about": about,
            "origin": "B",
            "relayed": relayed,
            "cn_min": cn,
            "cn_max": cn,
        }

    before = table("state", reported("kept", 1), reported("kept", 3, about="C"), reported("erased", 1), reported("idle", 1))
    learned = table("state", reported("kept", 2), reported("kept", 3, relayed=True), reported("erased", 2))
    update = transitions.state_update(learned, table("replicas", {"folder": "erased", "standing": "erased"}), before=before)
    assert values(spark, update, "folder", "about", "cn_min", "cn_max", "deleted") == [
        ("erased", None, None, None, True), ("kept", "B", 1, 2, False), ("kept", "B", 3, 3, False), ("kept", "C", 3, 3, False),
    ]  # fmt: skip


def test_messages_add_deliveries_and_receipts_remove_them(spark):
    messages = table("messages", {"message_id": "new", "recipients": [{"store": store, "due": NOW} for store in "BC"]})
    update = transitions.in_flight_update(messages, table("receipts", {"message_id": "old"}, {"edit_id": "edit"}))
    expected = [("new", "B", False), ("new", "C", False), ("old", "A", True)]
    assert values(spark, update, "message_id", "recipient", "deleted") == expected


@pytest.mark.data_loss
def test_edits_are_deferred_unless_they_are_due_or_duplicates(spark):
    cases = {"due": {}, "no time": {"at": None}, "store down": {"store": "B"}, "not running": {"org": "p"}}
    cases |= {name: {"at": LATER} for name in ("later", "ingested now", "ingested before")}
    edits = table("edits", *({"edit_id": name, "at": NOW, **row} for name, row in cases.items()))
    conditions = table("conditions", {"store": "B", "down": True})
    deferred = transitions.deferred_edits(
        intake.postponed(edits, conditions=conditions, clock=table("clock", {"now": NOW})),
        edits=edits,
        receipts=table("receipts", {"edit_id": "ingested now"}),
        ingested=table("ingested_edit_ids", {"edit_id": "ingested before"}),
    )
    assert values(spark, deferred, "edit_id") == [("later",), ("not running",), ("store down",)]
