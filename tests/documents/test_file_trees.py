"""File names, the walk and the writer of documents, without Spark."""

import errno
import os
from itertools import islice

import pyarrow as pa
import pytest

from pfspark.documents import names, reading, writing
from pfspark.documents.folders import match_folders
from pfspark.documents.walking import Tree
from pfspark.documents.writing import Document, write_documents
from pfspark.errors import LakeError, MailError, UsageError
from pfspark.mail.discovery import discover
from pfspark.mail.trees import TreeFolder
from tests.support.documents import contents, write_files

ROOT = {"A:1": TreeFolder(None, "")}


def document(name, number, folder="A:1"):
    return Document(folder, name, f"A:{number}", False, 1_000_000_001, b"%d" % number)


def walked(root, **options):
    tree = Tree(root, **options)
    return tree, sorted(os.path.relpath(os.fsdecode(file.path), root) for file in tree.files())


@pytest.mark.parametrize(
    "name", [b"a%2Fb", b"\xff\xfe", b"%uDCFF", b"%u0025uDCFF", b"%\xff", b"\xed\xa0\x80", b"...", b"x" * 255]
)
def test_file_name_round_trips(name):
    stored = names.item_name(name).encode().decode()
    assert next(names.file_names(names.unescape_item_name(stored), "A:1")) == name


@pytest.mark.parametrize(
    ("name", "plain", "suffixed"),
    [
        ("a.b.txt", "a.b.txt", "a.b (A~2-7).txt"),
        ("a.tar.gz", "a.tar.gz", "a (A~2-7).tar.gz"),
        (".profile", ".profile", ".profile (A~2-7)"),
        ("Re: no. 5", "Re: no. 5", "Re: no. 5 (A~2-7)"),
        ("", "unnamed", "unnamed (A~2-7)"),
        (".", "%2E", "%2E (A~2-7)"),
        ("..", "%2E.", "%2E. (A~2-7)"),
        ("/etc/a\0", "%2Fetc%2Fa%00", "%2Fetc%2Fa%00 (A~2-7)"),
        ("\ud800", "%uD800", "%uD800 (A~2-7)"),
        ("é" * 200 + ".pdf", "é" * 125 + ".pdf", "é" * 118 + " (A~2-7).pdf"),
    ],
)
def test_export_names(name, plain, suffixed):
    first, second, third = islice(names.file_names(name, "A~2:7"), 3)
    assert (first.decode(), second.decode()) == (plain, suffixed)
    assert len(third) <= names.NAME_BYTES and third != second
    assert names.file_keys(third)[1] == names.entry_keys(name, "A~2:7")[1] == second


@pytest.mark.data_loss
def test_unsafe_and_equal_names_stay_inside_the_target(tmp_path):
    folders = {**ROOT, **{f"A:{number}": TreeFolder("A:1", name) for number, name in enumerate(["..", "x", "x", "a/b", ""], 2)}}
    documents = [document("x (A-3)", 1), document("../up", 2, "A:2"), document("x", 3), document("..", 4)]
    assert write_documents(folders, documents, tmp_path / "out") == 4
    assert {path: value and value[0] for path, value in contents(tmp_path).items()} == {
        "out": None, "out/%2E.": None, "out/x": None, "out/x (A-4)": None, "out/a%2Fb": None, "out/unnamed": None,
        "out/x (A-3)": b"1", "out/%2E./..%2Fup": b"2", "out/x (A-3, 2)": b"3", "out/%2E. (A-4)": b"4",
    }  # fmt: skip


@pytest.mark.data_loss
def test_target_that_ignores_case_gets_suffixes(tmp_path, monkeypatch):
    write_private = writing.write_private

    def ignoring_case(path, content, **options):
        if path.name.lower() in map(str.lower, os.listdir(path.parent)):
            raise FileExistsError(errno.EEXIST, "File exists")
        write_private(path, content, **options)

    monkeypatch.setattr(writing, "write_private", ignoring_case)
    write_documents(ROOT, [document("a.txt", 1), document("A.txt", 2)], tmp_path)
    assert contents(tmp_path) == {"a.txt": (b"1", 1_000_000_001), "A (A-2).txt": (b"2", 1_000_000_001)}


