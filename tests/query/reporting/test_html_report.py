"""The HTML report: it matches the tables, stays small, works offline and escapes malicious names."""

from __future__ import annotations

import html
import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark import cntext
from pfspark.config.escaping import terminal_safe
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.query.reporting import html_report, overview
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.sidecars import sidecar_files

pytestmark = pytest.mark.integration

CHROMIUM = shutil.which("chromium") or shutil.which("google-chrome")
MALICIOUS = '</script><img src=x onerror="document.title=1">\u202e{{ 7 * 7 }}'


@pytest.fixture(scope="module")
def report_data(gap_lake: Lake) -> html_report.ReportData:
    return html_report.report_data(open_reader(gap_lake._context), "main")


def embedded(page: str) -> dict[str, Any]:
    [text] = re.findall(r'<script type="application/json" id="figures">(.*?)</script>', page, re.DOTALL)
    return dict(json.loads(text))


def tile(page: str, name: str) -> str:
    [text] = re.findall(rf'<b[^>]* id="{name}">(.*?)</b>', page)
    return html.unescape(text)


def test_report_matches_tables(gap_lake: Lake, tmp_path: Path) -> None:
    page = gap_lake.report().html
    states = list(gap_lake.lines("state"))
    missing = {(record["store"], record["folder"]): cntext.size(cntext.parse(record["missing"])) for record in states}
    assert sum(missing.values()) == 1
    assert [tile(page, name) for name in ("equal", "replicas", "missing", "lost")] == ["Out of sync", str(len(states)), "1", "0"]
    deliveries = [(row["at"], row["store"], to["store"]) for row in gap_lake.messages().collect() for to in row["recipients"]]
    assert tile(page, "sent") == str(len(deliveries))
    data = embedded(page)
    assert sorted((each[0], each[1], each[2]) for each in data["letters"]) == sorted(
        (int(at.timestamp()), store, peer) for at, store, peer in deliveries
    )
    lost = {
        (row["store"], row["sender"], row["reason"]) for row in gap_lake.table("receipts").where("outcome = 'lost'").collect()
    }
    assert {(each[2], each[1], each[5]) for each in data["letters"] if each[5]} == lost and lost
    assert [each[1] for each in data["open"]] == [1]  # the open gap
    assert tile(page, "waiting") == "0" and tile(page, "oldest") == "1m"
    link_counts = re.findall(
        r'<td class="name">Redmond</td><td class="name">Redmond</td><td class="n">0</td><td class="n">(\d+)<', page
    )
    assert link_counts == [str(len(deliveries))]
    [cause] = re.findall(r'<table id="causes">.*?<tbody>\s*<tr><td>(.*?)</td><td class="n">1</td>', page, re.DOTALL)
    assert cause == "waiting_to_ask"
    assert '<td class="name">hierarchy' in page and '<td class="name">1-1' not in page
    assert "PFS1 is missing PFS2:1" in page and str(open_reader(gap_lake._context).snapshot.row.digest) in page


@pytest.mark.exhaustive
def test_report_command_writes_file(gap_lake_path: Path, run: Callable[..., str], tmp_path: Path) -> None:
    file = tmp_path / "page.html"
    assert run("report", str(file), "--lake", str(gap_lake_path), stderr="page.html (") == ""
    assert tile(file.read_text(encoding="utf-8"), "missing") == "1"
    assert file.stat().st_mode & 0o777 == 0o600
    run("report", str(tmp_path), "--lake", str(gap_lake_path), code=2, stderr="Cannot write")


def audit_text(page: str) -> str:
    [text] = re.findall(r'<p id="audit">(.*?)</p>', page, re.DOTALL)
    return " ".join(html.unescape(re.sub("<.*?>", "", text)).split())


