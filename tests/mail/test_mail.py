"""Tests for reading and writing mail: bytes are preserved, re-imports add nothing, and no message fails a job."""

from __future__ import annotations

import csv
import email
import errno
import hashlib
import mailbox
import os
import re
import resource
import stat
import subprocess
import sys
import time
from collections import Counter
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pfspark.errors import MailError, UsageError
from pfspark.mail import discovery, executors, files, mbox, processes
from pfspark.mail.executors import read_batches
from pfspark.mail.files import Kind, Source, split_mbox
from pfspark.mail.processes import read_locally
from pfspark.mail.register import Register
from pfspark.mail.rows import RANGE_BYTES, RANGE_SCHEMA, as_arrow, parse, split_ranges
from pfspark.mail.writing import Message, write_eml, write_mbox
from tests.support import mail_generator
from tests.support.mail_generator import find
from tests.support.processes import environment
from tests.support.selection import only

DEMO = Path(__file__).parents[2] / "conf" / "demo.mbox"
HEADERS = b"Subject: x\nFrom: jean@example.com\n\nx\n"


def read(spark, sources, *, batch_bytes=RANGE_BYTES):
    """Return all ranges of the sources as one DataFrame."""
    return executors._read_ranges(spark, split_ranges(sources, batch_bytes), batch_bytes)


# --- mbox splitting, compared with the standard library ---

FRAGMENTS = [
    mail_generator.FROM_LINE + b"\n",
    b"To: x\n",
    b"From ",
    b"From x",
    b"From",
    b">From ",
    b"\n",
    b"\r\n",
    b"\r",
    b"\n\n",
    b"\r\n\r\n",
    b"a",
    b"\xff",
    b" ",
]
MBOXES = st.lists(st.sampled_from(FRAGMENTS), max_size=30).map(b"".join)


@pytest.fixture(scope="module")
def file(tmp_path_factory) -> Path:
    """Return one file path that all tests and examples reuse."""
    return tmp_path_factory.mktemp("mail") / "any.mbox"


def join_entries(entries) -> bytes:
    return b"".join(part for entry in entries for part in mbox.wrap(entry.envelope, entry.raw))


def read_with_mailbox(path: Path) -> list[bytes]:
    box = mailbox.mbox(path, create=False)
    try:
        return [box.get_bytes(key) for key in box.iterkeys()]
    finally:
        box.close()


@given(content=MBOXES, block=st.integers(1, 20))
def test_entries_concatenate_to_original_file(file, content, block):
    file.write_bytes(content)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(mbox, "BLOCK_BYTES", block)
        entries = list(split_mbox(file))
    assert join_entries(entries) == content
    assert [entry.position for entry in entries] == sorted({entry.position for entry in entries})
    for entry in entries:
        assert content[entry.position :].startswith(next(mbox.wrap(entry.envelope, entry.raw)) + entry.raw)
        assert entry.size == len(entry.raw)


@given(content=MBOXES)
def test_split_matches_standard_library(file, content):
    """The one difference is a CRLF blank line before the next `From ` line, which `mailbox` includes in the message."""
    content = mail_generator.FROM_LINE + b"\n" + re.sub(rb"(?m)^From .*?(?=\r?$)", mail_generator.FROM_LINE, content)
    file.write_bytes(content)
    mails = [entry for entry in split_mbox(file) if entry.envelope.startswith(b"From ")]
    assert [entry.raw + b"\r\n" * entry.envelope.endswith(b"\n\r\n") for entry in mails] == read_with_mailbox(file)


@given(content=MBOXES, step=st.integers(1, 40), block=st.integers(1, 20))
def test_adjacent_ranges_yield_each_message_once(file, content, step, block):
    file.write_bytes(content)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(mbox, "BLOCK_BYTES", block)
        ends = files.split_offsets(Source(str(file), Kind.MBOX, len(content)), step)
        ranged = [entry for first, end in pairwise(ends) for entry in split_mbox(file, first, end)]
    assert ranged == list(split_mbox(file))


def test_long_message_is_one_range(file):
    file.write_bytes(b"From a\n" + bytes(100_000) + b"\nFrom b\n" + HEADERS)
    assert [each.first for each in split_ranges([Source(str(file), Kind.MBOX, file.stat().st_size)], 1000)] == [0, 100_008]


@given(content=MBOXES)
def test_split_and_write_reproduces_file(file, content):
    file.write_bytes(content)
    copy = file.with_name("again.mbox")
    copy.unlink(missing_ok=True)
    count = write_mbox((Message("any", entry.envelope, entry.raw) for entry in split_mbox(file)), copy)
    assert copy.read_bytes() == content
    assert count == len(list(split_mbox(file)))


