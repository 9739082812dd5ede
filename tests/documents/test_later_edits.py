"""An import neither replaces nor undoes what somebody else has done to an item."""

import shutil
from datetime import timedelta

import pytest

from pfspark.errors import RefusedError
from pfspark.lake import Lake
from tests.support.documents import MTIME, write_files
from tests.support.lakes import DAY
from tests.support.syncs import mail

AT = f"{DAY}00:01:00Z"

pytestmark = pytest.mark.data_loss


@pytest.fixture
def sales(copy_one_round_lake, spark):
    with Lake.open(copy_one_round_lake("lake"), spark) as lake:
        yield lake


def imported(lake, directory, store="PFS1", at=AT, **options):
    return {name: count for name, count in lake.import_files(directory, store, "/Sales", at=at, **options).items() if count}


def bodies(lake, at=AT):
    lake.round(at)
    rows = lake.items("PFS1", "/Sales", bodies=True).where("not deleted and name != 'first'").collect()
    return {row["name"]: bytes(row["body"]) for row in rows}


@pytest.mark.integration
def test_import_replaces_no_later_edit_and_undoes_no_deletion(sales, tmp_path):
    source = write_files(tmp_path / "source", dict.fromkeys(("changed", "touched", "missing", "deleted", "own"), b"one"))
    imported(sales, source)
    sales.round(AT)
    for name in ("changed", "touched", "missing"):
        sales.modify("PFS1", "/Sales", name, b"later", at=AT)
    sales.delete("PFS1", "/Sales", "deleted", at=AT)
    write_files(source, {"changed": b"two", "touched": b"one", "own": b"two"}, MTIME + 1)
    (source / "missing").unlink()
    skipped = {}
    counts = imported(sales, source, delete=True, left_out=skipped.__setitem__)
    assert bodies(sales, f"{DAY}00:02:00Z") == dict.fromkeys(("changed", "touched", "missing"), b"later") | {"own": b"two"}
    assert counts == {"modified": 1, "known": 2, "missing": 1, "unkept": 1}
    assert "import with --overwrite" in skipped[str(source / "changed")]


@pytest.mark.exhaustive
def test_old_copy_and_outdated_export_replace_nothing_unless_told_to(sales, tmp_path, run):
    source = write_files(tmp_path / "source", dict.fromkeys(("a", "b", "c", "deleted"), b"one"))
    old = write_files(shutil.copytree(source, tmp_path / "old"), {"b": b"draft"})
    imported(sales, source)
    sales.round(AT)
    sales.export_files("PFS1", "/Sales", out := tmp_path / "out")
    assert imported(sales, write_files(source, {"a": b"two", "b": b"two"}, MTIME + 10**10)) == {"modified": 2, "known": 2}
    sales.delete("PFS1", "/Sales", "deleted", at=AT)
    assert imported(sales, old) == {"known": 3, "unkept": 1}
    write_files(out, dict.fromkeys(("a", "c", "first"), b"exported"), MTIME + 10**11)
    assert imported(sales, out) == {"modified": 2, "known": 2, "unkept": 1}
    assert bodies(sales, f"{DAY}00:02:00Z") == {"a": b"two", "b": b"two", "c": b"exported"}

    command = ("import", str(old), "--as", "files", "--store", "PFS1", "--folder", "/Sales", "--now", f"{DAY}00:03:00Z")
    run(*command, "--lake", sales._context.where, code=1, stderr="To keep both, rename the file")
    run(*command, "--lake", sales._context.where, "--overwrite", stderr="Reverted")
    assert bodies(sales, f"{DAY}00:04:00Z") == {"a": b"one", "b": b"draft", "c": b"one", "deleted": b"one"}


@pytest.mark.exhaustive
@pytest.mark.parametrize(("recursive", "counts"), [(False, {"missing": 1}), (True, {"missing": 1, "deleted": 1})])
def test_import_of_an_export_deletes_only_what_was_exported(sales, tmp_path, recursive, counts):
    imported(sales, write_files(tmp_path / "source", {"offers/a": b"one"}))
    sales.round(AT)
    sales.export_files("PFS1", "/Sales", out := tmp_path / "out", recursive=recursive)
    if recursive:
        shutil.rmtree(out / "offers")
    assert imported(sales, out, delete=True) == {"known": 1, **counts}


@pytest.mark.exhaustive
def test_import_of_an_earlier_release_is_continued(sales, tmp_path, spark):
    rows = spark.createDataFrame(
        [("a", b"one", {"mtime_ns": str(MTIME)})], "name string, body binary, properties map<string,string>"
    )
    sales.submit(rows, "PFS1", "/Sales", at=AT)
    assert imported(sales, write_files(tmp_path / "source", {"a": b"two"}, MTIME + 1)) == {"modified": 1}


@pytest.mark.exhaustive
def test_edit_that_arrives_before_the_round_stays_as_a_conflict(two_hosts, tmp_path):
    redmond, paris = two_hosts["redmond"], two_hosts["paris"]
    imported(redmond, source := write_files(tmp_path / "source", {"plan": b"one"}), at=two_hosts.now)
    two_hosts.settle()
    paris.modify("PFS2", "/Sales", "plan", b"paris", at=two_hosts.now)
    two_hosts.step("paris")
    assert imported(redmond, write_files(source, {"plan": b"two"}, MTIME + 1), at=two_hosts.now) == {"modified": 1}
    two_hosts.settle()
    assert redmond.items("PFS1", "/Sales").where("name = 'plan'").first()["conflict"]


@pytest.mark.exhaustive
def test_empty_or_wrong_directory_deletes_nothing(sales, tmp_path):
    imported(sales, write_files(tmp_path / "source", {"a": b"a", "b": b"b"}))
    (mount := tmp_path / "mount").mkdir()
    with pytest.raises(RefusedError, match="add --max-delete 2"):
        imported(sales, mount, delete=True)
    with pytest.raises(RefusedError, match="would delete 2 items, but the directory has 1 file"):
        imported(sales, write_files(tmp_path / "other", {"c": b"c"}), delete=True, max_delete=1)
    assert imported(sales, mount, delete=True, max_delete=2) == {"missing": 2, "deleted": 2}


@pytest.mark.integration
def test_import_at_a_host_that_is_behind_brings_no_mail_back(two_hosts, tmp_path):
    redmond, paris, file = two_hosts["redmond"], two_hosts["paris"], tmp_path / "m.eml"
    file.write_bytes(mail("m"))
    redmond.import_mail(file, "PFS1", "/Sales", at=two_hosts.now)
    redmond.delete("PFS1", "/Sales", "m", at=two_hosts.now + timedelta(seconds=1))
    two_hosts.step("redmond")
    with pytest.raises(RefusedError, match="Host redmond has deleted items of these folders that have not reached PFS2"):
        paris.import_mail(file, "PFS2", "/Sales", at=two_hosts.now)
    two_hosts.step("paris")
    assert paris.import_mail(file, "PFS2", "/Sales", at=two_hosts.now) == {"posted": 0, "known": 1, "unkept": 0}