def test_failed_export_leaves_nothing(tmp_path):
    def documents():
        yield document("a", 1, "A:2")
        raise LakeError("damaged")

    with pytest.raises(LakeError):
        write_documents({**ROOT, "A:2": TreeFolder("A:1", "sub")}, documents(), tmp_path / "out")
    assert contents(tmp_path) == {}


def test_walk_skips_links_special_files_and_the_lake(tmp_path):
    write_files(tmp_path, {"a": b"", "sub/b": b"", "lake/table": b""})
    (tmp_path / "link").symlink_to("sub")
    os.mkfifo(tmp_path / "pipe")
    tree, files = walked(tmp_path, is_lake=lambda path: path == bytes(tmp_path / "lake"))
    assert files == ["a", "sub/b"]
    assert {os.path.basename(each.path): each.reason.split(".")[0] for each in tree.skipped} == {
        b"link": "a symbolic link", b"pipe": "not a regular file", b"lake": "the lake itself",
    }  # fmt: skip


@pytest.mark.parametrize("name", ["absent", "file", "nul\0"])
def test_root_must_be_a_directory(tmp_path, name):
    (tmp_path / "file").touch()
    with pytest.raises(UsageError, match="Specify a readable directory"):
        Tree(f"{tmp_path}/{name}")


@pytest.mark.data_loss
def test_only_listed_and_gone_folders_can_have_missing_items(tmp_path, monkeypatch):
    write_files(tmp_path, {"locked/a": b"", "twice/new/a": b"", "x (A-9)/new/a": b"", "e\u0301/a": b"", "kept/new/a": b""})
    (tmp_path / "link").symlink_to("twice")
    scandir = os.scandir

    def denying(path):
        if os.fsencode(path).endswith(b"locked"):
            raise PermissionError(errno.EACCES, "Permission denied")
        return scandir(path)

    monkeypatch.setattr(os, "scandir", denying)
    tree, _ = walked(tmp_path)
    top = {2: "locked", 3: "link", 4: "gone", 5: "twice", 6: "twice", 7: "é", 8: "kept", 9: "x"}
    subfolders = {"A:1": [(f"A:{number}", name) for number, name in top.items()], "A:2": [("B:2", "x")], "A:4": [("B:4", "x")]}
    match = match_folders(tree, "A:1", subfolders)
    assert match.complete == {"A:1", "A:4", "B:4", "A:5", "A:7", "A:8", "A:9"}
    assert sorted(match.new.values()) == [("A:1", ("kept", "new")), ("A:5", ("new",)), ("A:9", ("new",))]


@pytest.mark.data_loss
def test_file_that_keeps_changing_is_not_read(tmp_path, monkeypatch):
    path, fstat = tmp_path / "log", os.fstat
    path.touch()

    def growing(descriptor):
        with path.open("ab") as file:
            file.write(b"x")
        return fstat(descriptor)

    monkeypatch.setattr(os, "fstat", growing)
    [batch] = reading.load_files([pa.RecordBatch.from_pylist([{"path": bytes(path)}])])
    [row] = batch.to_pylist()
    assert row["body"] is None and row["problem"].startswith("it changed while it was read")


def test_mail_import_of_documents_names_the_option(tmp_path):
    write_files(tmp_path, {"a.pdf": b"%PDF-1.7", "empty.txt": b""})
    for path in (tmp_path, tmp_path / "a.pdf"):
        with pytest.raises(MailError, match="--as files"):
            discover([path])
    write_files(tmp_path, {"a.eml": b"Subject: a\n\n"})
    assert ["--as files" in reason for _, reason in discover([tmp_path]).unreadable] == [True, True]