@pytest.mark.parametrize(
    ("content", "entries"),
    [
        (b"From a\nX: 1\n\nx\n\nFrom b\nY: 2\n\n", [(b"From a\n\n", b"X: 1\n\nx\n"), (b"From b\n\n", b"Y: 2\n")]),
        (b"From a\r\nX: 1\r\n\r\nFrom b\r\n", [(b"From a\r\n\r\n", b"X: 1\r\n"), (b"From b\r\n", b"")]),
        (b"From a\r\nX: 1\r\n\r\n\nFrom b\n", [(b"From a\r\n\n", b"X: 1\r\n\r\n"), (b"From b\n", b"")]),
        (b"From a\nx\r\n\r\nFrom b\ny", [(b"From a\n", b"x\r\n\r\n"), (b"From b\n", b"y")]),
        (b"From a\nx\nFrom b\ny\n", [(b"From a\n", b"x\n"), (b"From b\n", b"y\n")]),
        (b"From a\n>From x\n>>From y\n From z\n", [(b"From a\n", b">From x\n>>From y\n From z\n")]),
        (b"From a\n\n\n\nFrom b", [(b"From a\n\n", b"\n\n"), (b"From b", b"")]),
        (b"\n\nFrom a\nx", [(b"\n\nFrom a\n", b"x")]),
        (b"", []),
    ],
)
def test_envelope_is_separated_from_message(file, content, entries):
    file.write_bytes(content.replace(b"From b", mail_generator.FROM_LINE))
    assert [(entry.envelope.replace(mail_generator.FROM_LINE, b"From b"), entry.raw) for entry in split_mbox(file)] == entries


def test_special_file_is_not_read():
    with pytest.raises(OSError, match="Not a regular file"):
        next(split_mbox("/dev/null"))


def test_overlong_from_line_is_not_a_separator(file):
    line = b"From " + b"x" * (mbox.LINE_BYTES + 1)
    file.write_bytes(line + b"\n\n")
    assert [(entry.envelope, entry.raw) for entry in split_mbox(file)] == [(b"\n", line + b"\n")]


@pytest.mark.data_loss
@pytest.mark.parametrize("longer", [0, 1])
def test_overlong_from_line_round_trips(tmp_path, longer):
    """The line is body text and stays unquoted."""
    line = b"From " + b"x" * (mbox.LINE_BYTES + 1 + longer)
    box = b"From a\nSubject: a\n\n" + line + b"\nSubject: b\n\n>From quoted\n\nFrom c\nTo: z\n"
    (tmp_path / "in").write_bytes(box)
    entries = list(split_mbox(tmp_path / "in"))
    assert [entry.envelope for entry in entries] == [b"From a\n\n", b"From c\n"]
    write_mbox([Message("", entry.envelope, entry.raw) for entry in entries], tmp_path / "out")
    assert (tmp_path / "out").read_bytes() == box


@pytest.mark.parametrize(("name", "file"), [("-rf", "%2Drf.eml"), ("--", "%2D-.eml"), (".", "%2E.eml"), ("a-b", "a-b.eml")])
def test_leading_dot_or_dash_in_file_name_is_escaped(tmp_path, name, file):
    assert write_eml([Message(name, None, HEADERS)], tmp_path / "out") == 1
    assert [each.name for each in (tmp_path / "out").iterdir()] == [file]


def test_oversized_message_is_reported_and_next_is_read(file, monkeypatch):
    monkeypatch.setattr(files, "KEPT_BYTES", 100)
    file.write_bytes(b"From a\n" + b"x" * 200 + b"\nFrom b\nTo: small\n")
    large, small = split_mbox(file)
    assert (large.raw, large.size, large.reason) == (None, 201, "too_large_to_keep")
    assert (small.raw, small.reason) == (b"To: small\n", None)


# --- discovery ---


def test_format_is_detected(tmp_path):
    mail_generator.write_mbox(tmp_path / "no-suffix", [HEADERS, HEADERS])
    (tmp_path / "empty").touch()
    (tmp_path / "one").write_bytes(HEADERS)
    (tmp_path / "text.EML").write_bytes(b"From here on there are no headers\n")
    (tmp_path / "empty.eml").touch()
    kinds = [(Path(source.path).name, source.kind) for source in find(sorted(tmp_path.iterdir()))]
    assert kinds == [
        ("empty", Kind.MBOX),
        ("empty.eml", Kind.EML),
        ("no-suffix", Kind.MBOX),
        ("one", Kind.EML),
        ("text.EML", Kind.EML),
    ]


