"""The rules of a pull that the tests with real lakes reach only in rare orders of events."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from pfspark.rules import transfer
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.storage.rounds.cursors import to_micros

BEGAN = datetime(2026, 1, 5, 12, tzinfo=UTC)
KEY = {"org": "o", "folder": "A:1"}


def frame(spark, schema, *rows):
    return Relation.of(rows, schema if " " in schema else schema_of(schema)).frame(spark)


def message(name, *stores, **columns):
    recipients = [{"store": store} for store in stores]
    return {**KEY, "message_id": name, "store": "A", "sender": "A", "recipients": recipients, "flags": [], **columns}


@pytest.mark.parametrize("peer_year", [2020, 2030])
def test_reply_is_fresh_if_the_peer_had_read_the_request_whatever_its_clock_shows(spark, peer_year):
    sent = {"type": "0x10", "flags": ["delete_pending", "acknowledge"], "at": BEGAN.replace(year=peer_year)}
    replies = frame(spark, "messages", message("stale", "B", round=4, **sent), message("fresh", "B", round=5, **sent))
    echoes = {4: to_micros(BEGAN) - 1, 5: to_micros(BEGAN)}
    ledger = frame(spark, "rounds", *({"round": number, "cursors": [("echo", echo)]} for number, echo in echoes.items()))
    replicas = frame(spark, "replicas", {**KEY, "store": "B", "standing": "delete pending", "at": BEGAN})
    stale = transfer.stale_replies(replies, ledger=ledger, echo_key="echo", replicas=replicas)
    clocks = frame(spark, "org string, now timestamp", {"org": "o", "now": BEGAN.replace(hour=13)})
    rows = transfer.mark_arrived(replies, stale=stale, clocks=clocks).toArrow().to_pylist()
    assert {row["message_id"]: row["flags"] for row in rows} == {"stale": [], "fresh": ["delete_pending", "acknowledge"]}
    assert {(row["at"], row["recipients"][0]["due"]) for row in rows} == {(BEGAN.replace(hour=13),) * 2}


@pytest.mark.rule("R74")
def test_content_is_refused_only_for_the_recipients_without_a_replica(spark):
    messages = frame(spark, "messages", message("content", "B", "C", type="0x4"), message("status", "C", type="0x10"))
    unplaced = frame(spark, "org string, folder string, store string", {**KEY, "store": "C"})
    rows = transfer.refuse_without_replica(messages, without_replica=unplaced).collect()
    lost = {(row["message_id"], to["store"]): to["lost"] for row in rows for to in row["recipients"]}
    assert lost == {("content", "B"): None, ("content", "C"): "no_replica_here", ("status", "C"): None}


def test_refused_numbers_leave_only_the_messages_of_the_recipient_that_lacks_them(spark):
    carries = [{"origin": "A", "cn_min": 1, "cn_max": 9}]
    messages = frame(spark, "messages", *(message(f"to {to}", to, type="0x80000004", carries=carries, status=[]) for to in "BC"))
    schema = "org string, folder string, store string, origin string, cn_min bigint, cn_max bigint, reason string"
    ranges = ({**KEY, "store": "B", "origin": "A", "cn_min": cn, "cn_max": cn, "reason": "damaged_body"} for cn in (3, 4))
    rows = transfer.split_refused(messages, refused=frame(spark, schema, *ranges)).collect()
    assert {row["message_id"]: ([each[1:] for each in row["carries"]], row["recipients"][0]["lost"]) for row in rows} == {
        "to B": ([(1, 2), (5, 9)], None),
        "to B/damaged_body": ([(3, 4)], "damaged_body"),
        "to C": ([(1, 9)], None),
    }
