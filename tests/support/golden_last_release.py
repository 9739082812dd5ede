"""Two hosts that version 0.4.0 has left with each kind of hold, stored limits of calls, and manifests of formats 4 and 5.

This module also runs under that release, so it imports only what that has. `golden_schemas` says how to record the hosts again.
That takes a virtual environment with the release's extra `test` and its Delta, because Delta 4.5 refuses a constraint.
"""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from pkgutil import resolve_name
from unittest.mock import patch

import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from pfspark import Lake
from pfspark.lake.syncs import Syncs
from pfspark.model.constants import ROW_BATCH
from tests.support import golden_schemas
from tests.support.golden_holds import FEED, KEYED, LIMIT, building, lists, numbered
from tests.support.golden_schemas import CatalogSchema
from tests.support.golden_tables import _backdate
from tests.support.syncs import Killed
from tests.support.table_sync import Copy, forget_logs

RELEASE = "fa0b01db"
ARCHIVE = Path(__file__).parents[1] / "golden" / "last_release.tar.xz"
SECRET = "s3cr3t"
"""Starts each value that must enter no lake."""
HELD_AT_EU = {"deleted", "deleted_log", "arriving", "overwritten", "rebuilt", "dropped", "repaired", "doubled"}
HELD_AT_US = {"replaced", "former", "first", "doubled"}
TABLES = sorted({*HELD_AT_EU, *HELD_AT_US, "approved", "forked", "listed", "one_way", "conflicting", "coded", "unconfirmed"})
"""The tables that replicate. EU also has `salaries`, and US `drafts`."""
_CONFIRM = "pfspark.sync.table.applying.writing._append_confirmation"
"""Its place in `RELEASE`."""
_KEYLESS = {"deleted_log", "doubled", "unconfirmed"}
_DECLARED = {"schemas": {"sales": {"tables": {"listed": {"columns": ["id", "v"]}, "one_way": {"writers": ["eu"]}}}}}


def formats(site: CatalogSchema, table: str) -> set[int]:
    """Return the formats of the manifests that a site's lake has for a table."""
    copy = Copy(site.lake, site.name.rpartition("_")[2], site.path / table, f"/sales/{table}")
    return {json.loads(each[ROW_BATCH])["format"] for each in copy.batches()}


def _call(site: CatalogSchema, *statements: str, **options) -> dict[str, dict[str, int]]:
    site.sql(*statements)
    _backdate(site.path)
    return site.replicate(**options)


def _fork(eu: CatalogSchema, us: CatalogSchema) -> None:
    """Restore the lake of US during an outage, and replicate until US has withdrawn its second history."""
    eu_lake, us_lake, backup, away = (eu.path.with_name(each) for each in ("eu", "us", "backup", "away"))

    def call_us(*statements: str) -> None:
        with Lake.open(us_lake, us.spark) as us.lake:
            _call(us, *statements, tables="forked")

    us.lake.close()
    _call(eu, building("forked", numbered(6)), **LIMIT), call_us()
    shutil.copytree(us_lake, backup)
    call_us("UPDATE $s.forked SET v = 'first' WHERE id = 0"), _call(eu, **LIMIT)
    shutil.rmtree(us_lake), backup.rename(us_lake), eu_lake.rename(away), forget_logs(us.spark)
    call_us("UPDATE $s.forked SET v = 'second' WHERE id = 1")
    away.rename(eu_lake)
    us.lake = Lake.open(us_lake, us.spark)
    for _ in range(5):
        _call(us, tables="forked")
        if 4 in formats(us, "forked"):
            return
        _call(eu, **LIMIT)
    raise AssertionError("US has withdrawn nothing.")


def _lose_first_file(site: CatalogSchema, table: str) -> None:
    next(each for each in (site.path / table).glob("*.parquet") if 0 in pq.read_table(each)["id"].to_pylist()).unlink()
    DeltaTable(site.path / table).repair()
    forget_logs(site.spark)


def _call_eu(eu: CatalogSchema, *statements: str) -> dict[str, dict[str, int]]:
    return _call(eu, *statements, exclude=["salaries", "forked"], **LIMIT)