def test_directory_sources_are_ordered(tmp_path):
    mail_generator.write_maildir(tmp_path / "Maildir", [HEADERS] * 7)
    (tmp_path / "Maildir" / "tmp" / "half").write_bytes(b"Subject: not yet")
    (tmp_path / "Maildir" / "cur" / ".hidden").touch()
    sources = find([tmp_path / "Maildir"])
    assert [Path(source.path).name.partition(".")[0] for source in sources] == [str(1767600000 + n) for n in range(7)]
    assert {Path(source.path).parent.name for source in sources} == {"cur", "new"}
    assert {(source.kind, source.size) for source in sources} == {(Kind.EML, len(HEADERS))}

    paths = mail_generator.write_folder(tmp_path / "folder", [HEADERS] * 60)
    (tmp_path / "folder" / "notes.txt").touch()
    assert [os.fsencode(source.path) for source in find([tmp_path / "folder"])] == sorted(paths)


@pytest.mark.data_loss
def test_repeated_path_is_deduplicated(tmp_path, monkeypatch):
    (tmp_path / "a.eml").write_bytes(HEADERS)
    monkeypatch.chdir(tmp_path)
    assert find(["a.eml", tmp_path / "a.eml", "./a.eml"]) == [Source(str(tmp_path / "a.eml"), Kind.EML, len(HEADERS))]


@pytest.mark.data_loss
def test_file_listed_with_its_directory_is_deduplicated(tmp_path):
    """This is the case of `mails mails/*.eml`, in either order."""
    mail_generator.write_folder(folder := tmp_path / "mails", [HEADERS] * 3)
    files = [source.path for source in find([folder])]
    assert len(files) == 3
    assert [source.path for source in find([folder, files[1]])] == files
    assert [source.path for source in find([files[1], folder])] == [files[1], files[0], files[2]]


def test_first_path_to_a_file_decides_its_format(tmp_path):
    """In a Maildir the file is one message regardless of its first line; on its own it is an mbox."""
    (tmp_path / "cur").mkdir()
    (mail := tmp_path / "cur" / "1").write_bytes(b"From a@example.com\n" + HEADERS)
    assert [source.kind for source in find([tmp_path, mail])] == [Kind.EML]
    assert [source.kind for source in find([mail, tmp_path])] == [Kind.MBOX]


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR", r"begins with b'\\x89PNG"),
        (b"\x1f\x8b\x08\0\0", "damaged gzip file"),
        (b"name,amount\ntents,40\n", "begins with b'name,amount"),
        (b"http: is a scheme\n", "begins with b'http"),
        (b"\0" * 9000, "begins with"),
    ],
)
def test_non_mail_file_error_describes_content(tmp_path, content, message):
    (tmp_path / "it").write_bytes(content)
    with pytest.raises(MailError, match=message) as error:
        find([tmp_path / "it"])
    assert "Specify an mbox" in str(error.value) and str(tmp_path / "it") in str(error.value)


def test_binary_file_named_eml_is_rejected(tmp_path):
    (tmp_path / "it.eml").write_bytes(b"MZ\x90\0\x03")
    with pytest.raises(MailError, match="not a mail file"):
        find([tmp_path / "it.eml"])


def test_missing_linked_and_special_paths_are_rejected(tmp_path):
    (tmp_path / "a.eml").write_bytes(HEADERS)
    (tmp_path / "link.eml").symlink_to("a.eml")
    (tmp_path / "empty").mkdir()
    os.mkfifo(tmp_path / "pipe.eml")
    for name, kind, message in [
        ("nothing", UsageError, "No such file"),
        ("link.eml", MailError, r"a symbolic link\. Links are not followed"),
        ("empty", MailError, r"contains no \.eml files \(entries found: 0\)"),
        ("pipe.eml", MailError, "not a regular file"),
        ("a.eml/b", UsageError, "Not a directory"),
    ]:
        with pytest.raises(kind, match=message):
            find([tmp_path / name])


# --- reading generated messages in each format ---


@pytest.fixture(scope="module")
def samples(pytestconfig) -> list[mail_generator.SampleMail]:
    return list(mail_generator.sample_mails(3000 if pytestconfig.getoption("--exhaustive") else 600))


