"""Lake queries: as DataFrames, with filters, and in pages."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import DataFrame, SparkSession

from pfspark import cnset, cntext
from pfspark.config.resources import conf_folder
from pfspark.errors import UsageError
from pfspark.lake import Lake
from pfspark.lake.configuration.directory import set_suspended
from pfspark.lake.diagnostics import diff_records, event_logs, trace_records, why_records
from pfspark.lake.reading.snapshots import open_reader
from pfspark.lake.record_queries import referral_records
from pfspark.model.output_schemas import RECORD_SCHEMAS
from pfspark.query import json_records, paging
from pfspark.query.explain import lake_queries
from pfspark.query.explain.reasons import counted
from pfspark.query.explain.source_candidates import deciding_key
from pfspark.sim.lake_writer import open_lake_writer
from pfspark.sim.player import play
from pfspark.sim.scenario import read
from pfspark.spark.data import limits
from tests.support.lakes import in_scope
from tests.support.output_validation import assert_declared


@pytest.fixture(scope="module")
def lake(gap_lake: Lake) -> Lake:
    return gap_lake


KINDS = {
    "state": "state", "replicas": "replica", "folders": "folder", "stores": "store", "gaps": "gap", "referrals": "referral",
    "events": "event",
}  # fmt: skip


def rows(frame: DataFrame) -> list[dict[str, Any]]:
    return list(frame.toArrow().to_pylist())


def as_record(kind: str, row: dict[str, Any]) -> dict[str, Any]:
    """Convert a row to its JSON record, with times as strings and maps as objects."""

    def plain(value: Any) -> Any:
        if isinstance(value, datetime):
            return json_records.format_time(value)
        if isinstance(value, list) and value and isinstance(value[0], tuple):
            return {name: plain(each) for name, each in value}
        if isinstance(value, dict):
            return {name: plain(each) for name, each in value.items()}
        return [plain(each) for each in value] if isinstance(value, list) else value

    return {"kind": kind, **{name: plain(value) for name, value in row.items()}}


@pytest.mark.integration
def test_dataframes_match_json_records(lake: Lake) -> None:
    for name, kind in KINDS.items():
        records = [*lake.lines(name)]
        assert records, name
        for record in records:
            assert_declared(record)
        frame = getattr(lake, name)()
        converted = [as_record(kind, row) for row in rows(frame)]
        absent = {key.name[:-1]: None for key in RECORD_SCHEMAS[kind].keys if key.name.endswith("?")}
        assert [{**record, "reported": record.get("reported") or []} for record in converted] == [
            {**absent, **record, "reported": record.get("reported") or []} for record in map(_without_empty_maps, records)
        ], name
        types = {field.name: field.dataType.simpleString() for field in frame.schema}
        assert types["at"] == "timestamp"
    [gap] = rows(lake.gaps())
    assert gap["heard"].astimezone(UTC) == gap["at"].astimezone(UTC) and gap["due"] > gap["heard"]


@pytest.fixture(scope="module")
def uncached(reference_lake: Lake, spark: SparkSession) -> Iterator[Lake]:
    """A second instance of `reference_lake`, which tests query only while the cache is off."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(limits.CACHE_VARIABLE, "0")
        opened = Lake.open(reference_lake._context.where, spark)
    with opened:
        yield opened


