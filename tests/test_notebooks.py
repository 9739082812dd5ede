"""The notebooks run unmodified and produce the results that they describe."""

from __future__ import annotations

import re
import runpy
from pathlib import Path
from typing import Any

import pytest
import typer
from pyspark.sql import SparkSession

from pfspark import cli, cntext
from pfspark.lake import Lake
from pfspark.query.reporting.plots import MISSING

NOTEBOOKS = Path(__file__).parent.parent / "notebooks"


def run(name: str, **variables: Any) -> dict[str, Any]:
    return runpy.run_path(str(NOTEBOOKS / name), variables)


def gaps(figure: Any) -> list[str]:
    return [bar.hovertext for bar in figure.data if bar.marker.color == MISSING]


def test_every_notebook_is_in_databricks_source_form() -> None:
    for notebook in sorted(NOTEBOOKS.glob("*.py")):
        text = notebook.read_text()
        assert text.startswith("# Databricks notebook source\n# MAGIC %md\n# MAGIC # "), notebook.name
        assert text.count("# COMMAND ----------") >= 4, notebook.name


@pytest.mark.exhaustive
def test_first_round_notebook_converges_and_keeps_gap_history(spark: SparkSession) -> None:
    namespace = run("01_first_round.py")
    assert namespace["equal"]
    assert set(namespace["sets"].values()) == {"PFS1:1-25"}
    past = {
        record["store"]: record["applied"]
        for record in namespace["lake"].lines("state", as_of=namespace["last_disconnected_round"])
        if record["folder"] == "/Launch"
    }
    assert past == namespace["then"] == {"PFS1": "PFS1:1-24", "PFS2": "PFS1:1-24", "PFS3": ""}
    assert [gaps(figure) for figure in namespace["pictures"]] == [[], ["PFS1:1-24"], []]
    assert [list(figure.layout.yaxis.categoryarray) for figure in namespace["pictures"]] == [
        [f"05 Jan {at}  {store}" for at in moments for store in ("PFS1", "PFS2", "PFS3")]
        for moments in (("09:00", "09:15"), ("11:00", "11:15"), ("23:45",))
    ]


@pytest.mark.exhaustive
def test_why_notebook_explains_and_predicts_backfill(spark: SparkSession) -> None:
    namespace = run("06_why_is_it_not_here.py")
    assert list(namespace["story"]["cause"]) == ["not_heard", "waiting_to_ask", "waiting_to_ask", "asked", "here"]
    assert namespace["causes"][["cause", "numbers"]].values.tolist() == [["waiting_to_ask", 1]]
    assert namespace["then"]["at"] == namespace["waiting"]["next"]["at"] and namespace["waiting"]["next"]["what"] == "ask"
    assert [f"{hop.store} {hop.what}" for hop in namespace["hops"].itertuples()] == [
        "PFS1 numbered", "PFS1 sent", "PFS2 lost", "PFS2 heard", "PFS2 asked", "PFS1 arrived", "PFS1 answered", "PFS2 arrived",
        "PFS2 applied",
    ]  # fmt: skip
    assert [" ".join(trace.text).replace("<br>", " ") for trace in namespace["trace_plot"].data if trace.text] == [
        "numbered sent", "lost", "heard", "asked", "arrived answered", "arrived applied",
    ]  # fmt: skip
    assert namespace["gaps_by_hand"] == [("PFS1", 3, 7)]
    ranking = namespace["ranking"][["peer", "cost", "offered"]].values.tolist()
    assert ranking == [["PFS3", 5, 3], ["PFS1", 10, 5], ["PFS2", 10, 5]]
    assert namespace["requests_by_hand"] == [("PFS1", "PFS1", 6, 7), ("PFS3", "PFS1", 3, 5)]
    assert namespace["gap_history"][["received", "missing"]].values.tolist() == [
        ["PFS1:1-2,PFS1:8-8,PFS2:1-1,PFS3:1-1", "PFS1:3-7"],
        ["PFS1:1-8,PFS2:1-1,PFS3:1-1", ""],
    ]


@pytest.mark.exhaustive
def test_whatif_notebook_compares_variants_with_baseline(spark: SparkSession) -> None:
    namespace = run("07_what_if.py")
    variants = namespace["outcomes"].set_index("variant")
    assert list(variants.index) == ["baseline", "extra post", "post and outage", "post and 1h timeout"]
    hours = variants["hours"]
    assert hours["post and 1h timeout"] < hours["extra post"] < hours["post and outage"]
    assert variants["difference"]["baseline"] is None
    assert namespace["drained"]["lost_now"] == [{"folder": "/Sales", "numbers": "PFS1:1"}]