@pytest.fixture(scope="module")
def mbox_path(tmp_path_factory, samples) -> Path:
    path = tmp_path_factory.mktemp("mbox") / "all.mbox"
    mail_generator.write_mbox(path, [mail_generator.in_mbox(sample.raw) for sample in samples])
    return path


def rows(frame, *columns: str) -> list[tuple]:
    return [tuple(row) for row in frame.select(*columns).toLocalIterator()]


READERS = ("executors", "local")
with_each_reader_in_ci = pytest.mark.parametrize("batches", READERS, indirect=True)
"""For tests of batches. Both readers parse with the same code, but each forms its own batches."""


@pytest.fixture(scope="module", params=only("local", among=READERS))
def batches(spark, request):
    """Return a function that yields DataFrames of messages, parsed on the executors or in local processes."""

    def local_batches(sources, **options):
        for table in read_locally(sources, **options):
            yield spark.createDataFrame(table)

    return local_batches if request.param == "local" else lambda sources, **options: read_batches(spark, sources, **options)


@pytest.fixture(scope="module")
def read_frame(batches):
    """Return a function that reads all messages into one DataFrame."""

    def read_all(sources):
        [frame] = batches(sources)
        return frame

    return read_all


HEADER_COLUMNS = ("subject", "sent_at", "message_id", "in_reply_to", "reason")


def expected_headers(sample: mail_generator.SampleMail) -> tuple:
    sent_at = sample.sent_at and sample.sent_at.replace(tzinfo=None)
    return (sample.subject, sent_at, sample.message_id, sample.in_reply_to, sample.reason)


def header_mismatches(samples, found) -> dict[str, list]:
    """Return the expected and actual headers that differ, by kind of sample."""
    pairs = zip(samples, found, strict=True)
    return {sample.sort: [expected_headers(sample), row] for sample, row in pairs if expected_headers(sample) != row}


@pytest.fixture(scope="module")
def mbox_rows(read_frame, mbox_path) -> list:
    """Return the rows of the generated mbox, in order."""
    return read_frame(find([mbox_path])).orderBy("position").collect()


@pytest.mark.data_loss
@pytest.mark.integration
def test_each_mbox_message_is_a_row_with_its_bytes(mbox_rows, mbox_path, samples):
    raws = [mail_generator.in_mbox(sample.raw) for sample in samples]
    assert [(row.raw, row.size) for row in mbox_rows] == [(raw, len(raw)) for raw in raws]
    assert [row.sha256 for row in mbox_rows] == [hashlib.sha256(raw).hexdigest() for raw in raws]
    assert header_mismatches(samples, [tuple(row[name] for name in HEADER_COLUMNS) for row in mbox_rows]) == {}
    assert {row.source for row in mbox_rows} == {str(mbox_path)}


@pytest.mark.data_loss
@pytest.mark.integration
def test_mbox_round_trips(mbox_rows, mbox_path, samples, tmp_path):
    written = write_mbox((Message("any", row.envelope, row.raw) for row in mbox_rows), tmp_path / "out.mbox")
    assert written == len(samples)
    assert (tmp_path / "out.mbox").read_bytes() == mbox_path.read_bytes()


@pytest.mark.data_loss
@pytest.mark.integration
@pytest.mark.parametrize("layout", ["folder", "Maildir"])
def test_single_message_files_round_trip(read_frame, tmp_path, samples, layout):
    write = mail_generator.write_folder if layout == "folder" else mail_generator.write_maildir
    write(tmp_path / "in", [sample.raw for sample in samples])
    sources = find([tmp_path / "in"])
    frame = read_frame(sources).cache()
    found = {source: row for source, *row in rows(frame, "source", "position", "envelope", "raw", *HEADER_COLUMNS)}
    names = [os.fsencode(source.path).decode("utf-8", "backslashreplace") for source in sources]
    assert [found[source][:3] for source in names] == [
        [0, None, sample.raw if sample.raw.strip() else None] for sample in samples
    ]
    listed = {source: "The file is empty" for source, sample in zip(names, samples, strict=True) if not sample.raw.strip()}
    assert listed and dict(rows(frame.where("raw is null"), "source", "problem")) == listed
    samples, names = [sample for sample in samples if sample.raw.strip()], [source for source in names if source not in listed]
    assert header_mismatches(samples, [tuple(found[source][3:]) for source in names]) == {}

    mails = frame.where("raw is not null").toLocalIterator()
    written = write_eml((Message(row.source, None, row.raw) for row in mails), tmp_path / "out")
    out = sorted((tmp_path / "out").iterdir())
    assert written == len(out) == len(samples)
    assert Counter(path.read_bytes() for path in out) == Counter(sample.raw for sample in samples)
    frame.unpersist()


