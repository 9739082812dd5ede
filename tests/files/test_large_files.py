"""Files that are stored in blocks, at separate hosts. Each letter in these tests stands for one block."""

import os
import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from string import ascii_lowercase
from types import SimpleNamespace

import pytest

from pfspark.content import body_transfer
from pfspark.errors import LakeError
from pfspark.lake import Lake
from pfspark.lake.editing import sync_store
from pfspark.lake.maintenance import apply_repairs, plan_repairs
from pfspark.maintenance import compaction, purging
from pfspark.model import blocks
from pfspark.storage import disk_space
from pfspark.storage.delta import delta_rs
from pfspark.storage.rounds.ledger import FORMAT
from pfspark.storage.tables import Tables
from tests.support.blocks import BLOCK_BYTES, digest, noise, small_blocks, stored_blocks
from tests.support.golden_lakes import golden_lake
from tests.support.hosts import THREE, Sites, declaration
from tests.support.lakes import DAY, SimulatedCrash, crash_at, failed_checks, in_scope, run_at, small_disk
from tests.support.shortcuts import without_shortcuts
from tests.support.syncs import sync

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

FILES = {"film": noise("abcdab") + b"end", "trailer": noise("abe"), "note": b"one row"}


def read(root):
    return {path.name: path.read_bytes() for path in root.iterdir() if path.name != ".pfspark"}


def write(root, files):
    root.mkdir(exist_ok=True)
    for name, body in files.items():
        (root / name).write_bytes(body)
    return root


def letters(lake):
    return stored_blocks(lake, ascii_lowercase)


def run_pass(sites, host, **options):
    return sync(sites[host], sites.path(host).with_name(f"{host} share"), THREE[host][0], delete=True, **options)


def flush(sites, *hosts):
    for host in hosts:
        sites[host].run(flush=True)


def damage(lake, body):
    """Overwrite a part of these bytes in the data files of `content`."""
    paths = [path for path in delta_rs.paths(lake._context.tables.location.path / "content") if body[10:40] in path.read_bytes()]
    assert paths
    for path in paths:
        path.write_bytes(path.read_bytes().replace(body[10:40], b"0" * 30))
        path.with_name(f".{path.name}.crc").unlink(missing_ok=True)


@pytest.fixture(scope="module", autouse=True)
def layout():
    with small_blocks():
        yield


@pytest.fixture(scope="module")
def template(spark, tmp_path_factory, layout):
    """Redmond and Paris share the `FILES`. Tokyo has a replica, but has not read its peers since."""
    root = tmp_path_factory.mktemp("large files")
    declared = declaration(root, THREE, {"/Shared": ["PFS1", "PFS2", "PFS3"]}, deleted_item_retention="0s")
    del declared["start"]
    with Sites(spark, declared, datetime.now(UTC)) as sites:
        for host in THREE:
            sites.init(host)
            write(root / f"{host} share", FILES if host == "redmond" else {})
        flush(sites, *THREE)
        assert run_pass(sites, "redmond") == {"pulled": 3}
        flush(sites, "redmond", "paris")
        assert run_pass(sites, "paris") == {"pushed": 3}
        yield sites


@pytest.fixture
def sites(template, tmp_path):
    with template.copy(tmp_path) as copy:
        for host in THREE:
            shutil.copytree(template.path(host).with_name(f"{host} share"), tmp_path / f"{host} share")
        yield copy


@pytest.fixture
def shares(tmp_path):
    return SimpleNamespace(**{host: tmp_path / f"{host} share" for host in THREE})


@pytest.fixture
def no_grace(monkeypatch):
    monkeypatch.setattr(compaction, "BODY_GRACE", timedelta(0))


