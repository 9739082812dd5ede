"""Ten stores in five sites go through the creation of their folders, an outage, backfill and a day of status messages.

pytest --bench -s tests/bench/test_organization.py [--bench-folders 10000 --bench-folders 30000]

The organization has the profile `exchange_2007` and one local lake. Each folder has three replicas in three sites, and gets ten
items. Each size is compared with the first, which also pays for warming up the JVM. No timing is asserted.

Both sizes together take 30 minutes, and the task time of each step is printed. Backfill and status messages are limited by
reading the state tables that exceed the driver cache, such as `folder_properties`, which has 60 rows per folder.
"""

import time
from datetime import UTC, datetime, timedelta

from pfspark import Lake
from tests.support.task_metrics import executed_stages, profile

START, HOUR = datetime(2026, 1, 5, tzinfo=UTC), timedelta(hours=1)
STORES = [f"PFS{number}" for number in range(1, 11)]
OFFLINE = STORES[-1]
FOLDERS_PER_DEPARTMENT, ITEMS = 100, 10
DEFAULT_SIZES = [10_000, 30_000]


def replica_lists(count):
    """Return the stores of each folder, by path. Every hundredth folder is the parent of the next 99."""
    lists = {}
    for number in range(count):
        department, position = divmod(number, FOLDERS_PER_DEPARTMENT)
        path = f"/Department {department}" + (f"/Project {position}" if position else "")
        lists[path] = [STORES[(number + offset) % len(STORES)] for offset in (0, 3, 6)]
    return lists


def declaration(folders):
    return {
        "profile": "exchange_2007",
        "start": START,
        "stores": {store: {"site": f"Site{index // 2}"} for index, store in enumerate(STORES)},
        "folders": {path: {"replicas": stores} for path, stores in folders.items()},
    }


def post(lake, spark, folders, numbers, at):
    """Post the items with these numbers to every folder, at its first replica that stays online."""
    rows_by_store = {}
    for path, stores in folders.items():
        author = next(store for store in stores if store != OFFLINE)
        rows_by_store.setdefault(author, []).extend((path, f"item {each}", f"{each} in {path}") for each in numbers)
    for store, rows in rows_by_store.items():
        lake.submit(spark.createDataFrame(rows, "folder string, name string, body string"), store, at=at)


def replicate(spark, path, count):
    """Return the seconds that the rounds of each stage take. Submissions and checks are not timed."""
    folders, seconds = replica_lists(count), {}

    def run_stage(name, hours, **options):
        with executed_stages(spark) as stages:
            started = time.perf_counter()
            rounds = lake.run(until=START + hours * HOUR, **options)
            seconds[name] = time.perf_counter() - started
        print(f"\n{count:,} folders, {name}: {seconds[name]:.0f} s, {rounds} rounds\n{profile(stages, 2)}", flush=True)

    with Lake.create(path, spark) as lake:
        lake.apply(declaration(folders), at=START)
        run_stage("creation", 2)
        post(lake, spark, folders, range(ITEMS - 1), START + 3 * HOUR)
        run_stage("outage", 4, disconnected=[OFFLINE])
        assert lake.items(OFFLINE).count() == 0
        post(lake, spark, folders, [ITEMS - 1], START + 5 * HOUR)  # its message reveals the gap
        run_stage("backfill", 20)
        assert lake.items(OFFLINE).count() == ITEMS * sum(OFFLINE in stores for stores in folders.values())
        run_stage("status", 44)
        assert lake.status()["converged"]
    return seconds


def test_ten_stores(spark, tmp_path, pytestconfig):
    sizes = pytestconfig.getoption("--bench-folders") or DEFAULT_SIZES
    first, *others = [replicate(spark, tmp_path / str(count), count) for count in sizes]
    for count, seconds in zip(sizes[1:], others, strict=True):
        ratios = ", ".join(f"{name} {seconds[name] / first[name]:.1f}" for name in first)
        print(f"{count:,} folders, relative to {sizes[0]:,}: {ratios}")