@pytest.mark.integration
@pytest.mark.data_loss
@with_each_reader_in_ci
@pytest.mark.parametrize("count", [100, pytest.param(400, marks=pytest.mark.exhaustive)])
def test_range_and_batch_sizes_do_not_affect_rows(read_frame, batches, spark, tmp_path, count):
    raws = [mail_generator.in_mbox(sample.raw) for sample in mail_generator.sample_mails(count) if len(sample.raw) < 10_000]
    mail_generator.write_mbox(tmp_path / "box", raws)
    mail_generator.write_maildir(tmp_path / "Maildir", raws[:50])
    sources = find([tmp_path / "box", tmp_path / "Maildir"])
    columns = ("source", "position", "raw", "envelope", "sha256", "size", "sender", *HEADER_COLUMNS, "identity")
    whole = rows(read_frame(sources), *columns)
    assert len(whole) == len(raws) + 50
    assert Counter(rows(read(spark, sources, batch_bytes=77), *columns)) == Counter(whole)

    reported: list[tuple[int, int]] = []
    frames = []
    for frame in batches(sources, batch_bytes=125 * count, progress=lambda *done: reported.append(done)):
        assert len(reported) == len(frames)
        frames.append(rows(frame, *columns))
    total = sum(source.size for source in sources)
    assert len(frames) > 2
    assert [row for rows_ in frames for row in rows_] == whole
    assert reported == sorted(reported) and reported[-1] == (total, total) and {of for _, of in reported} == {total}


@pytest.mark.data_loss
@pytest.mark.integration
@with_each_reader_in_ci
def test_reimport_keeps_edit_ids_and_duplicates_get_distinct_ids(batches, tmp_path):
    once, twice, new = HEADERS, b"Subject: twice\n\nx\n", b"Subject: new\n\nx\n"
    mail_generator.write_mbox(tmp_path / "box", [once, twice, twice], seed=1)

    def ids(*paths: Path, folder: str = "PFS1:7", batch_bytes: int = 2**20) -> list[str]:
        frames = batches(find(paths), batch_bytes=batch_bytes)
        with closing(Register([folder])) as register:
            return [register.admit(folder, *row) for frame in frames for row in rows(frame, "no", "sha256", "identity")]

    first = ids(tmp_path / "box")
    assert len(set(first)) == 3
    assert first[1].endswith(":1") and first[2] == first[1].removesuffix("1") + "2"
    assert ids(tmp_path / "box", batch_bytes=60) == first

    os.rename(tmp_path / "box", tmp_path / "moved")
    with (tmp_path / "moved").open("ab") as file:
        file.write(b"From x\n" + new + b"\nFrom x\n" + once + b"\n")
    assert ids(tmp_path / "moved")[:3] == first
    assert len(set(ids(tmp_path / "moved")) - set(first)) == 2
    assert not set(ids(tmp_path / "moved", folder="PFS1:8")) & set(first)

    mail_generator.write_maildir(tmp_path / "Maildir", [twice, once, twice])
    assert set(ids(tmp_path / "Maildir")) == set(first)


@pytest.mark.integration
def test_unreadable_files_yield_unreadable_rows(read_frame, tmp_path):
    folder = tmp_path / "in"
    mail_generator.write_folder(folder, [HEADERS])
    (tmp_path / "secret").write_bytes(b"Subject: secret\n\n")
    (folder / "link.eml").symlink_to(tmp_path / "secret")
    os.mkfifo(folder / "pipe.eml")
    (folder / "gone.eml").write_bytes(HEADERS)
    mail_generator.write_mbox(tmp_path / "gone.mbox", [HEADERS])
    sources = find([folder, tmp_path / "gone.mbox"])
    sources += [Source(path, Kind.EML, 0) for path, _ in discovery.discover([folder]).unreadable]
    (folder / "gone.eml").unlink()
    (tmp_path / "gone.mbox").unlink()
    found = {Path(source).name: row for source, *row in rows(read_frame(sources), "source", "raw", "size", "reason")}
    assert found == {
        "00000-rf.eml": [HEADERS, len(HEADERS), None],
        **{name: [None, None, "unreadable"] for name in ("link.eml", "pipe.eml", "gone.eml", "gone.mbox")},
    }


