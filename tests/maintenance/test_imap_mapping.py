"""Queries, audits, repairs, maintenance and backups of a lake that has the optional table `imap_mapping`."""

from __future__ import annotations

import hashlib
import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import uuid4

import pytest

from pfspark.errors import DamageError, LakeError, RefusedError
from pfspark.lake import Lake
from pfspark.lake.maintenance import apply_repairs, plan_repairs
from pfspark.maintenance import mapping_rows
from pfspark.maintenance.repair import optional_tables
from pfspark.model.schemas import IMAP_MAPPING, OPTIONAL_TABLES
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.scratch.checkpoint import CHECKPOINTS
from pfspark.storage.backends.spark.writer import SparkWriter
from pfspark.storage.backup import backup_files
from pfspark.storage.delta import table_creation
from pfspark.storage.delta.delta_log import LOG, Log, commit_name
from pfspark.storage.tables import Tables
from tests.support.lakes import DAY, SimulatedCrash, crash_at, failed_checks, two_stores
from tests.support.retained_files import retentions
from tests.support.selection import only

pytestmark = pytest.mark.integration

LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)
BODY = hashlib.sha256(b"first").hexdigest()


def row(kind, id, uid=0, minute=0, **values):
    key = {"org": "default", "store": "PFS1", "endpoint": "ann@localhost:143", "kind": kind, "id": id, "uid": uid}
    return {**key, "deleted": False, "at": LONG_AGO + timedelta(minutes=minute), **values}


KEPT = [row("mailbox", "a", minute=1, path=["Büro"]), row("message", "a", 1, 1), row("message", "a", 3, 2), row("body", BODY)]
UNUSED = [row("message", "b", 1), row("body", "0" * 64, store=None)]
"""Current rows that maintenance removes."""
HIDDEN = [
    row("mailbox", "a"), row("message", "a", 1),
    row("message", "a", 2), row("message", "a", 2, 1, deleted=True),
    row("message", "a", 3, 1, deleted=True),
    row("mailbox", "b"), row("mailbox", "b", minute=1, deleted=True),
]  # fmt: skip
ALL = [*HIDDEN, *KEPT, *UNUSED]


def ids(rows):
    rows = rows if isinstance(rows, list) else rows.toArrow().to_pylist()
    return sorted((each["kind"], each["id"], each["uid"], each["at"]) for each in rows)


def append(lake, *rows):
    tables = lake._context.tables
    table_creation.add_tables(tables, [IMAP_MAPPING])
    tables.writer.append(IMAP_MAPPING, rows_of(IMAP_MAPPING, rows))


def fill(lake):
    append(lake, *HIDDEN)
    append(lake, *KEPT, *UNUSED)


def retain_like_an_earlier_release(lake):
    lake._context.tables.settings.update(IMAP_MAPPING, table_creation.retention(lake._context.tables))


def stored(where, spark):
    """Return the rows of a local lake's mapping without running Spark."""
    tables = Tables.open(spark, where)
    assert tables.damaged_files() == []
    return ids(tables.snapshot().arrow(IMAP_MAPPING).to_pylist())


def last_file(table):
    [name] = (log := Log(table)).commit(log.latest).added
    return table / name


def repair(lake, *, unreadable=False):
    remedies = plan_repairs(lake._context, unreadable=unreadable)
    apply_repairs(lake._context, remedies)
    return [each.what for each in remedies]


@pytest.fixture
def plain(copy_one_round_lake, spark):
    with Lake.open(copy_one_round_lake("lake"), spark) as lake:
        yield lake


@pytest.fixture
def mapped(plain):
    fill(plain)
    return plain


@pytest.fixture
def table(mapped):
    return Path(mapped._context.where) / IMAP_MAPPING


