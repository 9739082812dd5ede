"""Import and export of documents on real lakes."""

import json
import os
import shutil
from datetime import timedelta

import pyarrow.compute as pc
import pytest

from pfspark.documents import reading
from pfspark.errors import LakeError, RefusedError, UsageError
from pfspark.lake import Lake
from pfspark.model.blocks import MAX_FILE_BYTES
from pfspark.model.constants import ROW_BATCH
from pfspark.spark.data import limits
from tests.support.documents import MTIME, contents, write_files
from tests.support.hosts import START
from tests.support.lakes import DAY

TREE = {
    "Übersicht.txt": b"composed", "U\u0308bersicht.txt": b"decomposed", "readme": b"lower", "README": b"upper", "empty.bin": b"",
    "Docs/a.txt": b"\x00\xff\r\n", "docs/a.txt": b"other", "Büro/leer/ganz": None, "B\udcfcro/\udcff.txt": b"Latin-1",
    "24%2F7/100%25": b"percent", "é" * 125 + ".long": b"long", "\udce9" * 100 + "/a": b"long folder", "shared.txt": b"first",
}  # fmt: skip
PLANS = {"plan.txt": b"first", "notes": b"old"}
AT = f"{DAY}00:01:00Z"

pytestmark = [pytest.mark.integration, pytest.mark.filterwarnings("ignore::pfspark.errors.NameWarning")]


def imported(lake, directory, store="PFS1", folder="/Sales", at=AT, **options):
    """Return the nonzero counts of an import."""
    return {name: count for name, count in lake.import_files(directory, store, folder, at=at, **options).items() if count}


def exported(lake, target, store="PFS1", folder="/Sales", **options):
    lake.export_files(store, folder, target, recursive=True, **options)
    return contents(target)


@pytest.fixture
def sales(copy_one_round_lake, spark):
    """A lake whose folder /Sales has the item `first`, PFS1:1, which did not come from a file."""
    with Lake.open(copy_one_round_lake("lake"), spark) as lake:
        yield lake


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """The directories `Tree`, with unusual names and times, and `Plans`."""
    root = tmp_path_factory.mktemp("sources")
    write_files(root / "Tree", {name: body for name, body in TREE.items() if not name.startswith("\udce9")})
    write_files(root / "Tree", {"before 1970": b"old"}, mtime=-1_500_000_001)
    write_files(root / "Plans", PLANS)
    return root


@pytest.fixture
def sites(two_hosts_template, tmp_path):
    with two_hosts_template.copy(tmp_path / "sites") as copy:
        yield copy


def replicate(sites, directory):
    """Import a directory into a new folder at Redmond, wait until Paris has it, and return the counts of the import."""
    folder = f"/{directory.name}"
    sites["redmond"].folder_create("PFS1", folder, ["PFS1", "PFS2"], at=sites.now)
    counts = imported(sites["redmond"], directory, folder=folder, at=sites.now)
    sites.settle()
    return counts


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_tree_passes_through_two_hosts_unchanged(sites, sources, tmp_path):
    assert replicate(sites, sources / "Tree") == {"posted": 12}
    assert exported(sites["paris"], tmp_path / "out", "PFS2", "/Tree") == contents(sources / "Tree")
    os.utime(tmp_path / "out" / "readme")  # as in a copy that does not preserve times
    assert imported(sites["paris"], tmp_path / "out", "PFS2", "/Tree", at=sites.now, delete=True) == {"known": 12}