def test_files_arrive_whole_and_equal_blocks_are_stored_once(template, tmp_path):
    paris = template["paris"]
    assert read(template.path("paris").with_name("paris share")) == FILES
    assert letters(template["redmond"]) == letters(paris) == "abcde"
    rows = {row["name"]: row for row in paris.items("PFS2", "/Shared", bodies=True).collect()}
    assert (rows["film"]["hash"], rows["film"]["size"]) == (digest(FILES["film"]), len(FILES["film"]))
    assert (rows["trailer"]["body"], rows["trailer"]["blocks"]) == (None, [digest(noise(each)) for each in "abe"])
    assert (rows["note"]["body"], rows["note"]["blocks"]) == (b"one row", None)
    assert paris.read("PFS2", "/Shared", "film") == FILES["film"]
    assert paris.export_files("PFS2", "/Shared", tmp_path / "export") == 3 and read(tmp_path / "export") == FILES


@pytest.mark.exhaustive
def test_mail_queries_and_exports_skip_large_files(template, tmp_path):
    paris, skipped = template["paris"], []
    unparsed = {row["size"]: row["unparsed"] for row in paris.mail("PFS2", "/Shared").collect()}
    assert "large" in unparsed[len(FILES["film"])]
    assert paris.export_mail("PFS2", "/Shared", tmp_path / "mbox", left_out=lambda _, reason: skipped.append(reason)) == 1
    assert len(skipped) == 2 and all("--form files" in each for each in skipped)


def test_concurrent_edits_transfer_only_their_blocks_and_both_survive(sites, shares):
    versions = {"redmond": FILES["film"] + b" and a line\n", "paris": noise("abxdab") + b"end"}
    counts = {host: sites[host]._context.tables.reader.count("content") for host in versions}
    for host, body in versions.items():
        write(getattr(shares, host), {"film": body})
        assert run_pass(sites, host) == {"pulled": 1, "known": 2}
    flush(sites, "redmond", "paris", "redmond")
    for host in versions:
        run_pass(sites, host)
        assert sites[host]._context.tables.reader.count("content") - counts[host] == 4  # a list and a block for each edit
    assert read(shares.redmond) == read(shares.paris)
    assert sorted(body for name, body in read(shares.paris).items() if "film" in name) == sorted(versions.values())


@pytest.mark.exhaustive
@pytest.mark.usefixtures("no_grace")
def test_killed_pass_and_killed_pull_resume_after_maintenance(sites, shares, spark, monkeypatch):
    def killed(host, work):
        """The first commit has the list, and the second one two blocks."""
        sites.stop(host)
        with Tables(spark, sites.path(host)).writing() as writer:  # as if an earlier release had run the last round
            row = writer.open().row
            writer.record(replace(row, round=row.round + 1, kind="maintained", format=blocks.FIRST_FORMAT - 1))
        hook = crash_at(("after content", 2))
        with Lake.open(sites.path(host), spark, hook=hook) as lake, without_shortcuts(), pytest.raises(SimulatedCrash):
            work(lake)
        assert sites[host]._context.tables.snapshot().row.format == FORMAT
        sites[host].maintain()
        assert len(stored_blocks(sites[host], "klmno")) == 2

    write(shares.redmond, {"new": noise("klmno")})
    monkeypatch.setattr(sync_store, "COMMIT_BYTES", 2 * BLOCK_BYTES)
    killed("redmond", lambda lake: sync(lake, shares.redmond, "PFS1"))
    assert run_pass(sites, "redmond") == {"pulled": 1, "known": 3}
    flush(sites, "redmond")
    monkeypatch.setattr(body_transfer, "FETCHED_BYTES", BLOCK_BYTES)
    monkeypatch.setattr(body_transfer, "COMMIT_BYTES", 2 * BLOCK_BYTES)
    killed("paris", lambda lake: lake.run(flush=True))
    assert sites["paris"].items("PFS2", "/Shared").count() == 3
    flush(sites, "paris")
    run_pass(sites, "paris")
    assert read(shares.paris) == FILES | {"new": noise("klmno")}
    assert letters(sites["redmond"]) == letters(sites["paris"]) == "abcdeklmno"


