"""Two directories and two stores. Each situation has its own subdirectory, and all share the passes and rounds."""

import os
import re
import shutil
import stat
import unicodedata
from types import SimpleNamespace

import pytest

from pfspark.config.process import current_umask
from pfspark.lake.syncs import Syncs
from tests.support.file_sync import contents, put
from tests.support.syncs import exchange, held, lake_with_stores, mail, post_row_batch, sync

pytestmark = [pytest.mark.integration, pytest.mark.data_loss, pytest.mark.filterwarnings("ignore:The folder .* only by case")]

NAMES = ["Büro", unicodedata.normalize("NFD", "Büro"), "büro", os.fsdecode(b"B\xfcro"), "100%uDCFC", "a%2Fb", " x "]
JUNK = ["~$plan.docx", ".~lock.plan.odt#", ".DS_Store", "._plan", "Thumbs.db", "desktop.ini"]
CONFLICTS = ("both", "resolved", "split", "split copy", "saved and resolved", "both split", "crossed")
FIRST = {
    **dict.fromkeys(("plain/edited", "plain/deleted", "plain/touched", "plain/same size", "plain/private"), "old"),
    **dict.fromkeys(("saved/renamed over", "saved/renamed away", "later/f", "stale/f", "edit/f"), "old"),
    **dict.fromkeys(("displaced/deleted", "displaced/edited"), "old"),
    **dict.fromkeys(("gone/edited", "gone/other"), "old"),
    **{f"{directory}/f.txt": "old" for directory in CONFLICTS},
    **{f"moved/{number}": f"moved {number}" for number in range(5)},
    **{f"many/{number % 2}/{number}": f"many {number}" for number in range(5)},
    **{f"names/{name}/{name}": name.encode(errors="replace").hex() for name in NAMES},
    **{f"junk/{name}": "junk" for name in JUNK},
    "plain/renamed": "renamed", "to file/f": "inner", "to directory": "file", "to link/f": "linked", "removed/deep/f": "removed",
}  # fmt: skip
SAME = {"same/edited": "same 1", "same/deleted": "same 2"}
EARLY = {"early/edited": "early 1", "early/deleted": "early 2"}
DIFFERING = ("differing", "crossed names")


@pytest.fixture(scope="module")
def story(spark, tmp_path_factory):
    """The trees after the first exchange, after concurrent changes, and after the conflicts were dealt with."""
    home = tmp_path_factory.mktemp("table")
    a, b, outside = home / "a", home / "b", home / "outside"
    seen = SimpleNamespace(a=a, b=b, outside=outside, notices=set())
    options = {"max_delete": 4, "left_out": lambda *each: seen.notices.add(each)}
    put(a, FIRST | SAME | EARLY | {f"{directory}/f": "at a" for directory in DIFFERING})
    put(b, SAME | EARLY | {f"{directory}/f": "at b" for directory in DIFFERING})
    put(outside, {"secret": "secret"})
    (a / "empty").mkdir()
    (a / "plain/link").symlink_to(outside / "secret")
    with lake_with_stores(home / "lake", spark) as lake:
        targets = {"A": a, "B": b}
        lake.post("A", "/Shared", mail("a mail"), properties={"subject": "a mail"})
        lake.post("A", "/Shared", b"up", name="../escape")
        lake.folder_create("A", "/Shared/table", ["A", "B"])
        for name in ("rows", "replaced"):
            post_row_batch(lake, "A", "/Shared/table", name)
        seen.dry_run, seen.dry_tree = sync(lake, a, dry_run=True, left_out=lambda *each: None), os.listdir(a)
        seen.first_pass = sync(lake, a, left_out=lambda *each: None)
        put(a, {"early/edited": "new"})
        (a / "early/deleted").unlink()
        exchange(lake, targets, **options)
        seen.first, seen.first_items, seen.first_at_a = contents(b), items(lake), contents(a)
        seen.times = [(each / "plain/edited").stat().st_mtime_ns for each in (a, b)]

        (b / "plain/private").chmod(0o600)
        before = (a / "plain/same size").stat()
        put(a, {"plain/edited": "new", "plain/created": "created", "plain/same size": "new", "plain/private": "new"})
        os.utime(a / "plain/same size", ns=(before.st_atime_ns, before.st_mtime_ns))
        (a / "plain/touched").touch()
        (a / "plain/renamed").rename(a / "plain/new name")
        put(a, {"saved/temporary": "new"})
        (a / "saved/temporary").rename(a / "saved/renamed over")
        (a / "saved/renamed away").rename(outside / "backup")
        (a / "moved").rename(a / "moved here")
        for name in ("plain/deleted", "edit/f", "same/deleted", "to directory"):
            (a / name).unlink()
        put(a, {"early/deleted": EARLY["early/deleted"]})
        for name in ("gone", "to file", "removed", "many", "table"):
            shutil.rmtree(a / name)
        lake.delete("A", "/Shared/table", "replaced")
        put(a, {"saved/renamed away": "new", "to file": "now a file", "to directory/f": "inner 2", "same/edited": "new"})
        put(a, {f"{directory}/f.txt": "at a" for directory in CONFLICTS} | {"later/f": "at a", "to link/new": "new"})
        put(b, {f"{directory}/f.txt": "at b" for directory in CONFLICTS} | {"edit/f": "at b", "gone/edited": "at b"})
        for root in (a, b):
            put(root / "displaced", {name: f"{name} at {root.name}" for name in ("deleted", "edited")})
        shutil.rmtree(b / "to link")
        (b / "to link").symlink_to(outside)
        sync(lake, b, "B", delete=True, **options)
        lake.modify("B", "/Shared/stale", "f", b"by a client")
        sync(lake, a, "A", delete=True, **options)
        lake.run(flush=True)
        put(b, {"later/f": "at b", "stale/f": "at b"})  # the store has the other edits, and the directory does not
        put(b, {"displaced/edited": "again at b"})
        (b / "displaced/deleted").unlink()
        exchange(lake, targets, **options)
        seen.second, seen.second_items = [contents(a), contents(b)], items(lake)

        next((a / "resolved").glob("*conflict*")).unlink()
        put(a, {"split/f.txt": "merged"})
        next((b / "split copy").glob("*conflict*")).write_text("copy edited")
        next((a / "saved and resolved").glob("*conflict*")).unlink()
        next((a / "both split").glob("*conflict*")).write_text("copy edited")
        put(b, {"saved and resolved/f.txt": "saved", "both split/f.txt": "saved"})
        for directory, name in (("crossed", "f.txt"), ("crossed names", "f")):
            next((a / directory).glob("f (*")).unlink()
            (b / directory / name).unlink()
        put(a, {"edit/f": "again", "removed/back": "back"})
        (a / "gone/edited").unlink()
        (b / "to link").unlink()
        Syncs(lake).approve(held(lake)[0])
        seen.last_passes = exchange(lake, targets, **options)
        lake.export_files("A", "/Shared/saved and resolved", home / "export")
        seen.export = contents(home / "export")
        seen.third, seen.third_items = [contents(a), contents(b)], items(lake)
    return seen


