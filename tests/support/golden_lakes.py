"""Unpack and record the golden lakes. `python -m tests.support.golden_lakes` records the one of the current format."""

from __future__ import annotations

import shutil
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.storage.rounds.ledger import FORMAT
from tests.support.lakes import DAY, two_stores

GOLDEN = Path(__file__).parents[1] / "golden"

MAIL = (
    b"From a@example.com Mon Jan  5 08:00:00 2026\n"
    b"From: a@example.com\nSubject: one\nDate: Mon, 5 Jan 2026 09:00:00 +0100\n\nhello\n\n"
)


def golden_lake(format: int, directory: Path) -> Path:
    """Unpack the lake of a format and return its path."""
    shutil.unpack_archive(GOLDEN / f"lake_of_format_{format}.zip", directory / "lake")
    return directory / "lake"


def record(spark: SparkSession | None = None) -> None:
    """Record a lake in which PFS1 lost a message and has just detected the gap."""
    with TemporaryDirectory() as directory, patch("socket.gethostname", return_value="somewhere"):
        path, mbox = Path(directory) / "lake", Path(directory) / "one.mbox"
        mbox.write_bytes(MAIL)
        with Lake.create(path, spark) as lake:
            two_stores(lake)
            lake.run(f"{DAY}00:10:00Z")
            lake.import_mail(mbox, "PFS2", "/Sales", at=f"{DAY}00:11:00Z")
            lake.round(f"{DAY}00:15:00Z")
            lake.round(f"{DAY}00:20:00Z", disconnected=["PFS1"])
            lake.post("PFS2", "/Sales", b"second", name="second", at=f"{DAY}00:22:00Z")
            lake.run(f"{DAY}00:30:00Z")
        for lock in path.glob("*.lock"):
            lock.unlink()
        for commit in path.glob("*/_delta_log/*.json"):  # the first one records the table's location
            commit.write_bytes(commit.read_bytes().replace(directory.encode(), b""))
        shutil.make_archive(str(GOLDEN / f"lake_of_format_{FORMAT}"), "zip", path)


if __name__ == "__main__":
    record()