def check_queries(lake):
    names, query = OPTIONAL_TABLES[IMAP_MAPPING].names, f"TABLE {IMAP_MAPPING}"
    number = lake._context.tables.snapshot().row.round
    assert (tuple(lake.table(IMAP_MAPPING).columns), ids(lake.sql(query))) == (names, [])
    assert not lake._context.tables.log.exists(IMAP_MAPPING)
    fill(lake)
    append(lake, later := row("message", "a", 1, deleted=True, at=datetime.now(UTC)))
    assert ids(lake.table(IMAP_MAPPING)) == ids([*ALL, later])
    assert ids(lake.table(IMAP_MAPPING, number)) == ids(ALL)
    assert ids(lake.sql(query)) == ids([each for each in (*KEPT, *UNUSED) if each != KEPT[1]])
    assert ids(lake.sql(query, number)) == ids([*KEPT, *UNUSED])
    assert lake.sql(query).columns == [name for name in names if name != "deleted"]
    return [*ALL, later]


@pytest.mark.exhaustive
def test_queries_return_all_or_current_rows(plain):
    check_queries(plain)


@pytest.mark.data_loss
def test_concurrent_first_syncs_create_one_table(plain, spark):
    rows = [row("mailbox", str(number)) for number in range(4)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda each: append(Lake.open(plain._context.where, spark), each), rows))
    log = Log(Path(plain._context.where) / IMAP_MAPPING)
    assert (stored(plain._context.where, spark), log.latest) == (ids(rows), 4)


@pytest.mark.data_loss
def test_other_table_of_that_name_is_left_alone(plain, spark, tmp_path):
    shutil.copytree(Path(plain._context.where) / "stores", Path(plain._context.where) / IMAP_MAPPING)
    plain.backup(tmp_path / "backup", verify=False)
    assert stored(plain._context.where, spark) == [] and not (tmp_path / "backup" / IMAP_MAPPING).exists()
    with pytest.raises(LakeError, match="does not belong to the lake"):
        append(plain, *KEPT)


@pytest.mark.data_loss
def test_torn_commit_is_set_aside_even_while_rounds_run(mapped, table, spark):
    (table / commit_name(3)).write_bytes(b"")
    with mapped._context.tables.writing():
        assert stored(mapped._context.where, spark) == ids(ALL)
    assert [path.name for path in table.parent.glob("_damaged/*/*")] == [Path(commit_name(3)).name]


@pytest.mark.data_loss
def test_maintenance_keeps_current_rows_and_those_of_a_concurrent_sync(mapped, table, spark, monkeypatch):
    concurrent, delete = [row("message", "a", 2, 5), row("message", "a", 4, 5)], SparkWriter.delete_matching

    def delete_after_a_sync(writer, name, *args, **options):
        if name == IMAP_MAPPING:
            append(Lake.open(mapped._context.where, spark), *concurrent)
        return delete(writer, name, *args, **options)

    monkeypatch.setattr(SparkWriter, "delete_matching", delete_after_a_sync)
    retain_like_an_earlier_release(mapped)
    assert mapped.maintain(f"{DAY}00:05:00Z")[IMAP_MAPPING] == len(HIDDEN) + len(UNUSED)
    assert stored(mapped._context.where, spark) == ids([*KEPT, *concurrent])
    log = Log(table)
    operations = [log.commit(each).info["operation"] for each in range(4, log.latest + 1)]
    assert operations == ["SET TBLPROPERTIES", "WRITE", "MERGE", "OPTIMIZE"]
    assert retentions(mapped._context.tables, IMAP_MAPPING) == {"interval 48 hours"}


INCONSISTENT = [
    row("message", "unknown", 1), row("message", "a", 1, 1, stamp="other"),
    row("mailbox", "c"), row("mailbox", "c", deleted=True), row("message", "c", 1),
]  # fmt: skip


def test_inconsistent_rows_are_found_with_their_keys_and_messages(mapped):
    append(mapped, *INCONSISTENT, row("lease", "x", deleted=True), row("lease", "x", deleted=True))
    rows = mapped.table(IMAP_MAPPING)
    assert ids(mapping_rows.orphans(rows)) == ids(INCONSISTENT[:1])
    assert ids(mapping_rows.ties(rows)) == ids(INCONSISTENT[1:3])
    assert ids(mapping_rows.inconsistent(rows)) == sorted({*ids([*INCONSISTENT, HIDDEN[1]])})


