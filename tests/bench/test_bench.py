"""Round times compared with bare Delta appends of the same rows. No timing is asserted.

pytest --bench -s tests/bench
"""

from __future__ import annotations

import re
import resource
import time
from collections.abc import Callable, Sequence
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from pfspark import cnset
from pfspark.config.resources import conf_folder
from pfspark.model.constants import HIERARCHY
from pfspark.replication.advance import advance, output_key
from pfspark.replication.state import ReplicationState
from pfspark.sim import initial_state
from pfspark.sim.scenario import Scenario, parse
from pfspark.spark.data.arrow_keys import TablesByName
from pfspark.spark.data.conversion import local_frame
from pfspark.spark.scratch.spill import FILE_MATERIALIZER
from tests.support.arrow_tables import arrow_outputs, arrow_state
from tests.support.mutation import forget_plans
from tests.support.processes import start_python

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

Outputs = dict[str, pa.Table]
HISTORY_TABLES = ("changes", "messages", "receipts", "state", "replicas", "backfill", "agenda")
QUARTER = timedelta(minutes=15)
HELD = "PFS1:1-10,PFS2:1-20,PFS3:1-30"


def scenario(folders: int, steps: int = 0, name: str = "bench", count: int = 1, holds: str = HELD) -> Scenario:
    """Return three stores that each hold `holds` in every folder. Posts rotate through the stores and folders."""
    stores = ["PFS1", "PFS2", "PFS3"]
    lines = [
        f'name = "{name}"',
        'profile = "exchange_2007"',
        "start = 2026-01-05T00:00:00Z",
        'end = "1000h"',
        'interval = "15m"',
    ]
    lines += [f'[stores.{store}]\nsite = "Redmond"' for store in stores]
    lines += [f'[folders."/F{index}"]\nreplicas = ["PFS1", "PFS2", "PFS3"]\nholds = "{holds}"' for index in range(folders)]
    lines += [
        f'[[steps]]\nat = "0m"\npost = {{ store = "{stores[index % 3]}", folder = "/F{index % folders}", count = {count} }}'
        for index in range(steps)
    ]
    return parse("\n".join(lines), name, conf_folder())


class RoundDriver:
    """Runs the rounds of some organizations in memory, one at a time."""

    def __init__(self, spark: SparkSession, *scenarios: Scenario) -> None:
        rows: dict[str, list[Any]] = {}
        for each in scenarios:
            for name, table_rows in initial_state.build(each).items():
                rows.setdefault(name, []).extend(table_rows)
        self.state = ReplicationState(spark, rows, FILE_MATERIALIZER)
        self.scenarios = scenarios
        self.now = scenarios[0].start

    def round(self, edits: bool = False) -> tuple[float, Outputs]:
        """Run the next round, and return its seconds and outputs."""
        if edits:
            self.state.append("edits", [row for each in self.scenarios for row in initial_state.edits(each, each.steps)])
        clocks = {each.name: initial_state.clock_row(each, self.now, suspended=False) for each in self.scenarios}
        self.now += QUARTER
        began = time.perf_counter()
        outputs = advance(self.state, clocks)
        return time.perf_counter() - began, arrow_outputs(outputs, self.state)

    def warm(self) -> RoundDriver:
        self.round()
        return self


def time_appends(spark: SparkSession, outputs: TablesByName, lake: Path) -> float:
    """Return the seconds that bare appends of the outputs to existing Delta tables take."""
    frames = {}
    for name in HISTORY_TABLES:
        if outputs[name].num_rows:
            frame = local_frame(spark, outputs[name], spark_schema(outputs[name]))
            frame.limit(0).write.format("delta").mode("append").save(str(lake / name))
            frames[name] = frame
    began = time.perf_counter()
    for name, frame in frames.items():
        frame.write.format("delta").mode("append").save(str(lake / name))
    return time.perf_counter() - began


def spark_schema(table: pa.Table) -> Any:
    from pyspark.sql.pandas.types import from_arrow_schema

    return from_arrow_schema(table.schema)


def row_count(outputs: TablesByName) -> int:
    return sum(outputs[name].num_rows for name in HISTORY_TABLES)


def report(label: str, seconds: float, baseline: float | None = None, suffix: str = "") -> None:
    ratio = f", {seconds / baseline:.1f} times the {baseline:.2f} s of bare appends" if baseline else ""
    print(f"\n{label}: {seconds:.2f} s{ratio}{suffix}")