@pytest.mark.data_loss
def test_delete_removes_only_the_items_of_files_that_are_gone(sales, tmp_path, run):
    files = {"changed": b"1", "gone/deep/a": b"a", "link": b"l", "large": b"s", "linked/a": b"a", "same": b"s"}
    source = write_files(tmp_path / "source", files)
    for name in ("same", "rows"):  # without the mark of a batch, one would be modified and the other deleted
        sales.post("PFS1", "/Sales", b"batch", name, {ROW_BATCH: "{}", "mtime_ns": "1"}, at=AT)
    assert imported(sales, source) == {"posted": 6}
    shutil.rmtree(source / "gone")
    shutil.rmtree(source / "linked")
    (source / "link").unlink()
    for name in ("link", "linked"):
        (source / name).symlink_to("nowhere")
    os.truncate(source / "large", MAX_FILE_BYTES + 1)
    write_files(source, {"changed": b"2"})
    command = ("import", str(source), "--as", "files", "--store", "PFS1", "--folder", "/Sales", "--lake", str(tmp_path / "lake"))
    output = run(*command, "--now", AT, "--delete", "--json", code=1, stderr="large (larger than 64 GiB)")
    assert json.loads(output) == {
        "kind": "import",
        "posted": 0,
        "modified": 1,
        "known": 1,
        "missing": 1,
        "deleted": 1,
        "unkept": 3,
    }
    sales.round(f"{DAY}00:02:00Z")
    assert {name: value and value[0] for name, value in exported(sales, tmp_path / "out").items()} == {
        "first": b"first", "changed": b"2", "link": b"l", "large": b"s", "linked": None, "linked/a": b"a", "same": b"s",
        "gone": None, "gone/deep": None,
    }  # fmt: skip


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize("with_rounds", [False, True])
def test_repeated_imports_follow_a_file(sales, tmp_path, with_rounds, caplog):
    """Each file has another history. The earlier imports are either ingested or still pending."""
    source, times = tmp_path / "source", (START + timedelta(minutes=minute) for minute in range(1, 60))
    sub, differences = source / "sub", {}

    def again(**options):
        at = next(times) if with_rounds else AT
        counts = imported(sales, source, at=at, **options)
        if with_rounds:
            sales.round(at)
        return counts

    write_files(sub, dict.fromkeys(("same", "reverted", "rounded", "touched", "recreated"), b"one"))
    assert again() == {"posted": 5}
    write_files(sub, {"reverted": b"two"})  # the same size and time
    write_files(sub, {"rounded": b"one"}, MTIME - MTIME % 10**9)
    write_files(sub, {"touched": b"one", "recreated": b"one"}, MTIME + 1)
    assert again(per_file=differences.__setitem__) == {"known": 2, "modified": 3}
    assert differences == {f"/Sales/sub/{name}": "changed" for name in ("reverted", "touched", "recreated")}
    write_files(sub, {"reverted": b"one"})
    (sub / "recreated").unlink()
    assert again() == {"known": 3, "modified": 1, "missing": 1}
    assert [message.partition(" has an earlier content")[0] for message in caplog.messages] == [f"Reverted: {sub}/reverted"]
    assert again(delete=True) == {"known": 4, "missing": 1, "deleted": 1}
    assert again(delete=True) == {"known": 4}
    write_files(sub, {"recreated": b"one"}, MTIME + 1)
    assert again() == {"known": 4, "posted": 1}
    if not with_rounds:
        sales.round(f"{DAY}00:02:00Z")
    items = sales.items("PFS1", "/Sales/sub").collect()
    recreated = [(int(row["item"].partition(":")[2]), row["deleted"]) for row in items if row["name"] == "recreated"]
    assert sorted((number <= 5, deleted) for number, deleted in recreated) == [(False, False), (True, True)]
    assert max(row["cn"] for row in items) == 5 + 3 + 1 + 1 + 1
    assert exported(sales, tmp_path / "out", folder="/Sales/sub") == {
        **dict.fromkeys(("same", "reverted", "rounded"), (b"one", MTIME)),
        **dict.fromkeys(("touched", "recreated"), (b"one", MTIME + 1)),
    }


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize("cache_rows", ["100000", pytest.param("0", marks=pytest.mark.exhaustive)])
def test_export_with_suffixes_is_known_when_imported(sales, tmp_path, monkeypatch, cache_rows):
    def run_round(at):
        """Run a round with the cache, and then drop the cached state."""
        with monkeypatch.context() as patch:
            patch.delenv(limits.CACHE_VARIABLE)
            sales.close()
            sales.round(at)
        sales.close()

    source = write_files(tmp_path / "source", TREE)
    for name in ("a.txt", "a.txt", "a (PFS1-3).txt", "../x", "", None, "Docs", "x" * 300, "x" * 301, "nul\0"):
        sales.post("PFS1", "/Sales", repr(name), name, {"owner": "me"}, at=AT)
    sales.post("PFS1", "/Sales", b"Subject: readme\n\n", "readme", {"subject": "readme"}, at=AT)
    monkeypatch.setenv(limits.CACHE_VARIABLE, cache_rows)
    sales.close()
    assert imported(sales, source) == {"posted": 12}
    run_round(f"{DAY}00:02:00Z")
    out = tmp_path / "out"
    tree = exported(sales, out)
    posted = int((START + timedelta(minutes=1)).timestamp()) * 10**9
    assert tree["a.txt"] == tree["a (PFS1-3, 2).txt"] == (b"'a.txt'", posted)
    assert (tree["readme"], tree["readme (PFS1-12)"][0]) == ((b"lower", MTIME), b"Subject: readme\n\n")
    assert {"a (PFS1-3).txt", "..%2Fx", "unnamed", "PFS1:7", "Docs (PFS1-8)", "x" * 255, "nul%00"} < tree.keys()
    assert imported(sales, out, delete=True) == {"known": 24}
    assert imported(sales, source, delete=True) == {"known": 12}

    write_files(out, {"a (PFS1-3, 2).txt": b"edited"})
    (out / "Büro").rename(out / "Bu\u0308ro")
    (out / ("é" * 125 + ".long")).unlink()
    assert imported(sales, out, at=f"{DAY}00:03:00Z") == {"modified": 1, "known": 22, "missing": 1}
    run_round(f"{DAY}00:04:00Z")
    assert exported(sales, tmp_path / "later") == tree | {"a (PFS1-3, 2).txt": (b"edited", MTIME)}
    assert exported(sales, tmp_path / "earlier", as_of=f"{DAY}00:02:00Z") == tree
    [row] = sales.items("PFS1", "/Sales").where("item = 'PFS1:3'").collect()
    assert (row["name"], [each["name"] for each in row["properties"]]) == (
        "a.txt",
        ["mtime_ns", "owner", "parent_umask", "umask"],
    )


