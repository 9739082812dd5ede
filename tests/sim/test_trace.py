"""Tests that the hops of a trace match the tables exactly, with none missing and none extra."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import pytest

from pfspark import cntext
from pfspark.config.resources import conf_folder
from pfspark.model.constants import Hop
from pfspark.query.explain import trace
from pfspark.sim.scenario import Scenario, read
from pfspark.spark.data.conversion import arrow, local_frame, rows_of, schema_of, struct

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

pytestmark = pytest.mark.exhaustive

Row = Mapping[str, Any]
RowsByTable = Mapping[str, Mapping[str, list[Row]]]
SEND_HOPS = (Hop.SENT, Hop.ANSWERED, Hop.ASKED)
DELIVERY_HOPS = (Hop.ARRIVED, Hop.REFUSED, Hop.LOST)


def delivery_hop(receipt: Row) -> Hop:
    """Return the hop for a receipt. A refused message without changes has the outcome "nothing new", with a reason."""
    if receipt["outcome"] == "lost":
        return Hop.LOST
    return Hop.REFUSED if receipt["reason"] else Hop.ARRIVED


def shared_run_scenarios(config: pytest.Config) -> list[Scenario]:
    """Return scenarios that cover lost messages, backfill, refusals, expiry and restores."""
    names = (
        "cut_off_and_catch_up", "expired_items", "lossy_line", "replica_added", "restored_store", "why_another_is_shown",
        "why_it_does_not_come",
    )  # fmt: skip
    return read([conf_folder() / "scenarios" / f"{name}.toml" for name in names], conf_folder())


def numbers(*rows: Row) -> Iterator[tuple[str, int]]:
    """Expand ranges into (origin, cn) pairs."""
    for row in rows:
        yield from ((row["origin"], cn) for cn in range(row["cn_min"], row["cn_max"] + 1))


def frames(spark: SparkSession, tables: Mapping[str, Iterable[Row]]) -> dict[str, DataFrame]:
    return {name: local_frame(spark, rows_of(name, tables.get(name, ())), schema_of(name)) for name in trace.SOURCE_TABLES}


def ranges_frame(spark: SparkSession, rows: Iterable[Row]) -> DataFrame:
    schema = struct("org string, folder string, origin string, cn_min bigint, cn_max bigint")
    return local_frame(spark, arrow(schema, rows), schema)


@pytest.fixture(scope="module")
def table_rows(pytestconfig: pytest.Config, scenario_rows: RowsByTable) -> dict[str, list[Row]]:
    """The rows that this module's scenarios wrote, by table."""
    orgs = [scenario.name for scenario in shared_run_scenarios(pytestconfig)]
    return {name: [row for org in orgs for row in scenario_rows[name][org]] for name in trace.SOURCE_TABLES if name != "rounds"}


def all_ranges(rows: Mapping[str, list[Row]]) -> list[Row]:
    """Return all change numbers that were issued or present at the start."""
    issued = [{**row, "cn_min": row["cn"], "cn_max": row["cn"]} for row in rows["changes"]]
    ranges = {(row["org"], row["folder"], row["origin"]) for row in issued}
    held = [row for row in rows["state"] if (row["org"], row["folder"], row["origin"]) not in ranges]  # present at the start
    return [*issued, *held]


@pytest.fixture(scope="module")
def hops(spark: SparkSession, table_rows: dict[str, list[Row]]) -> list[Row]:
    """The trace of all change numbers."""
    found: list[Row] = trace.hops(ranges_frame(spark, all_ranges(table_rows)), frames(spark, table_rows)).toArrow().to_pylist()
    return found


def numbered_hops(hops: Iterable[Row], *kinds: Hop) -> Iterator[tuple[Row, tuple[str, int]]]:
    return ((row, number) for row in hops if row["what"] in kinds for number in numbers(row))


def test_each_change_has_one_numbered_hop(hops: list[Row], table_rows: dict[str, list[Row]]) -> None:
    found = [(row["org"], row["folder"], *number, row["at"]) for row, number in numbered_hops(hops, Hop.NUMBERED)]
    assert sorted(found) == sorted(
        (row["org"], row["folder"], row["origin"], row["cn"], row["at"]) for row in table_rows["changes"]
    )


def test_message_hops_match_recipients_and_receipts(hops: list[Row], table_rows: dict[str, list[Row]]) -> None:
    known = {(row["org"], row["folder"], number) for row in all_ranges(table_rows) for number in numbers(row)}
    numbers_by_message = {}
    for row in table_rows["messages"]:
        mentioned = numbers(*row["carries"], *row["asks"])
        numbers_by_message[row["org"], row["message_id"]] = [
            each for each in mentioned if (row["org"], row["folder"], each) in known
        ]
    sent = numbered_hops(hops, *SEND_HOPS)
    assert sorted((row["org"], row["message_id"], row["store"], row["peer"], *each) for row, each in sent) == sorted(
        (row["org"], row["message_id"], row["store"], to["store"], *each)
        for row in table_rows["messages"] if "copy" not in row["flags"]  # copies are created by the transport
        for to in row["recipients"] for each in numbers_by_message[row["org"], row["message_id"]]
    )  # fmt: skip
    delivered = numbered_hops(hops, *DELIVERY_HOPS)
    columns = ("org", "message_id", "store", "what", "at", "reason")
    assert sorted((*(str(row[name]) for name in columns), *each) for row, each in delivered) == sorted(
        (row["org"], row["message_id"], row["store"], delivery_hop(row), str(row["at"]), str(row["reason"]), *each)
        for row in table_rows["receipts"] if row["message_id"] for each in numbers_by_message[row["org"], row["message_id"]]
    )  # fmt: skip
    assert {row["what"] for row in hops} >= {*SEND_HOPS, *DELIVERY_HOPS}


