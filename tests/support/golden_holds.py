"""Two hosts at which a release has left large first copies, and one table with each kind of hold.

This module also runs under that release, so it imports only what that has. `golden_schemas` says how to record the hosts again.
"""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

import pytest

from pfspark.lake.syncs import Syncs
from pfspark.model.schemas import BASE_SUFFIX, TABLE_RECORDS
from tests.support import golden_schemas
from tests.support.golden_schemas import CatalogSchema
from tests.support.golden_tables import _backdate
from tests.support.syncs import Killed

RELEASE = "08adb6a3"
ARCHIVE = Path(__file__).parents[1] / "golden" / "held_tables.tar.xz"
LARGE = 30_000
"""The fewest rows for which that release lets a first copy stand in for its records."""
LONG_VALUE = "old" * 20
_LARGE_FILES = {"spark.sql.parquet.compression.codec": "uncompressed", "parquet.enable.dictionary": "false"}
"""A pass estimates a table's rows from the size of its files. The archive compresses them instead."""
LIMIT = {"max_delete": 2}
SMALL_TABLES = ("rebuilt", "overwritten", "replaced", "dropped", "approved", "tuned")
FEED = "delta.enableChangeDataFeed = true"
KEYED = f"{FEED}, pfspark.key = 'id'"


def numbered(count: int, value: str = "old") -> str:
    return f"SELECT int(id), '{value}' AS v FROM range(0, {count}, 1, 1)"


def building(table: str, query: str, properties: str = KEYED) -> str:
    return f"CREATE OR REPLACE TABLE $s.{table} USING delta TBLPROPERTIES ({properties}) AS {query}"


def lists(site: CatalogSchema) -> dict[str, str]:
    """Return the ID of each table's list of held entries."""
    return {each["folder"].rpartition("/")[2]: each["list"] for each in Syncs(site.lake).held()}


def count_bases(site: CatalogSchema) -> int:
    """Return the number of tables whose first copy stands in for their records."""
    records = site.spark.read.format("delta").load(f"{site.lake._context.tables.where}/{TABLE_RECORDS}")
    return records.where(records["pair"].endswith(BASE_SUFFIX)).select("pair").distinct().count()


def _replicate(eu: CatalogSchema, us: CatalogSchema) -> None:
    from pfspark.sync.table.steps import writing  # its place in `RELEASE`

    def call(site: CatalogSchema, *statements: str, **options) -> dict[str, dict[str, int]]:
        site.sql(*statements)
        _backdate(eu.path, us.path)
        return site.replicate(**LIMIT, **options)

    def confirm(observed, table, *arguments, original=writing._append_confirmation):
        _backdate(Path(table.detail.location.removeprefix("file:")))
        return original(observed, table.with_latest_history(), *arguments)

    eu.spark.conf.set("spark.databricks.delta.allowArbitraryProperties.enabled", "true")
    statements = (
        *(f"SET {name} = {value}" for name, value in _LARGE_FILES.items()),
        building("orders", numbered(LARGE, LONG_VALUE)),
        building("visits", f"SELECT id DIV 100 AS id, v FROM ({numbered(LARGE, LONG_VALUE)})", FEED),
        *(f"RESET {name}" for name in _LARGE_FILES),
        *(building(each, numbered(6)) for each in SMALL_TABLES),
        "ALTER TABLE $s.tuned SET TBLPROPERTIES (delta.workloadBasedColumns.optimizerStatistics = 'id')",
    )
    sizes = {"orders": LARGE, "visits": LARGE} | dict.fromkeys(SMALL_TABLES, 6)
    with patch.object(writing, "_append_confirmation", confirm):
        assert call(eu, *statements) == {name: {"rows_sent": count} for name, count in sizes.items()}
        assert call(us) == {name: {"rows_written": count} for name, count in sizes.items()} and not us.problems
    assert count_bases(eu) == count_bases(us) == 2
    statements = (
        "INSERT INTO $s.visits VALUES (0, 'unconfirmed')",
        *(building(each, numbered(1, "new")) for each in ("rebuilt", "approved")),
        f"INSERT OVERWRITE $s.overwritten {numbered(1, 'new')}",
        building("replaced", f"SELECT id, length(v) AS v FROM ({numbered(5)})"),
        "DROP TABLE $s.dropped",
    )
    assert call(eu, *statements) == {"visits": {"rows_sent": 1}, "replaced": {"rows_sent": 5}}
    Syncs(eu.lake).approve(lists(eu)["approved"])
    statements = (
        "UPDATE $s.replaced SET v = 'only here' WHERE id = 0",
        "ALTER TABLE $s.tuned SET TBLPROPERTIES (delta.checkpointInterval = 7, delta.parquet.compression.codec = 'snappy')",
    )
    assert call(us, *statements, exclude="visits") == {}
    with patch.object(writing, "_append_confirmation", side_effect=Killed), pytest.raises(Killed):
        call(us, tables="visits")
    assert (lists(eu).keys(), lists(us).keys()) == ({"rebuilt", "overwritten", "dropped", "approved"}, {"replaced"})


if __name__ == "__main__":
    with patch.multiple(golden_schemas, ARCHIVE=ARCHIVE, _replicate=_replicate):
        golden_schemas.record()