@pytest.mark.data_loss
def test_concurrent_imports_at_two_hosts_lose_nothing(sites, sources, tmp_path, spark):
    assert replicate(sites, sources / "Plans") == {"posted": 2}
    redmond, paris = sites["redmond"], sites["paris"]
    here, there = (write_files(tmp_path / name, PLANS) for name in ("here", "there"))
    write_files(here, {"plan.txt": b"redmond", "both": b"r", "dir/a": b"r"})
    write_files(there, {"plan.txt": b"paris", "both": b"p", "dir/a": b"p", "notes": b"new"})
    imported(redmond, here, "PFS1", "/Plans", at=sites.now + timedelta(seconds=1))
    imported(paris, there, "PFS2", "/Plans", at=sites.now + timedelta(seconds=2), overwrite=True)
    sites.step("paris")
    with sites.unreachable("paris"):
        sites.step("redmond")
    paris = sites["paris"]
    sites.settle()
    differences = {}
    assert imported(redmond, here, "PFS1", "/Plans", at=sites.now, delete=True, per_file=differences.__setitem__) == {"known": 4}
    assert differences == {"/Plans/plan.txt": "outdated", "/Plans/notes": "outdated"}
    out = tmp_path / "out"
    tree = exported(paris, out, "PFS2", "/Plans")
    assert {name: value[0] for name, value in tree.items() if value} == {
        "plan.txt": b"paris", "plan (conflict PFS1-4).txt": b"redmond", "both": b"r", "both (PFS2-1)": b"p", "notes": b"new",
        "dir/a": b"r", "dir (PFS2-1)/a": b"p",
    }  # fmt: skip
    assert imported(paris, out, "PFS2", "/Plans", at=sites.now, delete=True) == {"known": 7}

    spark.sql(f"DELETE FROM {paris._context.tables.name('content')} WHERE body = cast('redmond' as binary)")
    skipped = {}
    assert tree.keys() - exported(paris, tmp_path / "partial", "PFS2", "/Plans", left_out=skipped.__setitem__).keys() == {
        "plan (conflict PFS1-4).txt"
    }
    assert "lacks the body of the conflicting version PFS1:4" in skipped["PFS1:2"]
    write_files(out, {"plan.txt": b"merged"})
    assert imported(paris, out, "PFS2", "/Plans", at=sites.now) == {"modified": 1, "known": 6}
    sites.step("paris")
    assert imported(paris, out, "PFS2", "/Plans", at=sites.now, delete=True) == {"known": 7}