def _hold_at_source(eu: CatalogSchema, us: CatalogSchema) -> None:
    """Create the other tables, make the changes that EU holds without any of US, and give US its copies."""
    queries = {name: numbered(6) for name in TABLES if name != "forked"} | {
        "listed": f"SELECT *, '{SECRET} eu ' || id AS tax FROM ({numbered(6)})",
        "repaired": "SELECT int(id), 'old' AS v FROM range(0, 6, 1, 3)",
        "salaries": numbered(1, SECRET),
    }
    eu.lake.apply(_DECLARED), us.lake.apply(_DECLARED)
    _call_eu(
        eu,
        *(building(name, query, FEED if name in _KEYLESS else KEYED) for name, query in queries.items()),
        "ALTER TABLE $s.coded ADD CONSTRAINT coded CHECK (split_part(v, '-', 1) != '')",
    )
    own_rows = "SELECT int(id), 'us' AS v FROM range(5, 7, 1, 1)"
    _call(us, building("first", own_rows), building("drafts", numbered(1, SECRET)), tables=TABLES)
    _lose_first_file(eu, "repaired")
    _call_eu(
        eu,
        *(f"DELETE FROM $s.{each} WHERE id > 0" for each in ("deleted", "deleted_log", "approved")),
        *(f"UPDATE $s.{each} SET v = 'eu' WHERE id = 0" for each in ("conflicting", "doubled")),
        *(f"DROP TABLE $s.{each}" for each in ("dropped", "former")),
        f"INSERT OVERWRITE $s.overwritten {numbered(1, 'new')}",
        building("rebuilt", numbered(1, "new")),
        building("replaced", f"SELECT id, length(v) AS v FROM ({numbered(5)})"),
    )
    for _ in range(3):  # US has to ask for the rows of the tables that its earlier calls did not name
        _call(us, tables=TABLES), _call_eu(eu)


def _diverge(eu: CatalogSchema, us: CatalogSchema) -> None:
    """Make the changes that a site holds because of the other's."""
    rivals = ("conflicting", "doubled")
    Syncs(eu.lake).approve(lists(eu)["former"])
    _call_eu(eu, *(f"UPDATE $s.{each} SET v = 'eu' WHERE id = 1" for each in rivals), building("replaced", numbered(5, "new")))
    statements = (
        *(f"UPDATE $s.{each} SET v = 'us' WHERE id = 1" for each in rivals),
        "UPDATE $s.replaced SET v = 9 WHERE id = 0",
        "DELETE FROM $s.arriving WHERE id > 0",  # US has no `LIMIT`, and so sends this
        "ALTER TABLE $s.listed ADD COLUMN note STRING",
        f"UPDATE $s.listed SET note = '{SECRET} us ' || id",
    )
    _call(us, *statements, tables=TABLES)
    _call_eu(eu, building("former", numbered(1, "new")), "INSERT INTO $s.unconfirmed VALUES (6, 'once')")
    _call(us, tables="former")


def _leave_unfinished(eu: CatalogSchema, us: CatalogSchema) -> None:
    """Leave a write unconfirmed, a verdict pending, and changes on their way."""
    with patch(_CONFIRM, side_effect=Killed), pytest.raises(Killed):
        _call(us, tables="unconfirmed")
    sent = _call_eu(eu, *(f"UPDATE $s.{each} SET v = 'sent' WHERE id = 0" for each in ("listed", "one_way", "coded")))
    Syncs(eu.lake).approve(lists(eu)["approved"])
    us.sql(*(f"UPDATE $s.{each} SET v = 'unsent' WHERE id = 1" for each in ("listed", "one_way")))
    assert sent == {name: {"rows_sent": 1} for name in ("listed", "one_way", "coded")}
    assert (lists(eu).keys(), lists(us).keys()) == (HELD_AT_EU | {"approved"}, HELD_AT_US)
    assert 4 in formats(eu, "forked") and formats(eu, "listed") == {5}
    us.lake.close()


def _replicate(eu: CatalogSchema, us: CatalogSchema) -> None:
    def confirm(observed, table, *arguments):
        _backdate(Path(table.detail.location.removeprefix("file:")))
        return original(observed, table.with_latest_history(), *arguments)

    original = resolve_name(_CONFIRM)
    with patch(_CONFIRM, confirm):
        for step in _fork, _hold_at_source, _diverge, _leave_unfinished:
            step(eu, us)


if __name__ == "__main__":
    with patch.multiple(golden_schemas, ARCHIVE=ARCHIVE, _replicate=_replicate):
        golden_schemas.record()
