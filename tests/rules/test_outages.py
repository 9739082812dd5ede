"""The statuses that a host reads from its peers while another host is unreachable, and the requests that follow them."""

from datetime import UTC, datetime, timedelta

from pfspark.model.constants import Entry, Flag
from pfspark.replication.hosts.pull import statuses_of
from pfspark.replication.state import ReplicationState, times
from pfspark.rules import backfill
from pfspark.spark.data.relation import Relation
from tests.support.frames import frame_of

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)
KEY = "org string, store string, folder string"
RANGES = f"{KEY}, origin string, cn_min bigint, cn_max bigint"


def test_status_has_what_the_peer_can_supply_and_goes_to_the_replicas_that_lack_some(spark):
    entries = [(Entry.APPLIED, "eu", 1, 5), (Entry.EMPTY, "eu", 1, 2), (Entry.APPLIED, "ap", 1, 3), (Entry.SENT, "ap", 1, 2)]
    standings = {"lacking": "active", "equal": "active", "not here": "active", "released": "delete now"}
    keys = {folder: {"org": "o", "store": "ap", "folder": folder} for folder in standings}
    rows = [
        {**key, "about": "ap~2", "entry": entry, "origin": origin, "cn_min": low, "cn_max": high, "relayed": False}
        for key in keys.values()
        for entry, origin, low, high in entries
    ]
    replicas = [{**key, "life": 2, "standing": standings[folder], "at": NOW} for folder, key in keys.items()]
    peer = ReplicationState(spark, {"state": rows, "replicas": replicas})
    highest = {("us", "lacking"): 4, ("us2", "lacking"): 5, ("us", "equal"): 5, ("us", "released"): 4}
    receivers = [{"org": "o", "store": store, "folder": folder} for store, folder in highest]
    held = [
        {**key, "origin": origin, "cn_min": 1, "cn_max": high}
        for key in receivers
        for origin, high in (("eu", highest[key["store"], key["folder"]]), ("ap", 2))
    ]
    statuses = statuses_of(
        peer, receivers=Relation.of(receivers, KEY).node, held=Relation.of(held, RANGES).node, clocks=times({"o": NOW}).node
    )
    [message] = peer.evaluator.collect(statuses).to_pylist()
    assert (message["folder"], message["sender"], message["type"], message["flags"]) == ("lacking", "ap~2", "0x10", ["read"])
    assert [each["store"] for each in message["recipients"]] == ["us"] and message["message_id"].endswith("/lacking/read")
    assert [tuple(each.values()) for each in message["status"]] == [
        ("ap~2", "reported", "ap", 1, 2),
        ("ap~2", "reported", "eu", 3, 5),
    ]


def test_only_a_status_that_was_read_repeats_a_request_before_it_is_due(spark):
    later = NOW + timedelta(minutes=1)
    timings = [(0, later), (1, later), (0, NOW)]
    rows = [("o", "us", folder, attempt, due, NOW) for folder in ("answer", "read", "sent") for attempt, due in timings]
    gaps = frame_of(spark, rows, f"{KEY}, attempt bigint, due timestamp, now timestamp")
    messages = [("o", "ap", "read", "us", [str(Flag.READ)]), ("o", "ap", "sent", "us", [])]
    read = backfill.read_peers(gaps, current=frame_of(spark, messages, f"{KEY}, recipient string, flags array<string>"))
    early = backfill.due_early(gaps, answering=frame_of(spark, [("o", "us", "answer")], KEY), read=read)
    assert sorted((each.folder, each.attempt, each.due > each.now) for each in early.collect()) == [
        ("answer", 0, True),
        ("read", 0, True),
        ("read", 1, True),
    ]


def test_other_sources_keep_only_what_a_peer_that_was_read_cannot_supply(spark):
    reports = [("eu", "reported", 1, 9), ("ap", "reported", 1, 5), ("ap", "empty", 1, 2)]
    rows = [("o", "us", folder, "eu", low, high, peer, entry) for folder in "FG" for peer, entry, low, high in reports]
    ranges = frame_of(spark, rows, f"{RANGES}, peer string, entry string")
    result = backfill.preferring(ranges, peers=frame_of(spark, [("o", "us", "F", "ap")], f"{KEY}, peer string")).collect()
    of_eu = sorted((each.folder, each.cn_min, each.cn_max) for each in result if each.peer == "eu")
    assert of_eu == [("F", 1, 2), ("F", 6, 9), ("G", 1, 9)] and len(result) == len(of_eu) + 4
