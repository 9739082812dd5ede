"""The text and HTML representations of a lake."""

from __future__ import annotations

from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.maintenance import tables_for_audit
from pfspark.lake.reading import display
from pfspark.lake.record_queries import status_records

STATUS = {
    "org": "ma<in>\x1b[1m", "at": "2026-01-05T08:00:00Z", "replicas": 6, "played": True, "suspended": False, "equal": False,
    "missing": 1_200, "lost": 0, "waiting": 1, "due": None,
}  # fmt: skip


def test_text_shows_status_of_each_organization() -> None:
    text = display.as_text(
        "/data/lake", 12, [STATUS, {**STATUS, "org": "b", "equal": True, "missing": 0, "waiting": 0, "lost": 2}]
    )
    assert text.splitlines() == [
        "Lake('/data/lake') after round 12",
        "  ma<in>[1m: 6 replicas, not equal, 1,200 missing, 1 edit waiting, at 2026-01-05T08:00:00Z",
        "  b: 6 replicas, equal, 2 lost, at 2026-01-05T08:00:00Z",
    ]
    assert display.as_text("x", 1, []).splitlines()[1] == "  no organization yet"
    assert "6 replicas, not equal, content suspended, 1,200" in display.as_text("x", 1, [{**STATUS, "suspended": True}])
    assert "no rounds yet" in display.as_text("x", 1, [{**STATUS, "played": False}])


def test_html_escapes_names() -> None:
    html = display.as_html("<b>", 12, [STATUS])
    assert "ma&lt;in&gt;[1m</td>" in html and "<b>&lt;b&gt;</b>" in html and "\x1b" not in html
    assert "<td" in display.as_html("x", 1, []) and "no organization yet" in display.as_html("x", 1, [])


@pytest.mark.integration
def test_repr_uses_cached_state_and_survives_damage(spark: SparkSession, gap_lake_path: Path, tmp_path: Path) -> None:
    """`repr` reads nothing that is not cached, and an unreadable lake is shown by its location."""
    with Lake.open(gap_lake_path.as_uri(), spark) as lake:
        before = repr(lake)
        statuses = list(status_records(lake._context))
        assert before in (f"Lake({str(gap_lake_path)!r})", repr(lake))
        assert repr(lake).splitlines()[1].startswith(f"  main: {statuses[0]['replicas']} replicas, not equal, 1 missing, at ")
        assert "<td" in lake._repr_html_() and "main" in lake._repr_html_()
        for file in (gap_lake_path / "rounds" / "_delta_log").iterdir():
            file.unlink()
        assert repr(Lake(tables_for_audit(gap_lake_path.as_uri(), spark))) == f"Lake({str(gap_lake_path)!r})"