@pytest.mark.exhaustive
def test_report_shows_last_audit(gap_lake: Lake, report_data: html_report.ReportData) -> None:
    """Cover no audit, a passed one, a failed one, one of another lake, and a malformed certificate."""
    snapshot, root = open_reader(gap_lake._context).snapshot, Path(gap_lake._context.where)
    row, when = snapshot.row, datetime(2026, 1, 6, tzinfo=UTC)

    def rendered() -> str:
        return audit_text(html_report.render({**report_data, "audit": html_report.last_audit(snapshot)}).html)

    def with_certificate(digest: str = row.digest, **checks: int | None) -> str:
        snapshot.tables.sidecars.save_certificate({"round": row.round, "ledger": digest, "checks": {"I1": 0, **checks}}, when)
        return rendered()

    try:
        assert report_data["audit"] is None and "No saved audit result was found" in rendered()
        assert with_certificate(I3=0) == f"The audit of round {row.round} passed all 2 checks at 2026-01-06T00:00:00Z."
        assert with_certificate(I3=2, bodies=None).startswith(
            f"The audit of round {row.round} failed at 2026-01-06T00:00:00Z. "
            "Check I3 found 2 violations. Check bodies could not run."
        )
        assert with_certificate("0" * 64).startswith(
            f"The saved audit result (round {row.round}, 2026-01-06T00:00:00Z) does not match this ledger."
        )
        (root / sidecar_files.CERTIFICATE).write_text('{"at": 1}')
        assert "No saved audit result was found" in rendered()
        assert [file.name for file in root.glob("_audit*")] == [sidecar_files.CERTIFICATE]
    finally:
        (root / sidecar_files.CERTIFICATE).unlink()


