"""Two hosts whose schema the first release with `replicate` has left in mid-replication.

This module also runs under that release, so it imports only what that has. To record the hosts again, unpack `RELEASE` with
`git archive`, and run `PYTHONPATH=. python -P FILE` in its directory, where `FILE` is the path of this file.
"""

from __future__ import annotations

import pkgutil
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import pytest
from pyspark.sql import SparkSession

import pfspark
from pfspark import Lake
from pfspark.spark.session import open_session
from tests.support.clocks import clock_ahead
from tests.support.golden_tables import AGE, _anonymous, _backdate
from tests.support.hosts import Sites
from tests.support.syncs import Killed

RELEASE = "86ae50b9"
ARCHIVE = Path(__file__).parents[1] / "golden" / "replicated_schema.tar.xz"
HOSTS = ("eu", "us")


class CatalogSchema:
    """A host's schema in the catalog. Its syncs are identified by that name, so its files can move."""

    def __init__(self, spark: SparkSession, lake: Lake, host: str, root: Path) -> None:
        self.spark, self.lake, self.name, self.path = spark, lake, f"spark_catalog.golden_{host}", root / f"{host}_tables"
        self.problems: dict[str, str] = {}
        self.sql(f"CREATE SCHEMA $s LOCATION '{self.path}'")

    def sql(self, *statements: str) -> None:
        for each in statements:
            self.spark.sql(each.replace("$s", self.name))

    def replicate(self, **options) -> dict[str, dict[str, int]]:
        """Make a call, and return the counts that are not zero of the tables that have any."""
        results = self.lake.replicate(self.name, folder="/sales", **options)
        self.problems = {name: problem for name, each in results.items() if (problem := each.pop("problem"))}
        return {name: counts for name, each in results.items() if (counts := {key: n for key, n in each.items() if n})}

    def contents(self) -> dict[str, list[list]]:
        return {name: sorted(map(list, self.spark.table(f"{self.name}.{name}").collect())) for name in ("events", "products")}


@contextmanager
def golden_schema(spark: SparkSession, root: Path, host: str) -> Iterator[CatalogSchema]:
    """Open an unpacked host, point it at its peer, and register its tables."""
    with Lake.open(root / host, spark) as lake:
        lake.apply({"hosts": {each: {"lake": str(root / each)} for each in HOSTS}})
        schema = CatalogSchema(spark, lake, host, root)
        schema.sql(*(f"CREATE TABLE $s.{each.name} USING delta LOCATION '{each}'" for each in schema.path.iterdir()))
        try:
            yield schema
        finally:
            tables = schema.path.rename(schema.path.with_name("kept"))  # dropping the schema would delete its directory
            schema.sql("DROP SCHEMA $s CASCADE")
            tables.rename(schema.path)


def _replicate(eu: CatalogSchema, us: CatalogSchema) -> None:
    from pfspark.sync.table.steps import writing  # its place in `RELEASE`

    def call(site: CatalogSchema, *statements: str, **options) -> dict[str, dict[str, int]]:
        site.sql(*statements)
        _backdate(eu.path, us.path)
        return site.replicate(keys={"products": "sku"}, **options)

    def confirm(observed, table, *arguments, original=writing._append_confirmation):
        _backdate(Path(table.detail.location.removeprefix("file:")))
        return original(observed, table.with_latest_history(), *arguments)

    feed = "TBLPROPERTIES (delta.enableChangeDataFeed = true)"
    statements = (
        f"CREATE TABLE $s.products (sku STRING, price INT NOT NULL) USING delta {feed}",
        "INSERT INTO $s.products VALUES ('chair', 45), ('desk', 120), ('lamp', 15)",
        "CREATE TABLE $s.events USING delta AS SELECT explode(array('click', 'click', 'view')) AS kind",
    )
    with patch.object(writing, "_append_confirmation", confirm):
        assert call(eu, *statements) == {"events": {"rows_sent": 3}, "products": {"rows_sent": 3}}
        assert call(us) == {"events": {"rows_written": 3}, "products": {"rows_written": 3}}
        assert call(eu, "INSERT INTO $s.events VALUES ('click')") == {"events": {"rows_sent": 1}}
    with patch.object(writing, "_append_confirmation", side_effect=Killed), pytest.raises(Killed):
        call(us, tables="events")
    statements = "UPDATE $s.products SET price = 110 WHERE sku = 'desk'", "DELETE FROM $s.events WHERE kind = 'view'"
    assert call(eu, *statements) == {"events": {"deletions_sent": 1}, "products": {"rows_sent": 1}}
    eu.sql("DELETE FROM $s.products WHERE sku = 'lamp'")
    us.sql("INSERT INTO $s.events VALUES ('click')")


def record() -> None:
    """Write the `ARCHIVE`."""
    spark = open_session()
    for module in pkgutil.walk_packages(pfspark.__path__, "pfspark."):  # only loaded modules get the other clock
        if not module.name.endswith("__main__"):
            import_module(module.name)
    with TemporaryDirectory() as directory, patch("socket.gethostname", return_value="somewhere"), clock_ahead(-AGE):
        root = Path(directory)
        declared = {"profile": "modern", "hosts": {each: {"lake": str(root / each)} for each in HOSTS}}
        with Sites(spark, declared, datetime.now(UTC) - AGE) as sites:
            _replicate(*(CatalogSchema(spark, sites.init(host), host, root) for host in HOSTS))
        _backdate(root)
        with tarfile.open(ARCHIVE, "w:xz") as archive:
            for each in sorted(root.iterdir()):
                archive.add(each, each.name, filter=_anonymous)


if __name__ == "__main__":
    record()
