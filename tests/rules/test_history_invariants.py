"""Tests that each history invariant reports the invalid rows and no others."""

from __future__ import annotations

from typing import Any

import pytest
from pyspark.sql import DataFrame, SparkSession

from pfspark.rules import history_invariants
from pfspark.spark.data.conversion import input_schema, local_frame, rows_of, schema_of
from pfspark.spark.data.relation import Relation

ORG = "main"


def table(spark: SparkSession, name: str, *rows: dict[str, Any]) -> DataFrame:
    return Relation.of(({"org": ORG, **row} for row in rows), input_schema(name)).frame(spark)


def message(name: str, type: str, folder: str, *recipients: str, numbers: tuple[int, int] = (1, 3)) -> dict[str, Any]:
    return {
        "message_id": name, "type": type, "folder": folder, "recipients": [{"store": each} for each in recipients],
        "carries": [{"origin": "A", "cn_min": numbers[0], "cn_max": numbers[1]}],
    }  # fmt: skip


def receipt(name: str | None, store: str, **more: Any) -> dict[str, Any]:
    return {"message_id": name, "store": store, **more}


def test_accepted_ranges_must_be_applied(spark: SparkSession) -> None:
    """B lacks one number of its two messages; C holds everything."""
    received = {"m1": ("B", (1, 3)), "m2": ("B", (4, 6)), "m3": ("C", (1, 6))}
    deliveries = ({**message(name, "0x4", "A:1", numbers=range), "recipient": to} for name, (to, range) in received.items())
    held = [("B", 1, 2), ("B", 4, 6), ("C", 1, 9)]
    state = ({"store": store, "folder": "A:1", "origin": "A", "cn_min": low, "cn_max": high} for store, low, high in held)
    lost = history_invariants.accepted_not_applied(
        table(spark, "in_flight", *deliveries), held=table(spark, "state", *state)
    ).collect()
    assert [tuple(row) for row in lost] == [(ORG, "B", "A:1", "A", 3, 3)]


def test_message_type_must_match_the_folder(spark: SparkSession) -> None:
    sent = [message(f"{type} of {folder}", type, folder) for type in ("0x2", "0x4", "0x8", "0x10") for folder in ("1-1", "A:1")]
    sent += [message(f"{type} of 1-1", type, "1-1") for type in ("0x80000002", "0x80000004")]
    mixed = history_invariants.wrong_message_type(table(spark, "messages", *sent)).collect()
    assert {row["message_id"] for row in mixed} == {"0x2 of A:1", "0x4 of 1-1", "0x80000004 of 1-1"}


@pytest.mark.data_loss
def test_each_delivery_is_sent_and_received_at_most_once(spark: SparkSession) -> None:
    """A message in flight has no receipt, and an edit's receipt has no message. Message IDs must be unique."""
    sent = table(
        spark, "messages", message("m1", "0x4", "A:1", "B", "C"), message("m2", "0x4", "A:1", "B"),
        message("m4", "0x4", "A:1", "B"), message("m4", "0x4", "A:1", "B", "C"),
    )  # fmt: skip
    receipts = table(
        spark, "receipts", receipt("m1", "B"), receipt("m1", "B"), receipt("m1", "C"), receipt("m2", "C"), receipt("m3", "B"),
        receipt(None, "A", edit_id="e"),
    )  # fmt: skip
    unmatched = history_invariants.unmatched_receipts(sent, receipts=receipts).collect()
    assert {(row["message_id"], row["store"], row["sent"], row["received"]) for row in unmatched} == {
        ("m1", "B", 1, 2), ("m2", "C", 0, 1), ("m3", "B", 0, 1), ("m4", "B", 2, 0),
    }  # fmt: skip