@pytest.mark.exhaustive
def test_folder_has_one_row_despite_different_paths(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    """During a rename the most common path is used. Folders with the same path are distinguished by ID."""
    evaluator, stores, now = Evaluator(spark), ["P1", "P2", "P3"], datetime(2026, 1, 5, 1, tzinfo=UTC)
    placed = [("P1", "P1:1", "/B", 2), ("P2", "P1:1", "/A", 1), ("P3", "P1:1", "/B", 2), ("P3", "P1:2", "/B", 1)]
    common = {"org": "o", "standing": "active", "origin": "P1", "cn_min": 1}
    rows = [common | dict(zip(("store", "folder", "path", "cn_max"), each, strict=True)) for each in placed]
    gap = rows[1] | {"cn_min": 2, "cn_max": 2, "heard": now.replace(hour=0), "lost": False}
    key, span = "org string, store string, folder string", "origin string, cn_min bigint, cn_max bigint"
    replicas, held = (Relation.of(rows, f"{key}, {columns}").node for columns in ("path string, standing string", span))
    gaps = Relation.of([gap], f"{key}, {span}, heard timestamp, lost boolean").node
    folders = overview.folders(replicas, gaps=gaps, unequal=Relation.of(rows[:3], key).node)
    found = html_report._folders(evaluator, folders, stores, now)
    assert [(key, row["folder"], row["id"], row["equal"]) for key, row in found.items()] == [
        ("P1:1", "/B", "P1:1", False), ("P1:2", "/B", "P1:2", True),
    ]  # fmt: skip
    assert [cell and cell["age_s"] for cell in found["P1:1"]["cells"]] == [None, 3600, None]
    assert found["P1:2"]["cells"][:2] == [None, None]
    [plotted] = html_report._plotted_ranges(evaluator, found, stores, held, gaps)
    assert (plotted["id"], plotted["origin"]) == ("P1:1", "P1")
    assert plotted["stores"][1] == {"store": "P2", "held": [(1, 1)], "missing": [(2, 2)]}
    monkeypatch.setattr(html_report, "MAX_LISTED_FOLDERS", 1)
    assert list(html_report._folders(evaluator, folders, stores, now)) == ["P1:1"]


@pytest.mark.exhaustive
def test_as_of_an_earlier_round(gap_lake: Lake) -> None:
    page = gap_lake.report(as_of=5).html
    assert "as of round 5," in page and tile(page, "missing") == "0" and "No changes are missing." in page


@pytest.mark.exhaustive
def test_report_loads_no_external_resources(report_data: html_report.ReportData) -> None:
    page = html_report.render(report_data).html
    assert not re.search(r"(src|href|url)\s*[=(]", page)
    # an XML namespace, which is not fetched
    assert set(re.findall(r"https?://[^\"'\s]+", page)) == {"http://www.w3.org/2000/svg"}
    shown = html_report.render(report_data)._repr_html_()
    assert html.unescape(shown.partition('srcdoc="')[2].partition('" sandbox')[0]) == page


def test_malicious_names_are_escaped(report_data: html_report.ReportData) -> None:
    def inject(value: Any) -> Any:
        if isinstance(value, dict):
            return {name: inject(each) for name, each in value.items()}
        if isinstance(value, list | tuple):
            return [inject(each) for each in value]
        return value.replace("PFS1", MALICIOUS).replace("/Sales", f"/{MALICIOUS}") if isinstance(value, str) else value

    page = html_report.render(inject({**report_data, "org": MALICIOUS})).html
    assert "<img" not in page and page.count("</script>") == 2
    assert (
        terminal_safe(MALICIOUS) in embedded(page)["stores"]
        and terminal_safe(MALICIOUS) in html.unescape(page)
        and "\u202e" not in page
    )


@pytest.mark.exhaustive
def test_report_of_ten_thousand_replicas_is_small(report_data: html_report.ReportData) -> None:
    cell = {"standing": "active", "missing": 0, "lost": 0, "age_s": None}
    folders = [{"folder": f"/Departments/Number {each}", "id": None, "equal": True, "cells": [cell] * 4} for each in range(2_500)]
    page = html_report.render({**report_data, "stores": ["PFS1", "PFS2", "PFS3", "PFS4"], "folders": folders}).html
    assert page.count("<td>✓</td>") == 10_000 and len(page.encode()) < 1_000_000


def render_in_browser(figures: html_report.ReportData, directory: Path) -> str:
    """Return the report's DOM after Chromium has run its script."""
    file = directory / "page.html"
    file.write_text(html_report.render(figures).html, encoding="utf-8")
    command = [
        str(CHROMIUM), "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
        "--disable-component-update", "--disable-sync", f"--user-data-dir={directory / 'profile'}", "--dump-dom",
    ]  # fmt: skip
    if hasattr(os, "geteuid") and os.geteuid() == 0:
        command.append("--no-sandbox")
    return subprocess.run([*command, file.as_uri()], capture_output=True, text=True, timeout=120, check=True).stdout


@pytest.mark.exhaustive
@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
@pytest.mark.parametrize(
    "change", [lambda figures: figures, lambda figures: {**figures, "org": MALICIOUS}], ids=["plain", "malicious"]
)
def test_browser_renders_charts(report_data: html_report.ReportData, tmp_path: Path, change: Callable[[Any], Any]) -> None:
    dom = render_in_browser(change(report_data), tmp_path)
    timeline = dom.partition('id="letters"')[2].partition("</svg>")[0]
    assert timeline.count("<circle") == len(report_data["letters"])
    assert timeline.count("<title>") == len(report_data["letters"]) + len(
        report_data["stores"]
    )  # one per delivery and one per lane
    assert timeline.count("×") == sum(1 for each in report_data["letters"] if each[5])
    assert "<path" in dom.partition('id="open"')[2].partition("</svg>")[0]
    assert "<title>1</title>" not in dom and len(re.findall("<option", dom)) == 2 + len(report_data["stores"]) + 2


@pytest.mark.exhaustive
@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
def test_lost_message_is_marked_at_its_recipient(report_data: html_report.ReportData, tmp_path: Path) -> None:
    deliveries = [
        [0, "PFS1", "PFS2", 1, "/Sales", None],
        [0, "PFS1", "PFS3", 1, "/Sales", "cut"],
        [900, "PFS3", "PFS1", 1, "/Sales", "cut"],
    ]
    page = render_in_browser({**report_data, "stores": ["PFS1", "PFS2", "PFS3"], "letters": deliveries}, tmp_path)
    timeline = page.partition('id="letters"')[2].partition("</svg>")[0]
    store_at = dict(re.findall(r'y2="([^"]+)"[^>]*></line><text[^>]*>(PFS.)<', timeline))
    crosses = re.findall(r' x="([^"]+)" y="([^"]+)"[^>]*>×<', timeline)
    assert [store_at.get(y) for _, y in crosses] == ["PFS3", "PFS1"]
    assert crosses == re.findall(r'x2="([^"]+)" y2="([^"]+)"[^>]*><title>[^<]*lost', timeline)