def test_backfill_and_state_hops_match_tables(hops: list[Row], table_rows: dict[str, list[Row]]) -> None:
    for step, kind, of in (("heard", Hop.HEARD, None), ("asked", Hop.ASKED, "of")):
        found = numbered_hops(hops, kind)
        steps = [row for row in table_rows["backfill"] if row["step"] == step]
        assert sorted(
            (row["org"], row["store"], str(row["at"]), row["attempt"] or 0, str(of and row["peer"]), *each) for row, each in found
        ) == sorted(
            (row["org"], row["store"], str(row["at"]), row["attempt"], str(of and row[of]), *each)
            for row in steps for each in numbers(row)
        ), step  # fmt: skip
    assert all(row["peer"] for row in hops if row["what"] == Hop.HEARD)
    own = [row for row in table_rows["state"] if cntext.split_label(row["about"])[0] == row["store"]]
    recorded = {
        entry: Counter(
            (row["org"], row["store"], row["folder"], row["at"], *each)
            for row in own if row["entry"] == entry for each in numbers(row)
            if entry == "empty" or row["about"] != row["origin"]
        )
        for entry in ("applied", "empty")
    }  # fmt: skip
    for kind, expected in ((Hop.SETTLED, recorded["empty"]), (Hop.APPLIED, recorded["applied"] - recorded["empty"])):
        assert (
            Counter((row["org"], row["store"], row["folder"], row["at"], *each) for row, each in numbered_hops(hops, kind))
            == expected
        )


def test_version_is_superseded_when_successor_is_first_applied(hops: list[Row], table_rows: dict[str, list[Row]]) -> None:
    held: dict[tuple[str, str, tuple[str, int]], dict[str, Any]] = defaultdict(dict)
    for row in table_rows["state"]:
        if row["entry"] == "applied" and cntext.split_label(row["about"])[0] == row["store"]:
            for each in numbers(row):
                applied_at = held[row["org"], row["folder"], each]
                applied_at[row["store"]] = min(row["at"], applied_at.get(row["store"], row["at"]))
    first: dict[tuple[Any, ...], Any] = {}
    for one in table_rows["changes"]:
        for later in table_rows["changes"]:
            if [one[name] for name in ("org", "folder", "object")] == [
                later[name] for name in ("org", "folder", "object")
            ] and any(before["origin"] == one["origin"] and one["cn"] <= before["cn"] for before in later["predecessors"]):
                for store, at in held[one["org"], one["folder"], (later["origin"], later["cn"])].items():
                    key = one["org"], one["folder"], one["origin"], one["cn"], store
                    first[key] = min(at, first.get(key, at))
    found = [((row["org"], row["folder"], *each, row["store"]), row["at"]) for row, each in numbered_hops(hops, Hop.SUPERSEDED)]
    assert sorted(found) == sorted(first.items()) and found


def test_restore_forgets_changes_applied_since_backup(spark: SparkSession) -> None:
    number = {"org": "main", "folder": "PFS1:1", "origin": "PFS1"}
    own = {**number, "store": "PFS2", "entry": "applied", "about": "PFS2", "relayed": False}
    at = {hour + 1: datetime(2026, 1, 5, hour, tzinfo=UTC) for hour in range(4)}
    state = [{**own, "cn_min": cn, "cn_max": cn, "round": cn, "at": at[cn]} for cn in (1, 2, 4)]
    rewritten = {**own, "cn_min": 1, "cn_max": 1, "round": 3, "at": at[3]}
    restored = {
        "round": 3,
        "kind": "restored",
        "turns": [{"org": "main", "now": at[3]}],
        "restored": [{"org": "main", "store": "PFS2", "to": 1}],
    }
    tables = frames(spark, {"state": [*state, rewritten], "rounds": [restored]})
    found = trace.hops(ranges_frame(spark, [{**number, "cn_min": 1, "cn_max": 9}]), tables).toArrow().to_pylist()
    assert sorted((row["at"], row["what"], row["cn_min"], row["cn_max"]) for row in found) == [
        (at[1], "applied", 1, 1), (at[2], "applied", 2, 2), (at[3], "forgotten", 2, 2), (at[4], "applied", 4, 4),
    ]  # fmt: skip
    assert [row["round"] for row in found if row["what"] == "forgotten"] == [3]