def test_row_counts_must_match_the_ledger(spark: SparkSession) -> None:
    """One round lacks a row and two have an extra one. `state` is exempt because it can be compacted."""
    rounds = table_of_rounds(spark, {1: {}, 2: {"changes": 2, "state": 9}, 3: {"changes": 1, "replicas": 1}})
    changes = table(spark, "changes", *({"round": number} for number in (1, 2, 3, 3)))
    replicas = table(spark, "replicas", {"round": 3})
    wrong = history_invariants.count_mismatches(rounds, changes=changes, replicas=replicas).collect()
    assert {tuple(row) for row in wrong} == {(1, "changes", 1, 0), (2, "changes", 1, 2), (3, "changes", 2, 1)}


def table_of_rounds(spark: SparkSession, counts: dict[int, dict[str, int]]) -> DataFrame:
    rows = [{"round": number, "counts": list(by_table.items())} for number, by_table in counts.items()]
    return local_frame(spark, rows_of("rounds", rows), schema_of("rounds"))


def test_change_must_match_its_edit(spark: SparkSession) -> None:
    """Any edit with the same ID may match. For a folder change, only the ID and action are compared."""
    edits = [
        {"edit_id": "a", "action": "post", "name": "one", "size": 3, "hash": "x"},
        {"edit_id": "a", "action": "post", "name": "two", "size": 4, "hash": "y"},
        {"edit_id": "b", "action": "delete", "size": None},
        {"edit_id": "f", "action": "create_folder", "size": 0},
    ]
    first = {"folder": "A:1", "origin": "A", "edit_id": "a", "action": "post", "name": "two", "size": 4, "hash": "y"}
    changes = [
        {**first, "cn": 1}, {**first, "cn": 2, "name": "one"}, {**first, "cn": 3, "hash": "x"}, {**first, "cn": 4, "size": 3},
        {**first, "cn": 5, "edit_id": "c"}, {**first, "cn": 6, "edit_id": None}, {**first, "cn": 7, "action": "modify"},
        {**first, "cn": 8, "edit_id": "b", "action": "delete", "name": "known before", "size": 0, "hash": None},
        {"folder": "1-1", "origin": "A", "cn": 9, "edit_id": "f", "action": "create_folder", "size": 99},
        {"folder": "1-1", "origin": "A", "cn": 10, "edit_id": "g", "action": "create_folder", "size": 99},
    ]  # fmt: skip
    found = history_invariants.edit_mismatches(table(spark, "changes", *changes), edits=table(spark, "edits", *edits)).collect()
    assert {row["cn"] for row in found} == {2, 3, 4, 5, 7, 10}


def test_pulled_changes_were_not_ingested_here(spark: SparkSession) -> None:
    own = {"folder": "A:1", "origin": "A~2", "cn": 1, "edit_id": "own", "round": 9}
    others = [
        {**own, "origin": "A", "cn": 2, "edit_id": "before the rollback", "round": 3},
        {**own, "origin": "A", "cn": 3, "edit_id": "twice", "round": 8},
        {**own, "origin": "B", "cn": 4, "edit_id": "twice", "round": 4},
    ]
    applied = {"store": "A", "outcome": "applied"}
    receipts = [{**applied, "edit_id": "before the rollback", "round": 3}, {**applied, "edit_id": "twice", "round": 4}]
    ingested = history_invariants.ingested_locally(
        table(spark, "changes", own, *others), own=table(spark, "changes", own), receipts=table(spark, "receipts", *receipts)
    )
    assert sorted(row["cn"] for row in ingested.collect()) == [1, 2]


def test_change_size_must_match_its_body(spark: SparkSession) -> None:
    bodies = local_frame(spark, rows_of("content", [{"hash": "x", "size": 3}, {"hash": "x", "size": 3}]), schema_of("content"))
    changes = ({"folder": "A:1", "origin": "A", "cn": cn, "size": size, "hash": "x"} for cn, size in ((1, 3), (2, 4)))
    assert [
        row["cn"] for row in history_invariants.size_mismatches(table(spark, "changes", *changes), content=bodies).collect()
    ] == [2]