def items(lake):
    """Return the item, version and conflict flag of each live item at B, by path."""
    found = {}
    for row in lake.items("B").where("not deleted").orderBy("item").collect():
        path = f"{row['path']}/{row['name']}".removeprefix("/Shared/")
        found.setdefault(path, []).append((row["item"], row["version"], row["conflict"]))
    return found


def below(trees, directory):
    """Return the files of a directory, on which both sites must agree, with the IDs in their names left out."""
    first, second = ({name: text for name, text in tree.items() if name.startswith(f"{directory}/")} for tree in trees)
    assert first == second
    return {re.sub(r"[AB]-\d+", "ID", name.removeprefix(f"{directory}/")): text for name, text in first.items()}


def test_first_sync_copies_files_names_times_and_empty_directories(story):
    expected = {name: text for name, text in (FIRST | SAME).items() if not name.startswith("junk/")}
    files = {name: text for name, text in story.first.items() if text is not None and not name.startswith((*DIFFERING, "early/"))}
    assert files == expected | {"..%2Fescape": "up"}
    assert story.first["empty"] is None and story.times[0] == story.times[1]
    assert story.dry_run == story.first_pass and ".pfspark" not in story.dry_tree


def test_creations_edits_renames_and_deletions_travel(story):
    edited = dict.fromkeys(("edited", "same size", "private"), "new")
    assert below(story.second, "plain") == edited | {"created": "created", "touched": "old", "new name": "renamed"}


def test_touched_file_gets_no_version_and_a_saved_one_keeps_its_item(story):
    assert story.second_items["plain/touched"] == story.first_items["plain/touched"]
    for name in ("saved/renamed over", "saved/renamed away", "plain/edited"):
        [(item, version, _)], [(first_item, first_version, _)] = story.second_items[name], story.first_items[name]
        assert (item, version != first_version, story.second[1][name]) == (first_item, True, "new")


def test_moves_do_not_count_toward_the_limit_but_deletions_do(story):
    assert below(story.second, "moved here") == {str(number): f"moved {number}" for number in range(5)}
    assert "moved" not in story.second[1] and "many/0/0" in story.second[1] and "many" not in story.third[1]
    limited = [folder for folder, reason in story.notices if "because the limit is 4" in reason]
    assert sorted(limited) == ["/Shared/many/0", "/Shared/many/1"]