def test_damaged_block_is_never_written_and_comes_from_another_peer(sites, tmp_path):
    redmond, tokyo, reported = sites["redmond"], sites["tokyo"], []
    damage(redmond, noise("c"))
    with sites.unreachable("paris"):
        flush(sites, "tokyo")
    assert sorted(row["name"] for row in tokyo.items("PFS3", "/Shared").collect()) == ["note", "trailer"]
    assert (
        sync(redmond, new := write(tmp_path / "new", {}), "PFS1", left_out=lambda _, reason: reported.append(reason))["unkept"]
        == 1
    )
    assert "'film': its body is missing or damaged" in reported[0] and sorted(read(new)) == ["note", "trailer"]
    sites.now = datetime.now(UTC)
    sites.settle(until=lambda: "c" in letters(tokyo))
    assert tokyo.read("PFS3", "/Shared", "film") == FILES["film"] and letters(tokyo) == "abcde"
    in_scope(redmond, apply_repairs, in_scope(redmond, plan_repairs))
    assert redmond.read("PFS1", "/Shared", "film") == FILES["film"]


@pytest.mark.usefixtures("no_grace")
def test_maintenance_keeps_shared_blocks_and_undelete_stores_none(sites, tmp_path, spark):
    paris = sites["paris"]
    for name in ("film", "trailer"):
        paris.delete("PFS2", "/Shared", name)
    assert paris.undelete("PFS2", "/Shared", "trailer") == {"undeleted": 1, "unkept": 0}
    flush(sites, "paris")
    paris.maintain()
    assert letters(paris) == "abe"
    assert paris.undelete("PFS2", "/Shared", since=0) == {"undeleted": 0, "unkept": 1}
    assert paris.backup(tmp_path / "backup")["verified"]
    with Lake.open(tmp_path / "backup", spark) as restored:
        assert restored.read("PFS2", "/Shared", "trailer") == FILES["trailer"]


@pytest.mark.usefixtures("no_grace")
def test_damaged_list_stops_the_deletion_and_missing_blocks_are_repaired(sites):
    paris = sites["paris"]
    tables, where = paris._context.tables, f"hash = '{digest(FILES['trailer'])}'"
    paris._context.tables.spark.sql(f"UPDATE {tables.name('content')} SET blocks.hashes = array('0') WHERE {where}")
    tables.writer.delete("content", f"hash = '{digest(noise('d'))}'")
    paris.maintain()
    assert letters(paris) == "abce"
    with pytest.raises(LakeError, match="is missing"):
        paris.read("PFS2", "/Shared", "film")
    in_scope(paris, apply_repairs, in_scope(paris, plan_repairs))
    assert [paris.read("PFS2", "/Shared", name) for name in FILES] == [*FILES.values()]
    assert failed_checks(paris) == set()


def test_file_that_is_too_large_or_does_not_fit_is_listed_and_its_earlier_version_stays(sites, shares, tmp_path, monkeypatch):
    def problems(host, root):
        reported = []
        sync(sites[host], root, THREE[host][0], delete=True, left_out=lambda _, reason: reported.append(reason))
        return sorted(reported)

    longer = FILES["trailer"] + bytes(100 * BLOCK_BYTES)
    os.truncate(shares.redmond / "film", blocks.MAX_FILE_BYTES + 1)
    write(shares.redmond, {"trailer": longer})
    with monkeypatch.context() as patch:
        patch.setattr(disk_space, "LAKE_RESERVE", 2**60)
        too_large, no_space = problems("redmond", shares.redmond)
    assert too_large == "'film': larger than 64 GiB" and "'trailer': it does not fit on the disk of the lake" in no_space
    with small_disk(tmp_path / "small", 64 << 10) as small:
        assert problems("paris", small) == []
        assert problems("redmond", shares.redmond) == [too_large]
        flush(sites, "redmond", "paris")
        [no_space] = problems("paris", small)
        assert "'trailer': it does not fit on the disk: it needs" in no_space and read(small) == FILES
    with monkeypatch.context() as patch:
        patch.setattr(disk_space, "LAKE_RESERVE", 2**60)
        flush(sites, "tokyo")
    assert [row["name"] for row in sites["tokyo"].items("PFS3", "/Shared").collect()] == ["note"]
    assert "no_space" in sites["tokyo"]._context.tables.driver.arrow("receipts")["reason"].to_pylist()


