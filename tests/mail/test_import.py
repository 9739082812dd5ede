"""Mail import: dialects, flags, folder trees and repeated imports."""

from __future__ import annotations

import gzip
import shutil
from itertools import pairwise

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from pfspark import Lake
from pfspark.lake.importing import mail as imports
from pfspark.mail import files, mbox, rows
from pfspark.mail.files import Kind, Source, split_mbox
from pfspark.mail.writing import Message, write_eml, write_mbox
from tests.mail.test_identity import GOLDEN, ITEMS, msg_files

LINE = b"From a@example.com Mon Jan  5 08:00:00 2026\n"
MAIL = b"Subject: x\nMessage-ID: <1@example.com>\n\n>From June\n"
BODIES = st.lists(
    st.sampled_from([b"\n", b"From now on\nYear: 1963\n", b">From x\n", b"\xff\n", b"x" * 90_000 + b"\n"]), max_size=5
)


@seed(1)
@given(st.lists(st.tuples(BODIES, st.booleans()), min_size=1, max_size=5), st.sampled_from([b"", mbox.BOM]), st.integers(1, 300))
def test_ranges_account_for_every_message_and_byte(tmp_path_factory, specs, mark, step):
    messages = []
    for lines, nested in specs:
        body = b"".join(lines) + (LINE + MAIL) * nested
        messages.append(b"Content-Length: %d\n" % len(body) * nested + b"Subject: x\n\n" + body)
    path = tmp_path_factory.mktemp("mbox") / "in"
    size = path.write_bytes(b"".join(mark + LINE + message + b"\n" for message in messages))
    cuts = files.split_offsets(Source(str(path), Kind.MBOX, size), step)
    entries = [entry for first, end in pairwise(cuts) for entry in split_mbox(path, first, end)]
    assert [entry.raw for entry in entries] == messages
    write_mbox([Message("", entry.envelope, entry.raw) for entry in entries], path.with_name("out"))
    assert path.with_name("out").read_bytes() == path.read_bytes()


@pytest.mark.data_loss
def test_gzip_reports_oversized_and_truncated_messages(lake, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "KEPT_BYTES", 1000)
    (tmp_path / "in.gz").write_bytes(gzip.compress(LINE + MAIL + b"x\n" * 10**6 + (LINE + MAIL) * 2)[:-4])
    assert lake.import_mail(tmp_path / "in.gz", "A", "/F") == {"posted": 1, "known": 0, "unkept": 2}


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.parametrize("legacy", [False, True])
def test_reimport_with_other_flags_or_format_adds_nothing(lake, tmp_path, monkeypatch, legacy):
    for label in ("a", "b"):
        (tmp_path / label).write_bytes(LINE + f"X-Gmail-Labels: {label}\n".encode() + MAIL)
    with monkeypatch.context() as patch:
        if legacy:
            patch.setattr(rows, "canonical", lambda raw, envelope: (raw, False))
        lake.import_mail(tmp_path / "a", "A", "/F")
    write_eml([Message("x", entry.envelope, entry.raw) for entry in split_mbox(tmp_path / "a")], tmp_path / "eml")
    assert (tmp_path / "eml/x.eml").read_bytes().endswith(b"\nFrom June\n")
    for name in ("a", "b", "eml"):
        assert lake.import_mail(tmp_path / name, "A", "/F") == {"posted": 0, "known": 1, "unkept": 0}
    (tmp_path / "c").write_bytes(LINE + MAIL + b"same ID, other text\n")
    assert lake.import_mail(tmp_path / "c", "A", "/F")["posted"] == 1


@pytest.mark.integration
def test_tree_with_deleted_mail(lake, tmp_path):
    tree = tmp_path / "tree"
    for name, flag in enumerate([b"Status: RO", b"X-Status: D", b"X-Mozilla-Status: 0009", b"X-Mozilla-Status2: 00200000"]):
        (tree / f"f{name}").mkdir(parents=True)
        (tree / f"f{name}/1.eml").write_bytes(flag + b"\n" + MAIL)
    (tree / "1.emlx").write_bytes(b"%d\n%b<plist><key>flags</key><integer>3</integer></plist>" % (len(MAIL), MAIL))
    for dry_run in (True, False):
        assert lake.import_mail(tree, "A", "/F", dry_run=dry_run) == {"posted": 1, "known": 0, "unkept": 0, "deleted": 4}
    assert lake.import_mail(tree, "A", "/F", include_deleted=True) == {"posted": 4, "known": 1, "unkept": 0}


@pytest.mark.data_loss
@pytest.mark.integration
def test_import_with_spark_gives_the_same_edits_as_the_local_import(spark, lake, tmp_path, monkeypatch):
    def labelled(label, text=b""):
        return LINE + f"X-Gmail-Labels: {label}\n".encode() + MAIL + text + b"\n"

    inputs = {
        "old": labelled("a", b"old") * 2 + labelled("a", b"same bytes"),
        "tree/1": labelled("a") + labelled("b") + labelled("a") + LINE + b"X-Status: D\n" + MAIL,
        "tree/2": labelled("c") * 4 + labelled("b", b"old") * 3 + labelled("a", b"same bytes"),
        "tree/sub/1.eml": MAIL,
        "tree/sub/3": LINE + b"X-IMAP: 1 2\nSubject: DON'T DELETE THIS MESSAGE -- FOLDER INTERNAL DATA\n\n" + LINE + MAIL,
        **{f"tree/sub/{name}": content for name, content in msg_files(ITEMS).items()},
        "tree/sub/2.gz": gzip.compress(LINE + MAIL + b"\n" + LINE + MAIL + b"other\n")[:-12],
    }
    for name, content in inputs.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    with monkeypatch.context() as patch:
        patch.setattr(rows, "canonical", lambda raw, envelope: (raw, False))
        lake.import_mail(tmp_path / "old", "A", "/F", at="2026-01-05")
    for folder in ("/F/sub", "/F/sub/3"):
        lake.folder_create("A", folder, ["A"])
    lake.import_mail([GOLDEN / "edited.eml", GOLDEN / "post.eml"], "A", "/F/sub", at="2026-01-05")

    def outcome(path):
        copy, reported = Lake.open(shutil.copytree(tmp_path / "lake", path), spark), []
        paths = [tmp_path / "tree/1", tmp_path / "tree/2"]
        results = [
            copy.import_mail(paths, "A", "/F", dry_run=True),
            copy.import_mail(paths, "A", "/F", at="2026-01-06"),
            copy.import_mail(tmp_path / "tree/sub", "A", "/F/sub", at="2026-01-07", left_out=lambda *each: reported.append(each)),
            copy.import_mail(paths, "A", "/F", at="2026-01-08", include_deleted=True),
        ]
        edits = copy._context.tables.driver.arrow("edits").sort_by("place").drop_columns(["place", "written"]).to_pylist()
        bodies = copy._context.tables.driver.arrow("content").drop_columns("at").sort_by("hash").to_pylist()
        return results, reported, edits, bodies

    local = outcome(tmp_path / "local")
    monkeypatch.setattr(imports, "_import_locally", imports._import_with_spark)
    assert outcome(tmp_path / "spark") == local
    assert local[0][1] == {"posted": 5, "known": 6, "unkept": 0, "deleted": 1} and local[1]
    assert local[0][2] == {"posted": len(ITEMS), "known": 2, "unkept": 1, "incomplete": 1, "placeholders": 1}
    assert any("garbled" in str(file) for file, _ in local[1])