@pytest.mark.integration
def test_no_sources_yield_no_rows(spark, tmp_path):
    (tmp_path / "empty").touch()
    assert read(spark, []).columns == read(spark, find([tmp_path / "empty"])).columns
    assert read(spark, []).count() == read(spark, find([tmp_path / "empty"])).count() == 0
    assert list(read_batches(spark, [])) == list(read_locally([])) == []


@pytest.fixture(scope="module")
def executor_rows(spark, mbox_path):
    """Return the generated mbox as read on the executors, in order."""
    return read(spark, find([mbox_path])).orderBy("position").toArrow()


@pytest.mark.integration
@pytest.mark.parametrize("max_inline_groups", [0, 10**6], ids=["workers", "inline"])
def test_local_and_executor_reads_match(executor_rows, mbox_path, monkeypatch, max_inline_groups):
    """The order and all columns match, with or without worker processes."""
    monkeypatch.setattr(processes, "MAX_INLINE_GROUPS", max_inline_groups)
    [local_rows] = read_locally(find([mbox_path]))
    assert local_rows.column_names == executor_rows.column_names
    assert local_rows.to_pylist() == executor_rows.to_pylist()


@pytest.mark.integration
@pytest.mark.data_loss
def test_killed_worker_raises_mail_error(mbox_path, monkeypatch):
    monkeypatch.setattr(processes, "MAX_INLINE_GROUPS", 0)
    started: list[subprocess.Popen[bytes]] = []

    class Popen(subprocess.Popen):
        def __init__(self, *args, **options):
            super().__init__(*args, **options)
            started.append(self)

    monkeypatch.setattr(processes.subprocess, "Popen", Popen)
    mails = read_locally(find([mbox_path]), batch_bytes=50_000)
    next(mails)
    started[-1].kill()
    with pytest.raises(MailError, match=r"exited unexpectedly \(exit code -9; no error output\)\. Imported messages are kept"):
        list(mails)
    assert all(process.poll() is not None for process in started)


# --- writing ---


@pytest.mark.integration
@pytest.mark.data_loss
@given(names=st.lists(st.text(st.characters(exclude_categories=()), max_size=300), max_size=8))
def test_eml_names_cannot_escape_directory_or_collide(tmp_path_factory, names):
    parent = tmp_path_factory.mktemp("above")
    names = [
        *names,
        "..",
        ".",
        "../x",
        "/etc/passwd",
        "a\0b",
        "CON",
        "same",
        "SAME",
        "same~2",
        "same",
        "",
        "\ud800",
        "\udcff",
    ]
    assert write_eml((Message(name, None, b"%d" % number) for number, name in enumerate(names)), parent / "out") == len(names)
    assert os.listdir(parent) == ["out"]
    out = list((parent / "out").iterdir())
    assert sorted(int(path.read_bytes()) for path in out) == list(range(len(names)))
    assert len({path.name.lower() for path in out}) == len(names)
    for path in out:
        assert path.name.isascii() and path.name.endswith(".eml") and not path.name.startswith(".")
        assert path.resolve().parent == (parent / "out").resolve()
        assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_eml_names_stay_readable(tmp_path):
    write_eml([Message("PFS1:11", None, b""), Message("Début.v2", None, b""), Message("PFS1:11", None, b"")], tmp_path / "out")
    assert sorted(os.listdir(tmp_path / "out")) == ["D%C3%A9but.v2.eml", "PFS1%3A11.eml", "PFS1%3A11~2.eml"]


def test_message_moved_during_discovery_is_reported(tmp_path, monkeypatch):
    mail_generator.write_maildir(tmp_path / "Maildir", [HEADERS] * 2)
    entries = discovery._entries

    def moved(folder):
        found = sorted(entries(folder), key=lambda entry: entry.name)
        if found and os.path.basename(folder) in ("cur", "new"):
            os.unlink(found[0].path)
        return found

    monkeypatch.setattr(discovery, "_entries", moved)
    assert len(discovery.discover([tmp_path / "Maildir"]).unreadable) == 2


@pytest.mark.parametrize(("name", "message"), [("", "path is empty"), ("a\0b", "Invalid path")])
def test_invalid_path_is_rejected(name, message):
    with pytest.raises(UsageError, match=message):
        find([name])


