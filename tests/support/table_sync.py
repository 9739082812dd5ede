"""Tables at several sites, for the tests of `sync --as table`."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from pfspark import Lake
from pfspark.lake.syncs import Syncs
from pfspark.model.constants import ROW_BATCH
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import TableSum
from pfspark.sync.table.delta import table_writes
from tests.support.shortcuts import assert_no_shortcuts
from tests.support.syncs import Killed, held, lake_with_stores
from tests.support.templates import built_once

FOLDER = "/Shared"
FEED = {"delta.enableChangeDataFeed": "true"}
MAPPING = "ALTER TABLE $t SET TBLPROPERTIES (delta.columnMapping.mode = 'name')"
OLD = dict.fromkeys(range(10), "old")
"""The values of A's table in `paired_tables`."""


class Copy:
    """One site's table. `notices` has what its last pass left out."""

    def __init__(self, lake: Lake, store: str, path: Path, folder: str = FOLDER) -> None:
        self.lake, self.store, self.path, self.folder, self.name = lake, store, path, folder, f"delta.`{path}`"
        self.spark, self.notices = lake._context.tables.spark, []

    def create(self, query: str, properties: dict[str, str] = FEED, *, verb: str = "CREATE") -> Copy:
        pairs = ", ".join(f"'{name}' = '{value}'" for name, value in properties.items())
        self.spark.sql(f"{verb} TABLE {self.name} USING delta {f'TBLPROPERTIES ({pairs})' if pairs else ''} AS {query}")
        return self

    def in_new_folder(self, name: str, stores: str, **properties) -> list[Copy]:
        """Return a table for each store in another folder of this lake. None exists yet."""
        self.lake.folder_create(stores[0], f"/{name}", [*stores], **properties)
        return [Copy(self.lake, store, self.path.with_name(f"{name}_{store}"), f"/{name}") for store in stores]

    def detail(self):
        return self.spark.sql(f"DESCRIBE DETAIL {self.name}").first()

    def sql(self, *statements: str) -> None:
        """Run statements in which `$t` stands for the table."""
        for each in statements:
            self.spark.sql(each.replace("$t", self.name))

    def sync(self, **options) -> dict[str, int]:
        """Make a pass, by default in both directions and with deletions. Return the counts that are not zero."""
        self.notices = []
        options = {"direction": "both", "delete": True, "left_out": lambda _, reason: self.notices.append(reason), **options}
        return {
            name: count
            for name, count in self.lake.sync_table(self.path, self.store, self.folder, **options)[self.folder].items()
            if count
        }

    def send(self, **options) -> dict[str, int]:
        """Make a pass and flush."""
        counts = self.sync(**options)
        self.lake.run(flush=True)
        return counts

    def merge(self, **options) -> dict[str, int]:
        """Make a first pass, which must be held. Approve it, and `send`."""
        assert self.sync(**options) == {"unkept": 1} and "its first pass" in self.notices[0]
        Syncs(self.lake).approve(held(self.lake, self.store)[0])
        return self.send(**options)

    @property
    def version(self) -> int:
        return max(int(file.stem) for file in (self.path / "_delta_log").glob("?" * 20 + ".json"))

    def rows(self, *columns: str) -> list[tuple]:
        return sorted(map(tuple, self.spark.table(self.name).select(*columns or "*").collect()), key=str)

    def alter_file(self, column: str, value, **options) -> None:
        """Change the first row of a data file, without a commit. The file must not grow, which Parquet's `options` can ensure."""
        file = self.path / self.spark.table(self.name).inputFiles()[0].rpartition("/")[2]
        rows, size = pq.read_table(file), file.stat().st_size
        changed = pc.if_else([index == 0 for index in range(rows.num_rows)], value, rows[column])
        pq.write_table(rows.set_column(rows.schema.names.index(column), column, changed), file, store_schema=False, **options)
        file.with_name(f".{file.name}.crc").unlink()
        footer = file.read_bytes()
        assert len(footer) <= size
        length = int.from_bytes(footer[-8:-4], "little") + 8
        file.write_bytes(footer[:-length] + bytes(size - len(footer)) + footer[-length:])  # Delta relies on the file's size

    def read_by_delta_rs(self):
        return DeltaTable(self.path).to_pyarrow_table(engine="datafusion")

    def values(self, column: str = "v") -> dict:
        """Return one column by the key `id`, which must be unique."""
        rows = self.rows("id", column)
        assert len(dict(rows)) == len(rows), rows
        return dict(rows)

    def conflicts(self, *columns: str) -> list[tuple]:
        listed = self.lake.row_conflicts(self.store, self.folder).select(*columns or ("id", "v"), "_store", "_deleted")
        return sorted(map(tuple, listed.collect()), key=str)

    def batches(self) -> list[dict[str, str]]:
        """Return the properties of the store's undeleted batches."""
        items = self.lake.items(self.store, self.folder).where("not deleted").select("properties").collect()
        properties = (each if isinstance(each, dict) else {one["name"]: one["value"] for one in each} for (each,) in items)
        return [each for each in properties if ROW_BATCH in each]