def check_repair_of_rows(lake):
    before = lake.table(IMAP_MAPPING).count()
    append(lake, INCONSISTENT[0], *INCONSISTENT[2:])
    *checks, certificate = lake.audit()
    assert [(each["id"], each["rows"]) for each in checks if each["rows"]] == [("imap", 1), ("imap", 1)]
    assert certificate["tables"][IMAP_MAPPING]["rows"] == before + 4
    assert repair(lake) == ["delete mapping rows"]
    assert lake.table(IMAP_MAPPING).count() == before


@pytest.mark.exhaustive
def test_audit_counts_the_table_and_repairs_its_rows(plain):
    *checks, certificate = plain.audit()
    assert IMAP_MAPPING not in certificate["tables"] and "imap" not in {each["id"] for each in checks}
    fill(plain)
    check_repair_of_rows(plain)
    assert failed_checks(plain) == set()


DAMAGE = {
    "data file": (lambda table: last_file(table).unlink(), HIDDEN),
    "corrupt data": (lambda table: last_file(table).write_bytes(bytes(last_file(table).stat().st_size)), HIDDEN),
    "last commit": (lambda table: (table / commit_name(2)).unlink(), HIDDEN),
    "middle commit": (lambda table: (table / commit_name(1)).write_bytes(b"{"), []),
    "first commit": (lambda table: (table / commit_name(0)).unlink(), []),
    "log": (lambda table: shutil.rmtree(table / LOG), []),
}


@pytest.fixture
def durable(monkeypatch):
    """A lost last commit shows only in the record of the synced version."""
    monkeypatch.setenv("PFSPARK_FSYNC", "on")


@pytest.mark.data_loss
@pytest.mark.parametrize("kind", only("corrupt data", "last commit", "log", among=DAMAGE))
def test_repair_returns_to_an_intact_version_and_backups_follow(durable, mapped, table, kind, spark, tmp_path):
    damage, remaining = DAMAGE[kind]
    mapped.backup(target := tmp_path / "backup", verify=False)
    damage(table)
    if kind != "corrupt data":
        with pytest.raises(DamageError, match=IMAP_MAPPING):
            mapped.backup(target, verify=False)
    assert repair(mapped, unreadable=True) == ["discard mapping"]
    assert stored(mapped._context.where, spark) == ids(remaining)
    mapped.backup(other := Path(shutil.copytree(target, tmp_path / "other")), verify=False)
    assert stored(other, spark) == ids(remaining)
    for each in KEPT:  # reuses the discarded versions
        append(mapped, each)
    mapped.backup(target, verify=False)
    assert stored(target, spark) == ids([*remaining, *KEPT])


@pytest.mark.exhaustive
@pytest.mark.parametrize("kind", ["corrupt data", "first commit"])
def test_audit_command_repairs_damage_that_rounds_ignore(durable, mapped, table, kind, run):
    DAMAGE[kind][0](table)
    mapped.round(f"{DAY}00:15:00Z")
    mapped.close()
    output = run("audit", "--repair", "--json", "--lake", mapped._context.where, stderr="Audited round")
    records = [*map(json.loads, output.splitlines())]
    assert json.loads(records[0]["sample"])["table"] == IMAP_MAPPING
    assert [each["what"] for each in records if each["kind"] == "remedy"] == ["discard mapping"]
    assert {*records[-1]["checks"].values()} == {0}


