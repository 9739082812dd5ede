"""Invalid rows that bypass the API affect only the organization or edit that they belong to."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.errors import UsageError
from pfspark.lake import Lake
from pfspark.lake.diagnostics import why_records
from pfspark.lake.reading.snapshots import open_reader
from pfspark.lake.rounds import round_records
from pfspark.replication.directory import policies_of
from pfspark.spark.data.conversion import local_frame, rows_of, schema_of
from tests.support.lakes import DAY, in_scope

if TYPE_CHECKING:
    from pathlib import Path

    from pyspark.sql import SparkSession

NOW = datetime(2026, 1, 5, tzinfo=UTC)
ORGANIZATION = {"org": "o", "profile": "modern", "options": "{}", "start": NOW, "suspended": False, "at": NOW}
STORE = {"org": "o", "store": "P1", "site": "A", "version": "2007", "preferred": False, "retired": False, "at": NOW}
LINK = {"org": "o", "from_site": "A", "to_site": "B", "cost": 1, "delay_s": 0, "at": NOW}

INVALID: dict[str, tuple[str, dict[str, Any], str]] = {
    "not JSON": ("organizations", {"options": "{"}, "'{' are not valid JSON"),
    "not an object": ("organizations", {"options": "[]"}, "'[]' are not a JSON object"),
    "deep": ("organizations", {"options": "[" * 100_000}, "are not valid JSON"),
    "unknown option": ("organizations", {"options": '{"colour": 1}'}, "Unknown option 'colour'"),
    "lone surrogate": ("organizations", {"options": r'{"source_order": "\ud800"}'}, "Use valid UTF-8 text"),
    "invalid value": ("organizations", {"options": '{"interval": "soon"}'}, "Invalid value 'soon'"),
    "no profile": ("organizations", {"profile": None}, "Unknown profile ''"),
    "path as profile": ("organizations", {"profile": "../x"}, "Unknown profile '../x'"),
    "no start": ("organizations", {"start": None}, "start time is missing"),
    "zero interval": ("stores", {"interval_s": 0}, "The store 'P1' has invalid interval_s 0"),
    "negative size": ("stores", {"size_limit": -1}, "The store 'P1' has invalid size_limit -1"),
    "invalid schedule": ("stores", {"schedule": "always"}, "The store 'P1' has invalid schedule 'always'"),
    "no site": ("stores", {"site": None}, "The store 'P1' has invalid site None"),
    "incarnation suffix": ("stores", {"store": "P1~x"}, "The store 'P1~x' has invalid store 'P1~x'"),
    "negative delay": ("links", {"delay_s": -1}, "The link 'A to B' has invalid delay_s -1"),
    "huge delay": ("links", {"delay_s": 2**62}, "The link 'A to B' has invalid delay_s"),
    "no cost": ("links", {"cost": None}, "The link 'A to B' has invalid cost None"),
}


@pytest.mark.parametrize("case", INVALID)
def test_invalid_configuration_disables_only_its_organization(case: str) -> None:
    """The message names the problem and the fix."""
    table, overrides, expected = INVALID[case]
    tables = {}
    for name, row in (("organizations", ORGANIZATION), ("stores", STORE), ("links", LINK)):
        own = {**row, **overrides} if name == table else row
        tables[name] = rows_of(name, [own, {**row, "org": "fine"}])
    policies, invalid = policies_of(**tables)
    assert policies.keys() == {"fine"} and invalid.keys() == {"o"}
    assert "'o' cannot run" in invalid["o"] and expected in invalid["o"] and "Correct the configuration" in invalid["o"]


@pytest.mark.exhaustive
def test_rows_with_null_keys_are_ignored(spark: SparkSession, tmp_path: Path) -> None:
    """The lake still opens, answers queries and runs. It does not wait for an organization without a start time."""
    with Lake.create(tmp_path / "lake", spark) as lake:
        lake.organization("main", profile="modern", start=f"{DAY}00:00:00Z")
        lake.store("PFS1", "A", org="main")
        rows = {
            "organizations": [{**ORGANIZATION, "org": None}, {**ORGANIZATION, "org": "no start", "start": None}],
            "stores": [{**STORE, "org": None}, {**STORE, "org": "main", "store": None}],
            "links": [{**LINK, "org": "main", "to_site": None}, {**LINK, "org": None}],
        }
        for name, records in rows.items():
            lake._context.tables.writer.append(name, rows_of(name, records))
        assert lake._context.organizations == ["main", "no start"] and lake._context.all_stores() == [("main", "PFS1")]
        lake.run(until=timedelta(hours=1))
        assert [line["org"] for line in lake.lines("state")] == ["main"]
        assert [line["store"] for line in lake.lines("stores")] == ["PFS1"]
        assert lake.status()["at"].keys() == {"main"} and lake._context.config_errors.keys() == {"no start"}


@pytest.mark.integration
def test_run_requires_an_organization(spark: SparkSession, tmp_path: Path) -> None:
    with Lake.create(tmp_path / "lake", spark) as lake, pytest.raises(UsageError, match="has no organization with a start time"):
        lake.run(until=timedelta(hours=1))


@pytest.mark.integration
def test_invalid_rows_do_not_block_valid_edits(spark: SparkSession, tmp_path: Path) -> None:
    """Invalid edits are rejected with a reason, while valid posts replicate."""
    with Lake.create(tmp_path / "lake", spark) as lake:
        for org in ("main", "broken"):
            lake.organization(org, profile="modern", start=f"{DAY}00:00:00Z")
            for store in ("PFS1", "PFS2"):
                lake.store(store, "Redmond", org=org)
        folder_edit = lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], org="main", at=f"{DAY}00:00:00Z")
        lake.post("PFS1", "/Sales", b"one", org="main", at=f"{DAY}00:00:00Z")
        tables = lake._context.tables
        edit = {
            "org": "main",
            "store": "PFS1",
            "at": NOW,
            "place": 1,
            "folder": f"@{folder_edit}",
            "properties": [],
            "written": NOW,
        }
        poison = [
            {**edit, "edit_id": "hours", "action": "set_folder", "properties": [("schedule", "whenever")]},
            {**edit, "edit_id": "limit", "action": "set_folder", "properties": [("size_limit", "300KB")]},
            {**edit, "edit_id": "no time", "action": "post", "at": None},
            {**edit, "edit_id": "no action", "action": None},
            {**edit, "edit_id": "no folder", "action": "create_folder", "properties": None},
            {**edit, "edit_id": None, "action": "post"},
            {**edit, "org": None, "edit_id": "nobody", "action": "post"},
        ]
        tables.writer.append("edits", rows_of("edits", poison))
        late = rows_of("edits", [{**edit, "edit_id": "late", "action": "post"}])
        frame = local_frame(spark, late, schema_of("edits"))
        frame.selectExpr(
            *("timestamp_micros(569000000000000000) as at" if name == "at" else name for name in frame.columns)
        ).write.format("delta").mode("append").save(f"{tables.where}/edits")
        broken = {**ORGANIZATION, "org": "broken", "options": "{", "at": datetime.now(UTC)}
        tables.writer.append("organizations", rows_of("organizations", [broken]))
        records = list(in_scope(lake, round_records, lake.round(f"{DAY}00:05:00Z")))
        refused = {line["edit"]: line["reason"] for line in records if line["kind"] == "refused"}
        assert refused == dict.fromkeys(("hours", "limit", "no time", "no action", "no folder", "late"), "bad_value")
        assert {line["folder"] for line in records if line["kind"] == "refused"} == {f"@{folder_edit}"}
        lake.round(f"{DAY}00:10:00Z")
        held = {line["store"]: line["applied"] for line in lake.lines("state", org="main") if line["folder"] == "/Sales"}
        assert held == {"PFS1": "PFS1:1", "PFS2": "PFS1:1"}
        status = lake.status("main")
        assert (status["converged"], status["missing"], status["edits"]) == (True, 0, 0)
        posts = [
            {**edit, "folder": "PFS1:1", "action": "post", "edit_id": each, "at": at} for each, at in (("no", None), ("at", NOW))
        ]
        tables.writer.append("edits", rows_of("edits", posts))
        waiting = [
            line["item"] for line in in_scope(lake, why_records, org="main", store="PFS1") if line["cause"] == "not_taken_in"
        ]
        assert waiting == ["@at", "@no"]  # an edit without a time is reported as pending too
        assert lake._context.config_errors.keys() == {"broken"} and not lake.status()["converged"]
        with pytest.raises(UsageError, match=r"'broken' cannot run\. Options .* are not valid JSON"):
            open_reader(lake._context, org="broken")
        lake.organization("broken", profile="modern")
        lake.folder_create("PFS1", "/Ours", ["PFS1"], org="broken")
        assert lake.round().turns.keys() >= {"broken"} and not lake._context.config_errors
