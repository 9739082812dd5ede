"""Two hosts whose table the first release with a table sync has left in mid-replication.

This module also runs under that release, so it imports only what that has. To record the hosts again, unpack `RELEASE` with
`git archive`, and run `PYTHONPATH=. python -P FILE` in its directory, where `FILE` is the path of this file.
"""

from __future__ import annotations

import os
import pkgutil
import subprocess
import tarfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from unittest.mock import patch

import pytest
from pyspark.sql import SparkSession

import pfspark
from pfspark import Lake
from pfspark.spark.session import open_session
from tests.support.clocks import clock_ahead
from tests.support.hosts import TWO, Sites, declaration
from tests.support.syncs import Killed
from tests.support.table_sync import FOLDER, Copy, commits

RELEASE = "6011ee7"
ARCHIVE = Path(__file__).parents[1] / "golden" / "replicated_table.tar.xz"
"""Unlike a ZIP file, it keeps the exact times of the log files, by which a sync recognizes a table's commits."""
AGE = timedelta(days=400)
"""How far the recording is set back. All timeouts and retention periods have then passed, so a test behaves alike on any day."""
ROWS = """
    SELECT id, TIMESTAMP(at) AS at, DATE(day) AS day, 'old' AS v, DECIMAL(id) / 4 AS price, array(ratio, NULL) AS ratios
    FROM VALUES
        (0, '2025-01-05 08:00:00', '2025-01-05', 1.0D),
        (1, '2025-01-05 08:00:00', '2025-01-06', 0.1D),
        (2, '2025-01-05 00:00:00', '2025-01-05', -0.0D),
        (3, '2025-10-26 00:30:00.000001', '1582-10-10', double('NaN')),
        (4, '2025-10-26 01:30:00.120', '0001-01-01', 1e300D),
        (5, '1500-03-01 12:00:00', '9999-12-31', 0.0D),
        (6, '1969-12-31 23:59:59.999999', '1969-12-31', NULL),
        (7, '+10000-01-01 00:00:00', '+10000-01-01', -2.5D),
        (8, '-0001-01-01 00:00:00.5', '-0001-01-01', 2.0D)
    AS rows(id, at, day, ratio)"""
"""The key is `(at, day)`. The column `id` only lets the tests name a row."""


class CatalogCopy(Copy):
    """A host's table under a name in the catalog. A sync is identified by that name, so the table's files can move."""

    def __init__(self, lake: Lake, host: str, root: Path) -> None:
        [store] = TWO[host]
        super().__init__(lake, store, root / f"{host}_table")
        self.name = f"default.golden_{host}"

    def sync(self, **options) -> dict[str, int]:
        self.notices = []
        options = {"direction": "both", "delete": True, "left_out": lambda _, reason: self.notices.append(reason), **options}
        counts = self.lake.sync_table(self.name, self.store, self.folder, **options)[self.folder]
        return {name: count for name, count in counts.items() if count}


def unpack(root: Path, archive: Path = ARCHIVE) -> None:
    subprocess.run(["tar", "-xf", archive, "-C", root], check=True)  # `tarfile` has no extraction filters before Python 3.11.4


@contextmanager
def golden_host(spark: SparkSession, root: Path, host: str) -> Iterator[CatalogCopy]:
    """Open an unpacked host, point it at its peer, and register its table."""
    with Lake.open(root / host, spark) as lake:
        lake.apply({"hosts": {each: {"lake": str(root / each)} for each in TWO}})
        copy = CatalogCopy(lake, host, root)
        copy.sql(f"CREATE TABLE $t USING delta LOCATION '{copy.path}'")
        try:
            yield copy
        finally:
            copy.sql("DROP TABLE $t")


def _backdate(*directories: Path) -> None:
    """Set the time of each new commit in some Delta tables back by `AGE`."""
    for file in commits(*directories):
        if (modified := file.stat().st_mtime) > time.time() - AGE.total_seconds() / 2:
            os.utime(file, (modified - AGE.total_seconds(),) * 2)


def _replicate(a: CatalogCopy, b: CatalogCopy, warehouse: Path) -> None:
    """A's table has no change feed. The sync creates B's in the `warehouse`, with one."""

    def exchange(copy: CatalogCopy, *statements: str, is_killed: bool = False, **options) -> dict[str, int]:
        def progress(done: int, total: int) -> None:
            _backdate(a.path, warehouse)
            if is_killed and done == total == 2:
                raise Killed

        copy.sql(*statements)
        _backdate(a.path, warehouse)
        copy.lake.run(flush=True)
        return copy.send(progress=progress, **options)

    a.lake.run(flush=True), b.lake.run(flush=True)
    assert exchange(a, f"CREATE TABLE $t USING delta LOCATION '{a.path}' AS {ROWS}", key=["at", "day"]) == {"pulled": 9}
    assert exchange(b) == {"pushed": 9}

    statements = "UPDATE $t SET v = 'loses' WHERE id = 0", "DELETE FROM $t WHERE id = 1"
    assert exchange(a, *statements) == {"pulled": 1, "deleted": 1, "known": 7}
    statements = "ALTER TABLE $t ADD COLUMN note STRING", "UPDATE $t SET v = 'wins', note = 'added' WHERE id IN (0, 2)"
    assert exchange(b, *statements) == {"pulled": 2, "expunged": 1, "known": 6}
    assert exchange(a, "UPDATE $t SET v = 'unconfirmed' WHERE id IN (3, 6)") == {"pulled": 2, "pushed": 2, "known": 4}

    with pytest.raises(Killed):  # it sends one row, and writes two
        exchange(b, "UPDATE $t SET v = 'not pulled' WHERE id = 4", is_killed=True)
    b.lake.run(flush=True)
    a.sql("UPDATE $t SET v = 'not sent' WHERE id = 5")
    assert b.values()[3] == "unconfirmed" and a.conflicts() == b.conflicts() == [(0, "loses", "PFS1", False)]


def _anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leave out the owner, lock files, and the checksums that Hadoop keeps in hidden files."""
    name = Path(member.name).name
    is_needless = name.endswith(".lock") or (name.startswith(".") and name.endswith(".crc"))
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return None if is_needless else member


def record() -> None:
    """Write the `ARCHIVE`."""
    warehouse = Path(mkdtemp())  # pfspark refuses to replicate into the default one
    os.environ["PYSPARK_SUBMIT_ARGS"] = f"--conf spark.sql.warehouse.dir={warehouse} pyspark-shell"
    spark = open_session()
    for module in pkgutil.walk_packages(pfspark.__path__, "pfspark."):  # only loaded modules get the other clock
        if not module.name.endswith("__main__"):
            import_module(module.name)
    with TemporaryDirectory() as directory, patch("socket.gethostname", return_value="somewhere"), clock_ahead(-AGE):
        root = Path(directory)
        declared = declaration(root, TWO, {FOLDER: ["PFS1", "PFS2"]})
        del declared["start"]
        with Sites(spark, declared, datetime.now(UTC) - AGE) as sites:
            a, b = (CatalogCopy(sites.init(host), host, root) for host in TWO)
            _replicate(a, b, warehouse)
        (warehouse / "golden_paris").rename(b.path)
        _backdate(root)
        with tarfile.open(ARCHIVE, "w:xz") as archive:
            for each in sorted(root.iterdir()):
                archive.add(each, each.name, filter=_anonymous)


if __name__ == "__main__":
    record()