@pytest.mark.data_loss
def test_existing_target_is_never_overwritten(tmp_path):
    (tmp_path / "there").write_bytes(b"precious")
    (tmp_path / "link").symlink_to(tmp_path / "not yet")
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder" / "mine.txt").write_bytes(b"precious")
    (tmp_path / "empty").mkdir()
    (tmp_path / "to empty").symlink_to("empty")
    before = sorted(tmp_path.rglob("*"))
    for write, name, message in [
        (write_mbox, "there", "File exists"),
        (write_mbox, "link", "File exists"),
        (write_mbox, "empty", "File exists"),
        (write_mbox, "no/such", "No such file"),
        (write_eml, "there", "File exists"),
        (write_eml, "folder", "not empty"),
        (write_eml, "to empty", "Not a directory"),
        (write_eml, "to empty/", "Not a directory"),
        (write_eml, "to empty/.", "Not a directory"),
        (write_eml, "no\0name", "embedded null"),
        (write_mbox, "no\0name", "embedded null"),
    ]:
        with pytest.raises(MailError, match=message) as error:
            write([Message("a", None, HEADERS)], f"{tmp_path}/{name}")
        assert repr(f"{tmp_path}/{name}".rstrip("/."))[:-1] in str(error.value) and "Choose a writable target" in str(error.value)
    assert sorted(tmp_path.rglob("*")) == before
    assert (tmp_path / "there").read_bytes() == (tmp_path / "folder" / "mine.txt").read_bytes() == b"precious"


@pytest.mark.parametrize(
    ("envelope", "raw"),
    [
        (b"From x\n\nFrom evil@example.com\nSubject: forged\n\nforged\n", HEADERS),
        (b"From x\n\n", b"Subject: y\n\nhi\nFrom now on\n"),
        (b"", b"From now on\n"),
    ],
)
def test_embedded_from_line_cannot_split_message(tmp_path, envelope, raw):
    write_mbox([Message("a", envelope, raw), Message("b", None, HEADERS)], tmp_path / "out")
    first, second = split_mbox(tmp_path / "out")
    assert (first.raw.replace(b">From", b"From"), second.raw) == (raw, HEADERS)


@pytest.mark.data_loss
def test_failed_export_leaves_no_partial_mbox(tmp_path):
    def items():
        yield Message("a", None, HEADERS)
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        write_mbox(items(), tmp_path / "out")
    assert list(tmp_path.iterdir()) == []


def test_write_error_is_reported_and_leaves_no_partial_file(tmp_path):
    """An mbox export leaves nothing; an .eml export keeps the completed files."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10_000, hard))
    try:
        with pytest.raises(MailError, match="File too large"):
            write_mbox([Message("a", None, HEADERS)] * 1000, tmp_path / "out")
        with pytest.raises(MailError, match="File too large"):
            write_eml([Message("a", None, HEADERS), Message("b", None, bytes(10_001))], tmp_path / "mails")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert [path.name for path in tmp_path.rglob("*")] == ["mails", "a.eml"]


@pytest.mark.integration
@pytest.mark.data_loss
def test_killed_export_does_not_create_target(tmp_path):
    """The target name never refers to a partial mbox, and a retry can use the same name."""
    endless = f"""
