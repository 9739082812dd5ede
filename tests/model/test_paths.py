"""Folder name escaping, Exchange paths, look-alike warnings and edits of whole subtrees."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.cli import run
from pfspark.config.files import values
from pfspark.errors import NameWarning, RefusedError, ScenarioError, UsageError
from pfspark.lake import Lake
from pfspark.lake.editing.folder_batch import FolderBatch
from pfspark.lake.folders import ensure_folders
from pfspark.model.constants import MAX_FOLDER_DEPTH
from pfspark.model.paths import escape_name, unescape_name


@pytest.fixture
def lake(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Lake]:
    with Lake.create(tmp_path / "lake", lambda: request.getfixturevalue("spark")) as created:
        folders = {r"\Sales": {"replicas": ["A", "B"]}, r"\Sales\Büro": {"replicas": ["A"]}}
        created.apply({"stores": {"A": {"site": "Paris"}, "B": {"site": "Paris"}}, "folders": folders})
        yield created


def replica_lists(lake: Lake) -> dict[str, str]:
    view = FolderBatch(lake._context, "main", "A").view
    return {path: "".join(sorted(view.folders[ref].listed)) for path, [ref] in view.paths().items()}


def test_escaped_names_are_valid_and_reversible() -> None:
    rng = random.Random(1)
    pieces = [*"%%%/\\ 2F0ü\n\x00\x9b\udcff", "2F", "25", "2f", "uDCFF", "empty"]
    for _ in range(5000):
        name = "".join(rng.choices(pieces, k=rng.randrange(6)))
        assert unescape_name(values.path_segment(escape_name(name))) == name


def test_long_names_stay_distinct(lake: Lake) -> None:
    with pytest.warns(NameWarning, match="shortened"):
        refs = ensure_folders(lake._context, "main", "A", "/Sales", [("x" * 300,), ("x" * 301,)], None)
    assert len(set(refs.values())) == 3


def test_missing_folders_inherit_replicas_in_one_commit(lake: Lake) -> None:
    before, tree = lake._context.tables.log.version("edits"), [("24/7", "Night"), ("Büro", "Old")]
    with pytest.raises(RefusedError, match="levels deep"):
        ensure_folders(lake._context, "main", "A", "/Sales", [("x",) * MAX_FOLDER_DEPTH], None)
    refs = ensure_folders(lake._context, "main", "A", r"\Sales", tree, None)
    assert ensure_folders(lake._context, "main", "A", "/Sales", tree, None) == refs
    assert lake._context.tables.log.version("edits") == before + 1
    assert refs["24/7", "Night"] == lake._context.resolve_folder("main", "A", r"\Sales\24/7\Night")
    assert replica_lists(lake).items() >= {("/Sales/24%2F7/Night", "AB"), ("/Sales/Büro/Old", "A")}


def test_first_character_selects_the_separator(lake: Lake) -> None:
    lake.folder_create("A", r"\Sales\North")
    lake.folder_create("A", r"/\Sales\North")
    lake.replica_add("A", r"/\Sales\North", "B")
    lake.folder_move("A", "\\Sales\\North\\", "\\")
    assert replica_lists(lake).items() >= {("/North", "A"), (r"/\Sales\North", "AB")}
    with pytest.raises(UsageError, match="Write a slash as %2F"):
        lake.folder_rename("A", "/Sales", "24/7")


@pytest.mark.parametrize("name", ["büro", "Büro ", "Bu\u0308ro"])
def test_similar_folder_warns_before_writing(lake: Lake, name: str) -> None:
    lake.folder_create("A", f"/{name}")
    before = lake._context.version()
    with pytest.raises(NameWarning):
        lake.folder_create("A", f"/Sales/{name}")
    with pytest.raises(NameWarning):
        lake.folder_move("A", f"/{name}", "/Sales")
    with pytest.raises(NameWarning):
        lake.apply({"folders": {f"/Sales/{name}": {}}})
    with pytest.raises(NameWarning):
        ensure_folders(lake._context, "main", "A", "/Sales", [(name,)], None)
    assert lake._context.version() == before
    lake.folder_rename("A", "/Sales/Büro", name)


def test_cli_prints_name_warnings(lake: Lake, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["store", "add", "a", "--site", "paris", "--lake", lake._context.where]) == 0
    stderr = capsys.readouterr().err
    assert "Warning: The store 'a' differs from 'A'" in stderr
    assert "Warning: The site 'paris' differs from 'Paris'" in stderr


@pytest.mark.parametrize(("text", "message"), [("", "is empty"), ("# x\n", "is empty"), (r'[folders."\S"]', "single quotes")])
def test_unusable_organization_file(lake: Lake, tmp_path: Path, text: str, message: str) -> None:
    file = tmp_path / "org.toml"
    file.write_text(text)
    with pytest.raises(ScenarioError, match=message):
        lake.apply(file)
    assert run(["apply", str(file), "--lake", lake._context.where]) == 1
    assert run(["init", "--from", str(file), "--lake", str(tmp_path / "new")]) == 1
    assert not (tmp_path / "new").exists()


def test_recursive_add_and_remove(lake: Lake, capsys: pytest.CaptureFixture[str]) -> None:
    lake.folder_create("A", "/Sales2")
    before = lake._context.version()
    with pytest.raises(RefusedError, match="last replica of /Sales/Büro, /Sales2"):
        lake.replica_remove("A", "/", "A", recursive=True)
    assert lake._context.version() == before
    assert run(["replica", "add", r"\Sales", "B", "--recursive", "--store", "A", "--lake", lake._context.where]) == 0
    assert "Unchanged /Sales: B is already on the replica list" in capsys.readouterr().err
    assert list(lake.replica_remove("A", "/Sales", "A", recursive=True).edits) == ["/Sales", "/Sales/Büro"]
    assert replica_lists(lake) == {"/Sales": "B", "/Sales/Büro": "B", "/Sales2": "A"}


@pytest.mark.exhaustive
def test_recursive_move_keeps_content(lake: Lake, spark: SparkSession) -> None:
    lake.folder_create("A", "/Sales/Remote", ["B"])
    ensure_folders(lake._context, "main", "A", "/Sales/Büro", [("x", "y")], None)
    lake.post("A", r"\Sales\Büro\x\y", body=b"text")
    with Lake.open(lake._context.where, spark) as running:

        def wait(awaited: str) -> None:
            assert running.run(until_quiet=True), awaited

        result = running.replica_move("A", r"\Sales", "A", "B", wait, recursive=True)
        assert list(result.unchanged) == ["/Sales/Remote"]
        assert set(replica_lists(running).values()) == {"B"}
        assert len(list(running.lines("items", store="B", folder=r"\Sales\Büro\x\y"))) == 1
        assert len(list(running.lines("folders", 4, store="A", folder=r"\Sales\Büro"))) == 1