def test_commands_report_a_dry_run_and_an_export(sales, tmp_path, run):
    source = write_files(tmp_path / "source", {"new/a": b"a", "first": b"changed"})
    place = ("--store", "PFS1", "--folder", "/Sales", "--lake", str(tmp_path / "lake"))
    command, version = ("import", str(source), "--as", "files", "--overwrite", *place), sales._context.version()
    assert run(*command, "--dry-run").splitlines() == [
        "changed   /Sales/first", "new       /Sales/new/a", "Would import 1 new and 1 changed file into /Sales.",
    ]  # fmt: skip
    first, *_ = run(*command, "--dry-run", "--json").splitlines()
    assert json.loads(first) == {"kind": "import_file", "path": "/Sales/first", "status": "changed"}
    assert sales._context.version() == version
    run(*command, "--now", AT)
    (source / "new" / "a").unlink()
    assert "Found 1 item whose file is missing" in run(*command, stderr="Missing: /Sales/new/a")
    run("import", str(source), *place, "--delete", code=2, stderr="Add --as files")
    run(*command, str(source), code=2, stderr="takes one directory")
    run(*command, "--include-deleted", code=2, stderr="applies only to mail")
    assert json.loads(run("export", str(tmp_path / "out"), "--form", "files", *place, "--json")) == {
        "kind": "export", "mails": 1, "files": 1, "target": str(tmp_path / "out"), "skipped_folders": 0,
    }  # fmt: skip


@pytest.mark.exhaustive
def test_failures_change_nothing(sales, tmp_path, monkeypatch):
    sales.folder_create("PFS1", "/Sales/away", ["PFS2"], at=AT)
    source, version = write_files(tmp_path / "source", {"away/a": b"a", "new/b": b"b"}), sales._context.version()
    with pytest.raises(RefusedError, match="no replica of /Sales/away"):
        imported(sales, source)
    shutil.rmtree(source / "away")
    hash_files = reading.hash_files

    def on_another_machine(batches, layout):
        moved = (each.set_column(1, "path", pc.replace_substring(each["path"], b"source", b"absent")) for each in batches)
        for batch in hash_files(moved, layout):
            yield batch.set_column(1, "path", pc.replace_substring(batch["path"], b"absent", b"source"))

    with monkeypatch.context() as patch, pytest.raises(UsageError, match=r"The executors cannot read .*new/b"):
        patch.setattr(reading, "hash_files", on_another_machine)
        imported(sales, source)
    assert sales._context.version() == version


@pytest.mark.data_loss
def test_file_that_vanishes_during_the_import_is_listed(sales, tmp_path):
    source, skipped = write_files(tmp_path / "source", {"a": b"a", "b": b"b"}), {}
    counts = imported(sales, source, per_file=lambda *_: (source / "a").unlink(missing_ok=True), left_out=skipped.__setitem__)
    assert (counts, skipped) == ({"posted": 1, "unkept": 1}, {str(source / "a"): "unreadable: No such file or directory"})
    (source / "b").rename(source / "moved")
    counts = imported(sales, source, delete=True, per_file=lambda *_: (source / "moved").unlink(missing_ok=True))
    assert counts == {"missing": 1, "unkept": 1}


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_export_keeps_its_order_across_pages_and_uses_any_intact_body(sales, tmp_path, spark, monkeypatch):
    bodies = [b"%d\n" % number * (3000 if number % 7 == 0 else 1) for number in range(40)]
    sales.submit(spark.createDataFrame([(body,) for body in bodies], "body binary"), "PFS1", "/Sales", at=AT)
    sales.round(AT)
    content = sales._context.tables.name("content")
    damaged = "hash, X'00', envelope, size, at + INTERVAL 1 DAY, blocks"
    spark.sql(f"INSERT INTO {content} SELECT {damaged} FROM {content} WHERE body = X'310A'")
    monkeypatch.setattr("pfspark.content.body_stream.PAGE_BYTES", 5000)
    monkeypatch.setattr("pfspark.content.body_stream.BROADCAST_ROWS", 10)
    sales.export_mail("PFS1", "/Sales", tmp_path / "mbox")
    lines = (tmp_path / "mbox").read_bytes().splitlines(keepends=True)
    assert b"".join(line for line in lines if line[:1].isdigit()) == b"".join(bodies)
    spark.sql(f"DELETE FROM {content} WHERE body = X'310A'")
    with pytest.raises(LakeError, match="PFS1:3 does not match its hash"):
        sales.export_files("PFS1", "/Sales", tmp_path / "out")
    assert not (tmp_path / "out").exists()