import itertools
from pfspark.mail.writing import Message, write_mbox
write_mbox(itertools.repeat(Message("a", None, bytes(100_000))), {str(tmp_path / "out")!r})
"""
    with subprocess.Popen([sys.executable, "-c", endless], env=environment()) as child:
        while not any(path.stat().st_size for path in tmp_path.iterdir()):
            assert child.poll() is None
            time.sleep(0.02)
        child.terminate()
    [partial] = tmp_path.iterdir()
    assert partial.name.startswith(".") and write_mbox([Message("a", None, HEADERS)], tmp_path / "out") == 1


@pytest.mark.data_loss
def test_concurrently_created_target_is_kept(tmp_path, monkeypatch):
    """This also holds on file systems without hard links."""

    def items():
        (tmp_path / "out").write_text("mine")
        yield Message("a", None, HEADERS)

    def link_unsupported(*_, **__):
        raise OSError(errno.EPERM, "Operation not permitted")

    for supports_links in (True, False):
        with pytest.raises(MailError, match="File exists"):
            write_mbox(items(), tmp_path / "out")
        (tmp_path / "out").unlink()
        if supports_links:
            monkeypatch.setattr(os, "link", link_unsupported)
    assert write_mbox([Message("a", None, HEADERS)], tmp_path / "out") == 1
    assert [path.name for path in tmp_path.iterdir()] == ["out"] and (tmp_path / "out").read_bytes().endswith(HEADERS + b"\n")


def test_export_stays_in_renamed_directory(tmp_path):
    """Also check that a target without a file name fails before any item is read."""
    (tmp_path / "mails").mkdir()

    def items():
        (tmp_path / "mails").rename(tmp_path / "moved")
        yield Message("a", None, HEADERS)

    assert write_mbox(items(), tmp_path / "mails" / "out") == 1
    assert [path.name for path in tmp_path.rglob("*")] == ["moved", "out"]

    def unread_items():
        raise AssertionError("items must not be read if the target is invalid")
        yield

    for target in ("", f"{tmp_path}/", f"{tmp_path}/new/", f"{tmp_path}/."):
        with pytest.raises(MailError):
            write_mbox(unread_items(), target)


def test_input_error_is_not_reported_as_write_error(tmp_path):
    def items():
        yield Message("a", None, HEADERS)
        raise ConnectionResetError("Java has ended")

    with pytest.raises(ConnectionResetError):
        write_mbox(items(), tmp_path / "out")
    with pytest.raises(ConnectionResetError):
        write_eml(items(), tmp_path / "mails")
    assert [path.name for path in tmp_path.rglob("*")] == ["mails", "a.eml"]


@pytest.mark.data_loss
@pytest.mark.integration
def test_truncated_mbox_is_reported_as_unreadable(spark, file):
    """Otherwise messages would be dropped silently. If the file grows, only its original messages are read."""
    file.write_bytes(b"From a\n" + HEADERS + b"\nFrom b\n" + HEADERS)
    found = find([file])
    ranges = split_ranges(found, 20)
    with file.open("ab") as more:
        more.write(b"\nFrom c\n" + HEADERS)
    assert len(read(spark, found).collect()) == 2
    os.truncate(file, len(HEADERS))
    [row] = read(spark, found).collect()
    assert (row.raw, row.reason) == (None, "unreadable")
    assert len(ranges) > 1  # ranges that end before the new end of the file fail too: their last message may be cut
    parsed = pa.Table.from_batches(parse([as_arrow(ranges, RANGE_SCHEMA)], 1000)).to_pylist()
    assert [(row["raw"], row["reason"]) for row in parsed] == [(None, "unreadable")] * len(ranges)


@given(raws=st.lists(MBOXES, min_size=1))
def test_mbox_export_quotes_from_lines(file, raws):
    file.unlink(missing_ok=True)
    write_mbox((Message("any", None, raw) for raw in raws), file)
    found = [entry.raw for entry in split_mbox(file)]
    whole = [raw if raw.endswith(b"\n") else raw + b"\n" for raw in raws]
    unquoted = [b"\n".join(line[1:] if line.lstrip(b">").startswith(b"From ") else line for line in raw.split(b"\n"))
                for raw in found]  # fmt: skip
    assert unquoted == whole
    assert read_with_mailbox(file) == found


def test_missing_final_newline_does_not_merge_messages(file):
    file.unlink(missing_ok=True)
    write_mbox([Message("a", b"From a\n", b"no end"), Message("b", b"From b\n", b"y"), Message("c", None, b"z")], file)
    assert [entry.raw for entry in split_mbox(file)] == [b"no end\n", b"y\n", b"z\n"]


# --- demo mail ---


@pytest.mark.integration
def test_demo_mail_parses(spark):
    found = read(spark, find([DEMO])).orderBy("position").collect()
    assert len(found) == 24
    assert {row.reason for row in found} == {None}
    assert all(1024 <= row.size <= 6 * 1024 for row in found)
    assert {row.sent_at.date().isoformat() for row in found} == {"2026-01-05"}
    assert [row.sent_at for row in found] == sorted(row.sent_at for row in found)
    assert all(re.fullmatch(r"[\w ]+ <[a-z.]+@example\.com>", row.sender) for row in found)
    ids = [row.message_id for row in found]
    replies = [row for row in found if row.in_reply_to]
    assert len(set(ids)) == 24 and len(replies) == 16
    assert all(row.in_reply_to in ids[: ids.index(row.message_id)] for row in replies)
    assert "Salon de la randonnée : notre stand, du 20 au 22 mars" in [row.subject for row in found]


def test_demo_attachments_decode():
    mails = [email.message_from_bytes(entry.raw) for entry in split_mbox(DEMO)]
    attached = {part.get_filename(): part for mail in mails for part in mail.walk() if part.get_filename()}
    plan = attached["arrival-plan.csv"].get_payload(decode=True).decode()
    assert {len(line) for line in csv.reader(plan.splitlines())} == {6}
    assert attached["tern-icon.png"].get_payload(decode=True).startswith(b"\x89PNG")
    assert not {part.get_content_type() for mail in mails for part in mail.walk() if part.defects}