def test_both_sites_end_with_both_edits(story):
    assert sorted(below(story.second, "both")) == ["f (conflict ID).txt", "f.txt"]
    assert sorted(below(story.second, "later")) == ["f", "f (conflict ID)"]
    for directory in ("both", "later", "differing"):
        assert sorted(below(story.second, directory).values()) == ["at a", "at b"]


def test_deleting_the_conflict_copy_resolves_and_an_edit_splits(story):
    winner, loser = (below(story.second, "both")[name] for name in ("f.txt", "f (conflict ID).txt"))
    assert below(story.third, "resolved") == {"f.txt": winner}
    assert below(story.third, "split") == {"f.txt": "merged", "f (conflict ID).txt": loser}
    assert below(story.third, "split copy") == {"f.txt": winner, "f (conflict ID).txt": "copy edited"}
    withdrawn = {"saved and resolved/f.txt", "both split/f.txt"}  # these conflict only with a deletion
    conflicts = {name for name, found in story.third_items.items() if found[0][2]}
    assert conflicts == {"both/f.txt", "later/f", "displaced/edited", "displaced/deleted", *withdrawn}


def test_concurrent_splits_bring_no_old_text_back(story):
    assert below(story.third, "saved and resolved") == story.export == {"f.txt": "saved"}
    assert below(story.third, "both split") == {"f.txt": "saved", "f (conflict ID).txt": "copy edited"}


def test_removed_text_does_not_return_as_a_conflict_copy(story):
    assert sorted(below(story.second, "displaced").values()) == ["again at b", "deleted at a", "edited at a"]


def test_refused_edit_is_posted_under_a_conflict_name(story):
    assert below(story.second, "stale") == {"f": "by a client", "f (conflict ID)": "at b"}


def test_edit_survives_the_deletion_of_its_file_or_directory(story):
    assert (below(story.second, "edit"), below(story.second, "gone")) == ({"f": "at b"}, {"edited": "at b"})
    assert below(story.third, "edit") == {"f": "again"}


def test_removed_directory_exists_only_while_it_has_files_or_after_it_is_created_again(story):
    assert not any("removed" in tree for tree in story.second) and not any("gone" in tree for tree in story.third)
    assert below(story.third, "removed") == {"back": "back"}


def test_batches_of_a_table_are_no_files_and_survive_their_directory(story):
    assert [name for name in story.first if name.startswith("table")] == ["table"]
    assert not any("table" in tree for tree in story.third)
    assert [name for name in story.third_items if name.startswith("table/")] == ["table/rows"]


def test_equal_files_of_two_sites_are_one(story):
    assert [len(story.first_items[name]) for name in SAME] == [2, 2]
    assert below(story.second, "same") == {"edited": "new"}
    assert [item for item, _, _ in story.second_items["same/edited"]] == [story.first_items["same/edited"][0][0]]


def test_early_change_covers_the_equal_file_of_the_other_site(story):
    assert below([story.first_at_a, story.first], "early") == {"edited": "new"}
    assert [name for name in story.first_items if name.startswith("early/")] == ["early/edited"]


def test_deleted_file_can_be_put_back(story):
    assert below(story.second, "early") == {"edited": "new", "deleted": "early 2"}


def test_one_copy_stays_if_the_sites_delete_different_ones(story):
    assert below(story.third, "crossed") == {"f.txt": below(story.second, "crossed")["f.txt"]}
    assert below(story.third, "crossed names") == {"f": "at a"}


def test_directory_and_file_replace_each_other(story):
    assert (story.second[1]["to file"], story.second[1]["to directory/f"]) == ("now a file", "inner 2")
    assert [name for tree in story.second for name in tree if name.startswith("to ") and "(" in name] == []


def test_links_are_listed_and_never_followed(story):
    assert sorted(os.listdir(story.outside)) == ["backup", "secret"] and "plain/link" not in story.first
    assert {folder for folder, reason in story.notices if "symbolic link" in reason} == {"/Shared/plain", "/Shared/to link"}
    assert story.second[0]["to link/f"] == "linked"


def test_replaced_file_keeps_its_mode_and_a_new_one_follows_the_umask(story):
    modes = [stat.S_IMODE((story.b / "plain" / name).stat().st_mode) for name in ("private", "created")]
    assert modes == [0o600, 0o666 & ~current_umask()]


def test_trees_end_equal(story):
    first, second = ({name: text for name, text in tree.items() if not name.startswith("junk/")} for tree in story.third)
    assert first == second
    assert [each.get("unkept") for each in story.last_passes] == [1, None]