@pytest.mark.exhaustive
@pytest.mark.integration
@pytest.mark.parametrize("name", ["state", "ranges", "replicas", "folders", "gaps", "items", "referrals"])
def test_uncached_query_scans_delta_and_gives_the_same_rows(
    reference_lake: Lake, uncached: Lake, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    expected = rows(getattr(reference_lake, name)(as_of=9))
    monkeypatch.setenv(limits.CACHE_VARIABLE, "0")
    frame = getattr(uncached, name)(as_of=9)
    table = "replica_lists" if name in ("folders", "referrals") else "state"
    assert any(f"/{table}/" in path for path in frame.inputFiles())
    found = rows(frame)
    if name == "items":  # the only one without an order
        found, expected = sorted(found, key=str), sorted(expected, key=str)
    assert found == expected != []


@pytest.mark.exhaustive
@pytest.mark.parametrize("kind", ["state", "messages"])
def test_uncached_records_are_the_same(reference_lake: Lake, uncached: Lake, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    expected = [*reference_lake.lines(kind, 9)]
    monkeypatch.setenv(limits.CACHE_VARIABLE, "0")
    assert [*uncached.lines(kind, 9)] == expected != []


@pytest.mark.integration
def test_why_explains_missing_changes(lake: Lake) -> None:
    """Query by replica, by change number at all stores, and without a filter. Unknown items are rejected."""
    [gap] = lake.lines("gaps")
    [record] = in_scope(lake, why_records, folder="/Sales", store="PFS1")
    assert_declared(record)
    assert (record["item"], record["here"], record["cause"]) == ("PFS2:1", False, "waiting_to_ask")
    assert record["since"] == gap["heard"] and record["next"] == {"at": gap["due"], "what": "ask", "of": "PFS2"}
    assert (
        record["says"]
        == f"PFS1 is missing PFS2:1 and is waiting for the backfill timeout. It will request backfill from PFS2 at {gap['due']}."
    )
    [because] = record["because"]
    [heard] = rows(lake.table("backfill").where("step = 'heard' and folder != '1-1'"))
    assert because == {
        "rule": "R91", "says": "PFS1 added the change to its backfill array", "table": "backfill",
        "round": heard["round"], "at": gap["heard"],
    }  # fmt: skip
    assert [*in_scope(lake, why_records)] == [record]
    [cause] = counted(in_scope(lake, why_records))
    assert_declared(cause)
    assert (cause["cause"], cause["numbers"], cause["replicas"], cause["since"]) == ("waiting_to_ask", 1, 1, gap["heard"])
    everywhere = {
        (each["store"], each["item"]): each["cause"] for each in in_scope(lake, why_records, "PFS2:1-2", folder="/Sales")
    }
    assert everywhere == {
        ("PFS1", "PFS2:1"): "waiting_to_ask", ("PFS1", "PFS2:2"): "here", ("PFS2", "PFS2:1"): "here", ("PFS2", "PFS2:2"): "here",
    }  # fmt: skip
    [row] = rows(lake.why("PFS2:1", folder="/Sales", store="PFS1"))
    assert row["next"]["at"].astimezone(UTC) == datetime.fromisoformat(gap["due"]) and row["because"][0]["rule"] == "R91"
    assert {each["here"] for each in in_scope(lake, why_records, "PFS2:2", folder="/Sales", store="PFS2")} == {True}
    with pytest.raises(UsageError, match="Unknown item or change number 'PFS2:9'"):
        lake.why("PFS2:9", folder="/Sales")
    with pytest.raises(UsageError, match="requires a folder"):
        lake.why("PFS2:1")


@pytest.mark.exhaustive
def test_gap_due_time_matches_why(lake: Lake) -> None:
    """Each gap has its own time, not the earliest of its replica."""
    gaps = [*lake.lines("gaps")]
    assert gaps and all(gap["of"] is None for gap in gaps)
    for gap in gaps:
        numbers = f"{gap['origin']}:{gap['cn_min']}-{gap['cn_max']}"
        assert {
            record["next"]["at"] for record in in_scope(lake, why_records, numbers, folder=gap["folder"], store=gap["store"])
        } == {gap["due"]}


@pytest.mark.exhaustive
@pytest.mark.integration
def test_why_covers_suspension_pending_edits_and_retired_stores(gap_lake_path: Path, spark: SparkSession) -> None:
    """A suspended gap has no due time. The pending edit is in a folder that did not exist when it was submitted."""
    with Lake.open(gap_lake_path, spark) as lake:
        [gap] = lake.lines("gaps")
        set_suspended(lake._context)
        [suspended] = lake.lines("gaps")
        assert {**suspended, "due": gap["due"]} == gap and suspended["due"] is None
        [record] = in_scope(lake, why_records, folder="/Sales")
        assert (record["cause"], record["next"]) == ("suspended", None)
        set_suspended(lake._context, suspended=False)
        assert [*lake.lines("gaps")] == [gap]

        lake.store("PFS3", "Redmond")
        lake.folder_create("PFS2", "/New", ["PFS2"], at="2026-01-05T01:00:00Z")
        lake.post("PFS2", "/New", b"later", name="later", at="2026-01-05T03:00:00Z")
        lake.round("2026-01-05T01:00:00Z")
        [waiting] = in_scope(lake, why_records, folder="/New")
        assert (waiting["cause"], waiting["item"], waiting["folder"]) == ("not_taken_in", "later", "/New")
        assert waiting in [*in_scope(lake, why_records)] and [
            *in_scope(lake, why_records, "later", folder="/New", store="PFS2")
        ] == [waiting]
        assert {record["store"] for record in in_scope(lake, why_records, folder="/Sales")} == {"PFS1"}
        causes = {record["store"]: record["cause"] for record in in_scope(lake, why_records, "PFS2:1", folder="/Sales")}
        assert causes == {"PFS1": "asked", "PFS2": "here", "PFS3": "no_replica"}
        lake.store("PFS1", retired=True)
        assert {record["store"] for record in in_scope(lake, why_records, folder="/Sales")} == {"PFS1"}


@pytest.mark.exhaustive
@pytest.mark.integration
def test_request_undone_by_restore_is_not_reported(backfilling_lake: Lake, tmp_path: Path, spark: SparkSession) -> None:
    """`why` and `gaps` report the earlier request. After maintenance its time is still known, but its source is not."""
    org = "The best source has gone silent"
    [first, *_] = [
        each
        for each in in_scope(backfilling_lake, trace_records, "BEST:1-9", folder="/Sales", org=org)
        if each["what"] == "asked"
    ]
    with Lake.open(shutil.copytree(backfilling_lake._context.where, tmp_path / "lake"), spark) as lake:
        lake.round("2026-01-05T02:45:00Z", disconnected=[first["store"]])  # the response to the second request is lost
        [gap] = lake.lines("gaps", org=org, store=first["store"])
        assert (gap["attempt"], gap["of"]) == (2, "NEXT")
        lake.restore(first["store"], to=first["at"], now="2026-01-05T02:50:00Z", org=org)
        for maintained in (False, True):
            if maintained:
                lake.maintain()
            [gap] = lake.lines("gaps", org=org, store=first["store"])
            [record] = in_scope(lake, why_records, folder="/Sales", store=first["store"], org=org)
            assert (gap["attempt"], gap["asked"], gap["of"]) == (1, first["at"], None if maintained else first["peer"])
            assert (record["cause"], record["since"], record["next"]["what"]) == ("asked", first["at"], "ask_again")
            assert f"requested BEST:1 from {'another store' if maintained else first['peer']} (attempt 1)" in record["says"]


@pytest.mark.integration
def test_diff_reports_changes_between_rounds(lake: Lake) -> None:
    """The diff is symmetric, and agrees with the state after each round."""
    last = lake.rounds().agg({"round": "max"}).collect()[0][0]
    since = [*in_scope(lake, diff_records, 1)]
    for record in since:
        assert_declared(record)
    assert {record["what"] for record in since} == {"tree", "list", "standing", "numbers", "holes"}
    [gap] = [record for record in since if record["what"] == "holes"]
    assert (gap["store"], gap["folder"], gap["before"], gap["after"]) == ("PFS1", "/Sales", None, "PFS2:1")
    held = {(record["store"], record["folder"]): record["after"] for record in since if record["what"] == "numbers"}
    assert held == {(record["store"], record["folder"]): record["applied"] for record in lake.lines("state")}
    back = [*in_scope(lake, diff_records, last, 1)]
    assert sorted((record["store"], record["what"], str(record["name"]), record["after"]) for record in back) == sorted(
        (record["store"], record["what"], str(record["name"]), record["before"]) for record in since
    )
    assert [*in_scope(lake, diff_records, last)] == [] and rows(lake.diff(last)) == []
    assert {record["store"] for record in in_scope(lake, diff_records, 1, store="PFS2", folder="/Sales")} == {"PFS2"}
    assert [*in_scope(lake, diff_records, last, folder="/Sales")] == []
    with pytest.raises(UsageError, match=r"Unknown folder '/Salse'\. Did you mean '/Sales'"):
        [*in_scope(lake, diff_records, last, folder="/Salse")]
    with pytest.raises(UsageError, match=r"Unknown store 'PFS9'"):
        [*in_scope(lake, diff_records, last, store="PFS9")]


def _without_empty_maps(record: dict[str, Any]) -> dict[str, Any]:
    return {name: value if value != {} else [] for name, value in record.items()}


@pytest.mark.integration
def test_trace_lists_hops(lake: Lake) -> None:
    """PFS1 was disconnected when PFS2:1 arrived, and detects the gap with PFS2:2."""
    found = [*in_scope(lake, trace_records, "PFS2:1", folder="/Sales")]
    assert [(each["at"][11:16], each["store"], each["what"], each["peer"], each["waited"]) for each in found] == [
        ("00:15", "PFS2", "numbered", None, None), ("00:15", "PFS2", "sent", "PFS1", 0), ("00:20", "PFS1", "lost", "PFS2", 300),
        ("00:30", "PFS1", "heard", "PFS2", 600),
    ]  # fmt: skip
    assert [each["by"] for each in found] == [None, "cycle", None, None]
    assert found[2]["reason"] == "cut_off" and found[2]["message_id"] == found[1]["message_id"]
    round_at = {row["turns"][0]["now"]: row["round"] for row in rows(lake.rounds(org="main"))}
    for each in found:
        assert_declared(each)
        assert each["round"] == round_at[datetime.fromisoformat(each["at"])]
    assert [row["what"] for row in rows(lake.trace("PFS2:1", folder="/Sales", store="PFS1"))] == ["sent", "lost", "heard"]
    assert [each["store"] for each in in_scope(lake, trace_records, "PFS1:1", folder="1-1") if each["what"] == "applied"] == [
        "PFS2"
    ]
    assert [*in_scope(lake, trace_records, "PFS2:1", folder="/Sales", as_of=6)] == found[:2]
    with pytest.raises(UsageError, match="Unknown item or change number 'PFS2:9'"):
        lake.trace("PFS2:9", folder="/Sales")
    with pytest.raises(UsageError, match="/Sale"):
        lake.trace("PFS2:1", folder="/Sale")


SILENT = """
name = "The best source has gone silent"
profile = "exchange_2007"
start = 2026-01-05T00:00:00Z
end = "2h30m"
interval = "15m"
[stores]
ASKER = { site = "Redmond" }
BEST = { site = "Redmond", preferred = true }
NEXT = { site = "Redmond" }
[folders]
"/Sales" = { replicas = ["ASKER", "BEST", "NEXT"] }
[[steps]]
at = "0m"
cut = ["ASKER"]
[[steps]]
at = "0m"
post = { store = "BEST", folder = "/Sales" }
[[steps]]
at = "30m"
heal = ["ASKER"]
[[steps]]
at = "30m"
post = { store = "NEXT", folder = "/Sales" }
[[steps]]
at = "45m"
down = ["BEST"]
"""
SHORT_TIMEOUTS = """
[policy]
backfill_timeouts = { local = ["30m", "1h", "1h"], remote = ["30m", "1h", "1h"] }
"""


@pytest.fixture(scope="module")
def backfilling_lake(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lake]:
    """A lake with backfill requests under both generations' rankings, split among sources, and unanswered at first."""
    root = tmp_path_factory.mktemp("asking")
    parts = (conf_folder() / "scenarios" / "partial_sources_2000.toml").read_text()
    (root / "parts.toml").write_text(re.sub('end = ".*"', 'end = "2h30m"', parts) + SHORT_TIMEOUTS)
    (root / "silent.toml").write_text(SILENT + SHORT_TIMEOUTS)
    scenarios = read([root / "parts.toml", root / "silent.toml"], conf_folder())
    with open_lake_writer(spark, str(root / "lake"), scenarios) as record:
        [*_] = play(scenarios, spark, record)
    with Lake.open(root / "lake", spark) as lake:
        yield lake


@pytest.mark.exhaustive
@pytest.mark.integration
def test_request_goes_to_best_candidate(backfilling_lake: Lake) -> None:
    """Candidates are sorted by ascending keys. Each is asked only for ranges that earlier ones do not offer."""
    contested = set()
    requests = rows(backfilling_lake.table("backfill").where("step = 'asked' and of is not null"))
    assert {row["org"] for row in requests} == {*backfilling_lake._context.organizations}
    for org in backfilling_lake._context.organizations:
        steps = [row for row in requests if row["org"] == org]
        wanted = cntext.show({row["origin"]: [(1, 9)] for row in steps})
        found = [
            record
            for record in in_scope(backfilling_lake, trace_records, wanted, folder="/Sales", org=org)
            if record["what"] == "asked"
        ]
        assert {(row["at"], row["store"], row["of"]) for row in steps} == {
            (datetime.fromisoformat(record["at"]), record["store"], record["peer"]) for record in found
        }
        for record in found:
            assert_declared(record)
            values = [[(each["value"] is None, each["value"]) for each in one["keys"]] for one in record["candidates"]]
            assert values == sorted(values)
            names = [one["store"] for one in record["candidates"]]
            earlier = record["candidates"][: names.index(record["peer"])]
            remaining = cntext.parse(record["candidates"][len(earlier)]["gives"])
            for one in earlier:
                remaining = cntext.subtract(remaining, cntext.parse(one["gives"]))
            assert cntext.show(remaining) == record["item"], record
            if key := deciding_key(record["peer"], record["candidates"]):
                contested.add((org, record["attempt"], record["peer"], key))
    silent = "The best source has gone silent"
    assert contested >= {(silent, 1, "BEST", "not_preferred"), (silent, 2, "NEXT", "unavailable")}, contested


@pytest.mark.exhaustive
def test_trace_command_output(run: Callable[..., str], gap_lake_path: Path) -> None:
    args = ("--folder", "/Sales", "--lake", str(gap_lake_path))
    output = run("trace", "PFS2:2", *args)
    assert re.search(r"PFS1 received it after 5m; longest wait: 5m, until it receives the change from PFS2 \(R59\)", output)
    assert "assigns the change number; sends the change to PFS1" in output
    assert "received it after 5m" in run("trace", "PFS2:2", "--store", "PFS1", *args)
    [*records] = map(json.loads, run("trace", "PFS2:1", "--store", "PFS1", "--json", *args).splitlines())
    assert [record["what"] for record in records] == ["sent", "lost", "heard"]
    run("trace", "PFS2:1", "--store", "PFS3", *args, code=2, stderr="Unknown store 'PFS3'")


@pytest.mark.exhaustive
def test_ranges_work_with_cnset_functions(lake: Lake) -> None:
    """The reported ranges minus the applied ones equal the backfill array."""
    found = lake.ranges()
    applied, reported = (found.where(f"entry = '{entry}'") for entry in ("applied", "reported"))
    gaps = cnset.subtract(reported, applied, keys=["org", "store", "folder", "id", "origin"])
    missing = found.where("entry = 'missing'").select(gaps.columns)
    assert rows(gaps) == rows(missing)
    spans = {(row["store"], row["origin"], row["cn_min"], row["cn_max"]) for row in rows(gaps)}
    assert spans == {("PFS1", "PFS2", 1, 1)}
    from_records = {(record["store"], record["folder"]): record["applied"] for record in lake.lines("state")}
    texts = rows(cnset.to_text(applied, ["store", "folder"]))
    assert {(row["store"], row["folder"]): row["text"] for row in texts} == from_records
    assert cntext.parse(from_records["PFS2", "/Sales"])["PFS2"] == ((1, 2),)


@pytest.mark.exhaustive
def test_queries_filter_by_store_folder_and_organization(lake: Lake) -> None:
    for name in ("state", "gaps", "folders", "stores", "events"):
        of_one = rows(getattr(lake, name)(store="PFS1", org="main"))
        assert {row["store"] for row in of_one} == {"PFS1"}, name
    assert {row["folder"] for row in rows(lake.state(folder="/Sales"))} == {"/Sales"}
    assert {row["path"] for row in rows(lake.folders(folder="/Sales", store="PFS2"))} == {"/Sales"}
    for kind in ("state", "messages", "folders", "events", "edits", "items"):
        expected = [*lake.lines(kind, folder="/Sales")]
        for reference in ("Sales", "/Sales/", "PFS1:1"):
            assert [*lake.lines(kind, folder=reference)] == expected != [], (kind, reference)
    assert {record["type"] for record in lake.lines("messages", folder="1-1")} >= {"0x2"}
    of_hierarchy = rows(lake.messages(folder="1-1"))
    assert (
        of_hierarchy
        and {row["folder"] for row in of_hierarchy} == {"1-1"}
        and [*in_scope(lake, referral_records, folder="1-1")] == []
    )
    for edit in (lambda: lake.post("PFS1", "1-1", b"x"), lambda: lake.folder_delete("PFS1", "1-1")):
        with pytest.raises(UsageError, match="Unknown folder '1-1'"):
            edit()
    everything = rows(lake.messages())
    of_sales = rows(lake.messages(folder="/Sales"))
    assert 0 < len(of_sales) < len(everything) and {row["folder"] for row in of_sales} == {"PFS1:1"}
    to_one = rows(lake.messages(store="PFS2"))
    assert to_one and all("PFS2" in (row["store"], *(to["store"] for to in row["recipients"])) for row in to_one)
    assert {row["kind"] for row in rows(lake.rounds(org="main"))} == {"played"}
    assert {row["at"].minute for row in rows(lake.state(as_of=4))} == {5}


@pytest.mark.exhaustive
def test_filtered_queries_match_unfiltered_ones(reference_lake: Lake) -> None:
    """The filtered queries read only the selected rows. The hierarchy has no items and no referrals."""
    all_items, referrals = rows(reference_lake.items()), [*in_scope(reference_lake, referral_records)]
    ids = {record["folder"]: record["id"] for record in referrals}
    assert sorted(ids) == ["/Sales", "/Sales/West"] and {row["path"] for row in all_items} == {"/Sales"}
    for store in (None, "PFS2"):
        for folder in ("/Sales", "/Sales/West", ids["/Sales"], "1-1"):
            expected_items = [
                row for row in all_items if store in (None, row["store"]) and folder in (row["path"], row["folder"])
            ]
            assert sorted(map(str, rows(reference_lake.items(store, folder)))) == sorted(map(str, expected_items)), (
                folder,
                store,
            )
            expected_referrals = [
                record for record in referrals if store in (None, record["store"]) and folder in (record["folder"], record["id"])
            ]
            assert [*in_scope(reference_lake, referral_records, store, folder)] == expected_referrals, (folder, store)


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["state", "messages"])
def test_unknown_filter_value_is_rejected(lake: Lake, name: str) -> None:
    for wrong in ({"store": "PFS9"}, {"folder": "/Sale"}, {"org": "man"}):
        with pytest.raises(UsageError, match=r"Unknown .*\. Did you mean"):
            getattr(lake, name)(**wrong)


def test_candidates_are_listed_for_first_and_last_requests() -> None:
    assert lake_queries.first_and_last({9, 1, 5, 3, 7, 2, 8}) == {1, 2, 5, 7, 8, 9}
    assert lake_queries.first_and_last({4, 2, 6}) == {2, 4, 6} and lake_queries.first_and_last(()) == set()


@pytest.mark.exhaustive
def test_unknown_folder_id_is_rejected(lake: Lake) -> None:
    """An empty result would wrongly suggest that nothing is missing."""
    queries = (
        lambda: in_scope(lake, why_records, folder="PFS9:99"),
        lambda: lake.messages(folder="@nobody"),
        lambda: [*in_scope(lake, referral_records, folder="A:1")],
    )
    for query in queries:
        with pytest.raises(UsageError, match=r"Unknown folder '(PFS9:99|@nobody|A:1)'"):
            query()
    assert lake.messages(folder="PFS1:1").count() == lake.messages(folder="/Sales").count() > 0


@pytest.mark.exhaustive
@pytest.mark.integration
def test_logs_are_read_in_pages(lake: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    """The records and their order do not depend on the page size."""
    whole = {name: [*lake.lines(name)] for name in ("messages", "events", "rounds")}
    texts = [text for log in in_scope(lake, event_logs) for _, text in log.lines()]
    assert len(whole["messages"]) > 4 and len(whole["events"]) > 4
    monkeypatch.setenv("PFSPARK_CACHE_ROWS", "0")
    monkeypatch.setattr("pfspark.spark.execution.evaluator.PAGE_ROWS", 4)
    reader = open_reader(lake._context)
    parts = [page["round"].to_pylist() for page in paging.paged(reader.snapshot, reader.replication.evaluator, "receipts")]
    assert len(parts) > 2 and max(map(len, parts)) <= 4
    assert [number for part in parts for number in part] == sorted(row["round"] for row in lake.table("receipts").collect())
    assert {name: [*lake.lines(name)] for name in whole} == whole
    assert [text for log in in_scope(lake, event_logs) for _, text in log.lines()] == texts


@pytest.mark.exhaustive
def test_post_accepts_bytes_or_text(spark: SparkSession, gap_lake_path: Path) -> None:
    with Lake.open(gap_lake_path, spark) as lake:
        lake.post("PFS1", "/Sales", "Grüße", name="text")
        lake.post("PFS1", "/Sales", bytearray(b"\xff"), name="bytes")
        for wrong in (7, None, ["a"]):
            with pytest.raises(UsageError, match=r"Invalid value .+ for Lake\.post\(body=…\)\. It must be a valid bytes"):
                lake.post("PFS1", "/Sales", wrong)  # type: ignore[arg-type]
        with pytest.raises(UsageError, match="Use valid UTF-8 text"):
            lake.modify("PFS1", "/Sales", "text", "half \ud83d")
        bodies = {bytes(row["body"]) for row in lake.table("content").select("body").collect()}
        assert {"Grüße".encode(), b"\xff"} <= bodies


@pytest.mark.exhaustive
def test_why_reports_a_folder_that_has_not_reached_the_store(copy_one_round_lake, spark):
    with Lake.open(copy_one_round_lake("lake"), spark) as lake:
        [record] = in_scope(lake, why_records, store="PFS2", folder="/Sales")
        [hierarchy] = in_scope(lake, why_records, store="PFS2", folder="1-1")
    assert (record["cause"], hierarchy["cause"]) == ("no_replica", "on_its_way")
    assert record["says"].startswith("PFS2 has not yet received the hierarchy change that created the folder")
