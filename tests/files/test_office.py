"""Two shares in which people work. Each situation has its own subdirectory, and all share the passes and rounds."""

import logging
import os
import re
import shlex
import shutil
import unicodedata
from types import SimpleNamespace

import pytest

from pfspark import cli
from pfspark.errors import RefusedError
from pfspark.sync.files.entries import Files
from tests.support.connect_story import logged
from tests.support.file_sync import access, contents, make_private, put
from tests.support.shortcuts import without_shortcuts
from tests.support.syncs import Killed, exchange, lake_with_stores, sync
from tests.support.unprivileged import IS_ROOT

pytestmark = [
    pytest.mark.integration,
    pytest.mark.data_loss,
    pytest.mark.skipif(not IS_ROOT, reason="changing owners requires root"),
    pytest.mark.filterwarnings("ignore::pfspark.errors.NameWarning"),
]

NFC, NFD = (unicodedata.normalize(form, "Büro") for form in ("NFC", "NFD"))
FILES = (
    "open/edited", "open/deleted", "owned/f", "owned/conflict.txt", "owned/copied", "hr/old/deep/f", "hr/old/deep/edited",
    "early/old/f", "thumbs/old/f", "skipped/f", "skipped/reused", "pattern/f.log", "undo/deleted", "undo/moved", "undo/reused",
    "run/script", f"converted/{NFC}/{NFC}", "dated/pay", "dated/draft", "renamed/HR/pay", "deleted/HR/pay",
    "alone/moved", "retitled/old",
)  # fmt: skip
PRIVATE = {
    "owned/f": "owned/f", "owned/copied": "owned/copy", "hr/old": "hr/new", "hr/old/deep/f": "hr/new/deep/f",
    "hr/old/empty": "hr/new/empty", "early/old": "early/new", "undo/deleted": "undo/deleted",
    "hr/old/deep/edited": "hr/new/deep/edited", "dated/draft": "dated/pay (2026-12)",
    "alone/moved": "moved", "retitled/old": "retitled/new",
}  # fmt: skip
"""What is private at B, and where it ends up."""
RETURNING = ("renamed/HR", "renamed/HR/pay", "deleted/HR", "deleted/HR/pay", "undo/deleted", "undo/reused")
"""What is private at A, and returns after a user has removed it there."""


@pytest.fixture(scope="module")
def story(spark, tmp_path_factory):
    home = tmp_path_factory.mktemp("office")
    a, b = home / "a", home / "b"
    seen = SimpleNamespace(a=a, b=b, notices=[])
    put(a, {name: f"first {name}" for name in FILES} | {f"spelled/{NFC}/{NFC}": "spelled", ".snapshot/hourly/f": "snapshot"})
    put(b, {f"spelled/{NFD}/{NFD}": "spelled"})
    for name in ("hr/old/empty", "early/new"):  # the second stands for a directory that arrives before its files
        (a / name).mkdir()
    (a / "run/script").chmod(0o755)
    seen.returning = {name: make_private(a / name) for name in RETURNING}
    put(a, {"run/.pfspark.0123.tmp": "left by a killed pass", "run/.pfspark.tmp": "left by an earlier release"})
    with lake_with_stores(home / "lake", spark) as lake:
        exchange(lake, {"A": a, "B": b})
        seen.private = {name: make_private(b / name) for name in (*PRIVATE, "owned/conflict.txt")}
        put(b, {"thumbs/old/Thumbs.db": "cache", "owned/conflict.txt": "at b"})
        put(b, {"renamed/HR/pay": "raised", "deleted/HR/pay": "lowered"})
        os.renames(b / "converted" / NFC / NFC, b / "converted" / NFD / NFD)  # as HFS+ returns the names
        excluding = {"exclude": ["skipped", "*.log"], "left_out": lambda *each: seen.notices.append(each), "delete": True}
        sync(lake, b, "B", **excluding)
        shutil.rmtree(b / "skipped")
        put(b, {"skipped/reused": "a new file"})

        edited = ("open/edited", "owned/f", "owned/conflict.txt", "pattern/f.log", "hr/old/deep/edited")
        put(a, {name: f"second {name}" for name in (*edited, f"spelled/{NFC}/{NFC}", f"converted/{NFC}/{NFC}")})
        shutil.copy(a / "owned/copied", a / "owned/copy")
        for directory in ("hr", "early", "thumbs"):
            (a / directory / "old").rename(a / directory / "new")
        (a / "dated/draft").rename(a / "dated/pay (2026-12)")  # which looks like a suffix
        (a / "renamed/HR").rename(a / "renamed/People")
        shutil.rmtree(a / "deleted/HR")
        for name in ("alone/moved", "retitled/old"):
            (a / name).rename(a / PRIVATE[name]).write_text(f"second {name}")
        (a / "undo/moved").rename(a / "undo/moved here")
        for name in ("open/deleted", "undo/deleted", "undo/reused"):
            (a / name).unlink()
        with logged("pfspark.sync", logging.WARNING) as warnings:
            sync(lake, a, delete=True)
        lake.run(flush=True)
        with (b / "open/edited").open("r+") as first, (b / "open/deleted").open("r+") as second:
            with without_shortcuts(), pytest.MonkeyPatch.context() as patch, pytest.raises(Killed):
                patch.setattr(Files, "write", kill)  # after the originals were removed
                sync(lake, b, "B", **excluding)
            sync(lake, b, "B", **excluding)
            seen.while_open = contents(b / "open")
            for file in (first, second):
                file.truncate(file.write("saved"))

        put(a, {"undo/reused": "a new file"})
        sync(lake, a, delete=True)
        undo = shlex.split(re.search("run `pfspark (.+)`", "".join(warnings))[1])
        assert cli.run([{"/Shared": "/Shared/undo"}.get(each, each) for each in undo]) == 0
        seen.last_passes = exchange(lake, {"A": a, "B": b})
        lake.export_files("B", "/Shared", home / "export", recursive=True)
        seen.export = home / "export"
        seen.recorded = lake.sql("SELECT store, name, state FROM sync_entries WHERE container = './run' ORDER BY store").collect()

        seen.refusals, seen.nested = [], []
        for root in (a / "run", home):
            with pytest.raises(RefusedError) as refusal:
                sync(lake, root)
            seen.refusals.append((str(refusal.value), (root / ".pfspark").exists()))
        shutil.copy(b / ".pfspark", a / "run")
        seen.nested_counts = sync(lake, a, delete=True, left_out=lambda *each: seen.nested.append(each))
    return seen