@pytest.mark.exhaustive
def test_sites_notebook_rebuilds_a_lost_lake(spark: SparkSession) -> None:
    namespace = run("09_losing_a_site.py")
    expected = {"invoice": b"Payable in 30 days", "offer": b"Ten units at list price"}
    assert namespace["replicated"] == expected
    assert namespace["peers"].set_index("host")["reachable"].to_dict() == {"paris": True, "redmond": False}
    assert namespace["surviving"] == namespace["rebuilt"] == expected | {"reply": b"We accept"}
    assert namespace["held"]["PFS1 before the loss"] == "PFS1:1-3"
    assert namespace["held"]["PFS1 rebuilt"] == namespace["held"]["PFS2"] == "PFS1:1-2,PFS2:1"
    assert namespace["incarnation"] == 2


@pytest.mark.exhaustive
def test_dataframes_notebook_keeps_a_table_current_and_charts_mail(spark: SparkSession) -> None:
    namespace = run("10_dataframes_and_mail.py")
    units = [dict(zip(namespace[name]["product"], namespace[name]["units"], strict=True)) for name in ("before", "after")]
    assert units == [{"desk": 2, "chair": 8, "lamp": 4}, {"desk": 3, "lamp": 4, "shelf": 1}]
    assert namespace["conflict"].conflict and not namespace["third_order"]("PFS1").conflict
    assert namespace["final"]["units"].tolist() == [3, 8, 5, 1]
    assert (namespace["result"].submitted, namespace["changed"]) == (2, 3)
    chart = namespace["chart"].pivot(index="sender", columns="month", values="count")
    assert list(chart.columns) == ["2025-10", "2025-11", "2025-12"]
    assert {sender.partition("@")[0]: tuple(counts) for sender, counts in chart.iterrows()} == namespace["mails_by_month"]


@pytest.mark.exhaustive
def test_table_notebook_merges_an_outage_and_undoes_a_mistake(spark: SparkSession) -> None:
    namespace, merged = run("11_replicating_a_table.py"), {"chair": 45, "desk": 110, "shelf": 80}
    assert [*namespace["copied"].values()] == [{"chair": 45, "desk": 120, "lamp": 30}] * 2
    assert [prices["desk"] for prices in namespace["apart"].values()] == [130, 110]
    assert [*namespace["merged"].values()] == [*namespace["restored"].values()] == [merged] * 2
    assert [*namespace["mistaken"].values()] == [dict.fromkeys(merged, 0)] * 2
    assert namespace["conflicts"][["sku", "price", "_store"]].values.tolist() == [["desk", 130, "redmond"]]
    assert namespace["unsettled"] == 0
    assert namespace["shared_columns"] == {"redmond": ["id", "country", "name"], "paris": ["id", "country"]}
    assert namespace["with_gap"]["paris"] == {"applied": "paris:1,redmond:1:3", "missing": "redmond:2"}
    steps = namespace["backfill_steps"].values.tolist()
    assert steps == [["heard", "redmond", 2, 2, None], ["asked", "redmond", 2, 2, "redmond"]]
    assert [*namespace["backfilled"].values()] == [{"applied": "paris:1,redmond:1-3", "missing": ""}] * 2


def test_every_notebook_has_goals_and_two_exercises() -> None:
    for notebook in sorted(NOTEBOOKS.glob("*.py")):
        text = notebook.read_text()
        assert "# MAGIC You will learn " in text.partition("# COMMAND")[0], notebook.name
        last = text.rpartition("# COMMAND ----------")[2]
        assert "# MAGIC ## Two exercises" in last and "# MAGIC 1. " in last and "# MAGIC 2. " in last, notebook.name
        assert "\nshow(" in text or "\n    show(" in text, f"{notebook.name} shows no picture"
        assert "print(" not in text, f"{notebook.name}: end the cell with the value instead of printing it"


def test_commands_and_functions_named_in_notebooks_exist() -> None:
    mentions = re.findall(r"`([^`\n]+)`", "\n".join(file.read_text() for file in NOTEBOOKS.glob("*.py")))
    commands = [args.split()[1:] for args in mentions if args.startswith("pfspark ")]
    functions = [re.fullmatch(r"(cntext|[Ll]ake)\.(\w+).*", name) for name in mentions]
    assert {args[0] for args in commands} == {"docs", "drain", "set"} and sum(map(bool, functions)) >= 5
    for command, *rest in commands:
        typer.main.get_command(cli.app()).commands[command].make_context(command, [*rest])
        assert command != "docs" or (NOTEBOOKS.parent / "pfspark" / "docs" / f"{rest[0]}.md").is_file()
        assert command != "set" or cntext.run_set(rest[0], "PFS1:1-2", "PFS1:1")
    for match in filter(None, functions):
        assert callable(getattr(cntext if match[1] == "cntext" else Lake, match[2]))