def memory() -> int:
    """Return the peak memory of this process in MB, excluding the JVM."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024


def jvm_memory(spark: SparkSession) -> int:
    """Return the JVM's current resident memory in MB."""
    gateway = spark.sparkContext._gateway
    assert gateway is not None
    [resident] = re.findall(r"^VmRSS:\s*(\d+) kB$", Path(f"/proc/{gateway.proc.pid}/status").read_text(), re.MULTILINE)
    return int(resident) // 1024


def test_idle_round(spark: SparkSession) -> None:
    driver = RoundDriver(spark, scenario(10)).warm()
    durations = []
    for _ in range(3):
        seconds, outputs = driver.round()
        durations.append(seconds)
        assert row_count(outputs) == 0
    report("idle round", min(durations))


def test_small_busy_round(spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Send and receive twenty changes among three stores and ten folders, without and with prepared plans."""
    RoundDriver(spark, scenario(10, 20)).round(edits=True)  # warm-up
    for prepared in (False, True):
        forget_plans(monkeypatch)
        for _ in range(3 if prepared else 1):
            driver = RoundDriver(spark, scenario(10, 20))
            results = {label: driver.round(edits=label == "sending") for label in ("sending", "receiving")}
        for label, (seconds, outputs) in results.items():
            assert outputs["changes" if label == "sending" else "receipts"].num_rows >= 20
            baseline = time_appends(spark, outputs, tmp_path / label)
            report(f"small busy round, {label} ({row_count(outputs)} rows){', prepared plans' * prepared}", seconds, baseline)


def test_hundred_rounds(spark: SparkSession) -> None:
    """Compare the hundredth round with the tenth, at twenty changes per round."""
    driver = RoundDriver(spark, scenario(10, 20))
    durations, peaks = [], []
    for number in range(100):
        edits = initial_state.edits(driver.scenarios[0], driver.scenarios[0].steps)
        driver.state.append("edits", [{**row, "edit_id": f"{row['edit_id']} {number}", "at": driver.now} for row in edits])
        seconds, outputs = driver.round()
        assert outputs["changes"].num_rows >= 20
        durations.append(seconds)
        peaks.append(memory())
    tenth, last = (sorted(durations[end - 5 : end])[2] for end in (10, 100))
    report("round 10", tenth)
    report("round 100", last, None, f", {last / tenth:.2f} times round 10; memory {peaks[9]} then {peaks[99]} MB")


def compare_at_scale(
    spark: SparkSession, label: str, scales: Sequence[int], grow: Callable[[ReplicationState, int], int]
) -> None:
    """Time sending and receiving twenty changes as the state grows. `grow` adds copies and returns the resulting size."""
    RoundDriver(spark, scenario(10, 20)).round(edits=True)  # warm-up
    alone: list[float] = []
    for copies in (0, *scales):
        driver = RoundDriver(spark, scenario(10, 20)).warm()
        size = grow(driver.state, copies)
        durations = []
        for edits in (True, False):
            seconds, outputs = driver.round(edits=edits)
            assert outputs["changes" if edits else "receipts"].num_rows >= 20
            durations.append(seconds)
        alone = alone or durations
        times = " and ".join(f"{one / other:.2f}" for one, other in zip(durations, alone, strict=True))
        rest = f"; receiving {durations[1]:.2f} s: {times} times the baseline; peak {memory()} MB, JVM {jvm_memory(spark)} MB"
        report(f"among {size:,} {label}, sending", durations[0], None, rest)


def add_idle_folders(state: ReplicationState, copies: int) -> int:
    """Add idle copies of every folder, with its replicas, lists and CNSets. Return the total number of replicas."""
    for name in ("folder_properties", "hierarchy", "replica_lists", "replicas", "state"):
        existing = arrow_state(state)[name]
        one = existing.filter(pc.not_equal(existing["folder"], HIERARCHY))
        many = pa.concat_tables([one] * copies or [one.slice(0, 0)]).combine_chunks()
        index = pc.cumulative_sum(pa.repeat(pa.scalar(1, pa.int64()), many.num_rows), start=-1)
        copy = pc.cast(pc.divide(index, max(one.num_rows, 1)), pa.string())
        folder = pc.binary_join_element_wise(many["folder"], copy, "0000")
        state.replace(name, pa.concat_tables([existing, many.set_column(many.column_names.index("folder"), "folder", folder)]))
    return int(arrow_state(state)["replicas"].num_rows)


def test_round_among_idle_folders(spark: SparkSession) -> None:
    """Each idle folder has three replicas."""
    compare_at_scale(spark, "replicas", (1_000, 3_000, 10_000), add_idle_folders)


def test_hierarchy_change(spark: SparkSession) -> None:
    """Send and receive a property change and a rename, among a growing number of folders."""
    alone: list[float] = []
    for copies in (0, 100, 1_000, 10_000):
        driver = RoundDriver(spark, scenario(10)).warm()
        size = add_idle_folders(driver.state, copies)
        [folder, *_] = pc.unique(arrow_state(driver.state)["hierarchy"]["folder"]).to_pylist()
        durations = []
        for nth, properties in enumerate([{"description": "warm"}, {"description": "of old"}, {"name": "New"}]):
            edit = {
                "org": "bench",
                "edit_id": f"said {nth}",
                "store": "PFS1",
                "at": driver.now,
                "written": driver.now,
                "place": nth,
            }
            driver.state.append("edits", [{**edit, "action": "set_folder", "folder": folder, "properties": properties}])
            for _ in range(2):
                seconds, outputs = driver.round()
                assert outputs[output_key("folder_properties")].num_rows
                durations.append(seconds)
        alone = alone or durations
        times = ", ".join(f"{one / other:.2f}" for one, other in zip(durations[2:], alone[2:], strict=True))
        seconds = " and ".join(f"{each:.1f}" for each in durations[2:])
        print(
            f"\nproperty change and rename, sent and received, among {size:,} replicas: {seconds} s: {times} times the baseline"
        )


def test_subtree_deletion(spark: SparkSession) -> None:
    """Send and receive the deletion of the root of a tree with ten subfolders per folder."""
    for count in (100, 1_000, 10_000):
        driver = RoundDriver(spark, scenario(count))
        tables = arrow_state(driver.state)
        ids = sorted(pc.unique(tables["hierarchy"]["folder"]).to_pylist(), key=lambda each: int(each.split(":")[1]))
        parents = {each: ids[(nth - 1) // 10] if nth else "" for nth, each in enumerate(ids)}
        for name, column in (("hierarchy", "parent"), ("folder_properties", "value")):
            rows = tables[name].to_pylist()
            placed = [
                {**row, column: parents[row["folder"]]} if row.get("property", "parent") == "parent" else row for row in rows
            ]
            driver.state.replace(name, placed)
        driver.warm()
        edit = {"org": "bench", "edit_id": "gone", "store": "PFS1", "at": driver.now, "written": driver.now, "place": 1}
        driver.state.append("edits", [{**edit, "action": "delete_folder", "folder": ids[0], "properties": {}}])
        (send_s, deletion), (receive_s, _) = driver.round(), driver.round()
        assert deletion[output_key("hierarchy")].num_rows == count
        print(f"\ndeleting a folder with {count - 1:,} descendants: sending {send_s:.1f} s, receiving {receive_s:.1f} s")


HOLDS = {"PFS1": 10, "PFS2": 20, "PFS3": 30}
"""How many items of each origin every folder holds at the start of `scenario`."""


def add_items(state: ReplicationState, copies: int) -> int:
    """Add copies of every item, under consecutive numbers and at the same replicas. Return the total number of changes."""

    def step(origins: pa.ChunkedArray) -> pa.ChunkedArray:
        return pc.take(pa.array(HOLDS.values()), pc.index_in(origins, value_set=pa.array(HOLDS)))

    existing, ranges = arrow_state(state)["changes"], arrow_state(state)["state"]
    one = existing.filter(pc.not_equal(existing["folder"], HIERARCHY))
    many = pa.concat_tables([one] * copies or [one.slice(0, 0)]).combine_chunks()
    index = pc.cumulative_sum(pa.repeat(pa.scalar(1, pa.int64()), many.num_rows), start=-1)
    cn = pc.add(many["cn"], pc.multiply(pc.add(pc.divide(index, one.num_rows), 1), step(many["origin"])))
    numbered = pc.binary_join_element_wise(many["origin"], pc.cast(cn, pa.string()), ":")
    for name, column in (("cn", cn), ("object", numbered)):
        many = many.set_column(many.column_names.index(name), name, column)
    state.append("changes", many)
    last = pc.add(ranges["cn_max"], pc.multiply(step(ranges["origin"]), copies))
    cn_max = pc.if_else(pc.not_equal(ranges["folder"], HIERARCHY), last, ranges["cn_max"])
    state.replace("state", ranges.set_column(ranges.column_names.index("cn_max"), "cn_max", cn_max))
    return int(arrow_state(state)["changes"].num_rows)


def test_round_among_existing_items(spark: SparkSession) -> None:
    """The items are in the folders that change, which start with sixty each."""
    compare_at_scale(spark, "items", (200, 1_000, 4_000), add_items)


def test_thousand_organizations(spark: SparkSession) -> None:
    """Repeat both sizes to warm up, and report the last run."""
    durations = {}
    for count in (1, 1000) * 4:
        driver = RoundDriver(spark, *[scenario(2, 4, f"org {index}") for index in range(count)])
        durations[count], outputs = driver.round(edits=True)
        assert outputs["changes"].num_rows == 4 * count
    report("one organization", durations[1])
    report("1,000 organizations", durations[1000], None, f", {durations[1000] / durations[1]:.1f} times one")


def test_many_stores(spark: SparkSession) -> None:
    """Time the status exchange a day after a hierarchy change, when each store reports all its peers to every other."""
    baseline = 0.0
    for stores in (3, 30, 300, 1000):
        names = [f"S{nth:03}" for nth in range(stores)]
        lines = ['profile = "exchange_2007"', "start = 2026-01-05T00:00:00Z", 'end = "1000h"', "[stores]"]
        lines += [f'{name} = {{ site = "Redmond" }}' for name in names]
        lines += ["[folders]", f'"/F" = {{ replicas = ["{names[0]}", "{names[1]}"], holds = "{names[0]}:1-9" }}']
        lines += ["[[steps]]", 'at = "0m"', f'create_folder = {{ store = "{names[0]}", path = "/G", replicas = ["{names[1]}"] }}']
        driver = RoundDriver(spark, parse("\n".join(lines), f"of {stores}", conf_folder()))
        for edits in (True, False):
            driver.round(edits)
        driver.now += timedelta(days=1)
        total, deliveries = 0.0, 0
        for _ in range(6):
            seconds, outputs = driver.round()
            total += seconds
            deliveries += sum(map(len, outputs["messages"]["recipients"].to_pylist()))
        assert deliveries >= stores * (stores - 1) and not arrow_state(driver.state)["in_flight"].num_rows
        baseline = baseline or total
        report(
            f"status exchange among {stores} stores, {deliveries:,} deliveries",
            total,
            suffix=f", {total / baseline:.1f} times as long as with 3 stores",
        )
    print(f"  python: {memory()} MB, java: {jvm_memory(spark)} MB")


def time_million_gaps(spark: SparkSession, directory: Path) -> None:
    """Compute the gaps of a million bigint keys, from Parquet to Parquet. The first run is a warm-up."""
    from pyspark.sql import functions as F

    pairs = spark.range(1_000_000).select(F.col("id").alias("pair"))
    reported, applied = str(directory / "heard"), str(directory / "held")
    pairs.selectExpr("pair", "1L as cn_min", "20 + pair % 7 as cn_max").write.parquet(reported)
    pairs.selectExpr(
        "pair", "inline(array(named_struct('cn_min', 1L, 'cn_max', 11L), named_struct('cn_min', 17L, 'cn_max', 17L)))"
    ).write.parquet(applied)
    for nth in range(2):
        began = time.perf_counter()
        spark.read.parquet(reported).write.parquet(str(directory / f"copied {nth}"))
        bare = time.perf_counter() - began
        began = time.perf_counter()
        gaps = cnset.subtract(spark.read.parquet(reported), spark.read.parquet(applied), ["pair"])
        gaps.write.parquet(str(directory / f"holes {nth}"))
        seconds = time.perf_counter() - began
    assert spark.read.parquet(str(directory / "holes 1")).count() == 2_000_000  # 12-16 and 18-...
    report("gaps of 1,000,000 pairs", seconds, None, f", {seconds / bare:.1f} times the {bare:.2f} s of copying the sets")


BULK_SCRIPT = """
import sys
from pathlib import Path
from pfspark.spark.session import open_session
from tests.bench.test_bench import time_million_gaps
time_million_gaps(open_session(small=False), Path(sys.argv[1]))
"""


def test_gaps_of_a_million_pairs(tmp_path: Path) -> None:
    """Runs in a separate JVM with the settings for large data."""
    child = start_python(BULK_SCRIPT, str(tmp_path))
    output, _ = child.communicate()
    print(output)
    assert child.returncode == 0


def test_hundred_thousand_items(spark: SparkSession, tmp_path: Path) -> None:
    """100,000 items posted at one store, replicated to two others."""
    story = scenario(1, 1, count=100_000)
    driver = RoundDriver(spark, story)
    sent, outputs = driver.round(edits=True)
    assert outputs["changes"].num_rows == 100_000
    report("100,000 items posted", sent, time_appends(spark, outputs, tmp_path))
    received, outputs = driver.round()
    report("100,000 items received at two stores", received, None, f", {row_count(outputs)} rows")
    state = [
        row for row in arrow_state(driver.state)["state"].to_pylist() if row["entry"] == "applied" and row["cn_max"] > 100_000
    ]
    assert {row["store"] for row in state} == {"PFS1", "PFS2", "PFS3"}