@pytest.mark.exhaustive
def test_rejoined_host_gets_all_blocks_back(sites):
    sites.now = datetime.now(UTC)
    sites.destroy("redmond")
    redmond = sites.init("redmond", rejoin=True)
    sites.settle(until=lambda: letters(redmond))
    assert [redmond.read("PFS1", "/Shared", name) for name in FILES] == [*FILES.values()]


@pytest.mark.exhaustive
@pytest.mark.usefixtures("no_grace")
def test_abandoned_transfer_is_deleted_after_the_resume_period(sites, tmp_path, spark, monkeypatch, as_shipped):
    source = write(tmp_path / "source", {"new": noise("aklm")})
    with Lake.open(sites.path("paris"), spark, hook=crash_at(("before edits", 1))) as lake, pytest.raises(SimulatedCrash):
        lake.import_files(source, "PFS2", "/Shared")
    sites["paris"].maintain()
    assert letters(sites["paris"]) == "abcdeklm"
    monkeypatch.setattr(purging, "RESUME_PERIOD", timedelta(0))
    sites["paris"].maintain()
    assert letters(sites["paris"]) == "abcde"


@pytest.mark.exhaustive
def test_file_that_changes_after_it_was_hashed_is_not_imported(sites, tmp_path, spark):
    source, reported = write(tmp_path / "source", {"new": noise("klm")}), []
    hook = run_at(("after content", 1), lambda: write(source, {"new": noise("kln")}))
    with Lake.open(sites.path("paris"), spark, hook=hook) as lake:
        counts = lake.import_files(source, "PFS2", "/Shared", left_out=lambda _, reason: reported.append(reason))
    assert (counts["posted"], counts["unkept"]) == (0, 1) and "changed while it was read" in reported[0]


@pytest.mark.exhaustive
@pytest.mark.usefixtures("no_grace")
def test_deleted_folder_is_recovered_with_its_purged_blocks(sites):
    paris = sites["paris"]
    paris.folder_delete("PFS2", "/Shared")
    flush(sites, "paris")
    paris.maintain(datetime.now(UTC) + timedelta(minutes=1))
    paris.folder_recover("PFS2", "/Shared", "Back")
    paris.run(until_quiet=True)
    assert paris.read("PFS2", "/Back", "film") == FILES["film"] and letters(paris) == "abcde"


def test_first_block_upgrades_the_format_or_is_not_stored(spark, tmp_path):
    """An earlier release refuses a lake of a later format, and would otherwise delete the blocks."""
    path, source = golden_lake(blocks.FIRST_FORMAT - 1, tmp_path), write(tmp_path / "source", {"film": noise("abc")})
    formats, reported = [], []
    with Lake.open(path, spark) as lake:
        tables = lake._context.tables
        with Lake.open(path, spark)._context.tables.writing():
            lake.import_files(source, "PFS1", "/Sales", left_out=lambda _, reason: reported.append(reason))
        assert "needs lake format 7" in reported[0] and letters(lake) == ""
        tables.hook = lambda point: point == "before content" and formats.append(tables.snapshot().row.format)
        assert lake.import_files(source, "PFS1", "/Sales", at=f"{DAY}00:35:00Z")["posted"] == 1
        assert {*formats} == {FORMAT}
        lake.round(f"{DAY}00:35:00Z")
        assert lake.read("PFS1", "/Sales", "film") == noise("abc")