@pytest.mark.data_loss
def test_backup_gains_the_table_and_can_be_restored(plain, spark, tmp_path, monkeypatch, as_shipped):
    plain.backup(target := tmp_path / "backup", verify=False)
    used = shutil.copytree(target, tmp_path / "used")
    append(plain, *HIDDEN)
    with monkeypatch.context() as patch, pytest.raises(SimulatedCrash):
        patch.setattr(backup_files, "commit", lambda target: crash_at(("commit", 1))("commit"))
        plain.backup(target, verify=False)
    assert not (target / IMAP_MAPPING).exists()
    plain.backup(target, verify=False)
    append(plain, *KEPT, *UNUSED)
    assert plain.backup(target, verify=False)["files"] == 2
    Lake.open(target, spark).backup(tmp_path / "restored", verify=False)
    assert stored(tmp_path / "restored", spark) == ids(ALL)
    append(Lake.open(used, spark), *KEPT)
    with pytest.raises(RefusedError, match="has been used as a lake"):
        plain.backup(used, verify=False)


@pytest.mark.data_loss
def test_restore_of_a_store_leaves_the_table(mapped, table, spark):
    number = mapped._context.tables.snapshot().row.round
    mapped.round(f"{DAY}00:15:00Z")
    mapped.restore("PFS1", number, now=f"{DAY}00:20:00Z")
    assert (Log(table).latest, stored(mapped._context.where, spark)) == (2, ids(ALL))


def check_catalog_lake(spark, directory):
    schema, target = f"spark_catalog.mapping_{uuid4().hex}", Path(directory) / "backup"
    with Lake.create(schema, spark) as lake:
        two_stores(lake)
        lake.round(f"{DAY}00:00:00Z")
        lake.backup(target, verify=False)
        assert not (target / IMAP_MAPPING).exists()
        rows = check_queries(lake)
        lake.backup(target, verify=False)
        append(lake, new := row("message", "a", 9))
        lake.backup(target, verify=False)
        assert stored(target, spark) == ids([*rows, new])
        assert Log(target / IMAP_MAPPING).commit(2).info["operationMetrics"]["numOutputRows"] == "1"
        check_repair_of_rows(lake)
        kept = [new, *(each for each in KEPT if each != KEPT[1])]
        retain_like_an_earlier_release(lake)
        assert lake.maintain(f"{DAY}00:05:00Z")[IMAP_MAPPING] == len(rows) + 1 - len(kept)
        assert retentions(lake._context.tables, IMAP_MAPPING) == {"interval 48 hours"}
        lake.backup(target)
        assert ids(lake.table(IMAP_MAPPING)) == stored(target, spark) == ids(kept)
        Lake.open(target, spark).backup(f"{schema}_restored", verify=False)
        assert ids(Lake.open(f"{schema}_restored", spark).table(IMAP_MAPPING)) == ids(kept)

        location = spark.sql(f"DESCRIBE DETAIL {schema}.{IMAP_MAPPING}").first()["location"].removeprefix("file:")
        for path in Path(location).glob("*.parquet"):
            path.unlink()
        assert failed_checks(lake) == {"tables"}
        assert repair(lake, unreadable=True) == ["discard mapping"]
        lake.backup(target, verify=False)
        assert stored(target, spark) == []
        append(lake, *KEPT)
        assert ids(lake.table(IMAP_MAPPING)) == ids(KEPT)


@pytest.mark.exhaustive
def test_catalog_lake(spark, tmp_path):
    check_catalog_lake(spark, tmp_path)


@pytest.mark.exhaustive
def test_catalog_table_without_its_log_is_dropped(spark):
    tables = Tables(spark, f"spark_catalog.mapping_{uuid4().hex}")
    tables.location.create()
    table_creation.create(tables, IMAP_MAPPING, timedelta(days=1))
    location = spark.sql(f"DESCRIBE DETAIL {tables.name(IMAP_MAPPING)}").first()["location"].removeprefix("file:")
    shutil.rmtree(Path(location) / LOG)
    remedies = optional_tables.plan(tables, CHECKPOINTS)
    assert [each.what for each in remedies] == ["discard mapping"]
    optional_tables.apply(tables, CHECKPOINTS, remedies)
    assert tables.location.list_tables(IMAP_MAPPING) == []