def kill(*args):
    raise Killed


def at_both(story, directory):
    """Return the entries of a directory, on which both sites must agree, with the IDs in their names left out."""
    assert contents(story.a / directory) == contents(story.b / directory)
    return {re.sub(r"[AB]-\d+", "ID", name): text for name, text in contents(story.a / directory).items()}


def test_open_file_is_left_alone_and_its_save_survives(story):
    assert story.while_open == {"edited": "first open/edited", "deleted": "first open/deleted"}
    assert {(path, "it is in use" in reason) for path, reason in story.notices} == {("/Shared/open", True)}
    assert at_both(story, "open") == {"deleted": "saved", "edited": "saved", "edited (conflict ID)": "second open/edited"}


@pytest.mark.parametrize("name", PRIVATE)
def test_replaced_moved_copied_and_undeleted_files_keep_their_access(story, name):
    assert access(story.b / PRIVATE[name]) == story.private[name]


@pytest.mark.parametrize("name", RETURNING)
def test_what_a_user_removed_returns_with_its_access(story, name):
    [path] = story.a.glob("undo/reused (*" if name == "undo/reused" else name)
    assert access(path) == story.returning[name]


def test_nested_root_is_refused_and_one_that_appears_later_is_skipped(story):
    assert [("must not be nested" in message, has_marker) for message, has_marker in story.refusals] == [(True, False)] * 2
    assert story.nested_counts.keys() == {"known", "unkept"}
    assert [(path, "root of another sync" in reason) for path, reason in story.nested] == [("/Shared/run", True)]


def test_temporary_files_of_killed_passes_are_removed(story):
    assert at_both(story, "run") == {"script": "first run/script"}


def test_conflict_copy_gets_the_access_of_its_file(story):
    assert [*map(access, story.b.glob("owned/conflict*"))] == [story.private["owned/conflict.txt"]] * 2


def test_other_directories_keep_the_default_access(story):
    assert all(access(story.b / name) == access(story.b) for name in ("hr", "hr/new/deep", "thumbs/new", "skipped"))


def test_dropped_patterns_fill_and_update_what_they_excluded(story):
    filled = at_both(story, "skipped")
    [copy] = (name for name in filled if name.startswith("reused (conflict"))
    assert filled == {"f": "first skipped/f", "reused": "first skipped/reused", copy: "a new file"}
    assert at_both(story, "pattern") == {"f.log": "second pattern/f.log"}


def test_printed_command_undoes_only_deletions(story):
    assert at_both(story, "undo") == {
        "deleted": "first undo/deleted", "moved here": "first undo/moved", "reused": "a new file",
        "reused (ID)": "first undo/reused",
    }  # fmt: skip
    assert contents(story.export / "undo") == contents(story.a / "undo")


@pytest.mark.parametrize("directory", ["spelled", "converted"])
def test_two_spellings_of_a_name_are_one_file(story, directory):
    for root, name in ((story.a, NFC), (story.b, NFD)):
        assert contents(root / directory) == {name: None, f"{name}/{name}": f"second {directory}/{NFC}/{NFC}"}


def test_caches_go_with_their_directory_and_snapshots_stay_at_home(story):
    assert at_both(story, "thumbs") == {"new": None, "new/f": "first thumbs/old/f"}
    assert not (story.b / ".snapshot").exists() and not any("unkept" in each for each in story.last_passes)


def test_executable_bit_travels(story):
    for root in (story.b, story.export):
        assert [os.access(root / name, os.X_OK) for name in ("run/script", "owned/f")] == [True, False]


def test_view_shows_the_recorded_files(story):
    assert [*map(tuple, story.recorded)] == [(store, "script", "synchronized") for store in "AB"]