def at_write(action, *, after=False):
    """Return a `progress` function that acts once, just before or after a pass first sends or writes rows."""
    actions = [action]
    return lambda done, total: bool(done) == after and actions and actions.pop()()


def forget_logs(spark) -> None:
    """Empty Delta's cache, after the files of a table were changed behind its back."""
    spark._jvm.org.apache.spark.sql.delta.DeltaLog.clearCache()


def kill():
    assert_no_shortcuts()
    raise Killed


@contextmanager
def session_setting(spark, name: str, value: str) -> Iterator[None]:
    previous = spark.conf.get(name)
    spark.conf.set(name, value)
    try:
        yield
    finally:
        spark.conf.set(name, previous)


@contextmanager
def appending_during_each_merge(copy: Copy, row: str) -> Iterator[list[int]]:
    """Append a row with a new `key` after each MERGE of the sync has begun and before it commits. Yield the keys.

    The MERGE's source waits on an executor for a file, which appears once the append is done.
    """
    keys, run_merge = [], table_writes._run_merge

    def merge_and_append(spark, statement):
        keys.append(100 + len(keys))
        started, appended = (copy.path.with_name(f"{name} {keys[-1]}") for name in ("started", "appended"))

        def wait(batches):
            started.touch()
            for _ in range(1200):
                if appended.exists():
                    break
                time.sleep(0.1)
            yield from batches

        view = statement.partition("USING ")[2].split()[0]
        rows = spark.table(view)
        rows.coalesce(1).mapInArrow(wait, rows.schema).createOrReplaceTempView("waiting_writes")
        with ThreadPoolExecutor(1) as pool:
            merge = pool.submit(run_merge, spark, statement.replace(view, "waiting_writes"))
            while not (started.exists() or merge.done()):
                time.sleep(0.1)
            copy.sql(f"INSERT INTO $t VALUES {row.format(key=keys[-1])}")
            appended.touch()
            merge.result()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(table_writes, "_run_merge", merge_and_append)
        yield keys


def checksums(lake: Lake) -> dict[str, TableSum]:
    """Return what a lake publishes about its tables for the other sites, by the path of each table's folder."""
    return {each.folder: each.table.sum for each in sync_health.read(lake._context.tables.snapshot()) if each.table}


def commits(*directories: Path) -> set[Path]:
    """Return the commit files of all Delta tables in some directories."""
    return {file for each in directories for file in Path(each).rglob("_delta_log/*.json")}


@contextmanager
def paired_tables(spark, tmp_path_factory, root: Path) -> Iterator[tuple[Copy, Copy, Copy]]:
    """Yield the tables of the stores A, B and C of one lake. Only A's exists, with the keys 0 to 9. None is synchronized."""

    def build(path: Path) -> None:
        with lake_with_stores(path / "lake", spark, "ABC") as lake:
            Copy(lake, "A", path / "a").create("SELECT int(id), 'old' AS v FROM range(0, 10, 1, 1)")

    shutil.copytree(built_once(tmp_path_factory, "tables", build), root, dirs_exist_ok=True)
    with Lake.open(root / "lake", spark) as lake:
        yield Copy(lake, "A", root / "a"), Copy(lake, "B", root / "b"), Copy(lake, "C", root / "c")
