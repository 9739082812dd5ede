"""A mail of `>From ` lines takes no more memory than a plain one."""

from datetime import UTC, datetime
from pathlib import Path
from tempfile import mkdtemp

import pytest

from pfspark.mail import mbox, rows
from pfspark.mail.discovery import discover
from pfspark.mail.maildir import write_maildir
from pfspark.mail.writing import Message, write_eml, write_mbox
from pfspark.sync.imap.messages import outgoing
from tests.support.memory import peak_bytes

SIZE = 2**19
OPENING, HEADERS = b"From a@example.com Mon Mar  2 10:15:00 2009\n", b"From: a@example.com\nSubject: x\n\n"


def message_of(line):
    return Message("mail", OPENING + b"\n", HEADERS + line * (SIZE // len(line)))


def parse(_message, directory):
    ranges = rows.split_ranges(discover([directory.with_suffix(".mbox")]).sources, 2 * SIZE)
    assert [batch.num_rows for batch in rows.parse([rows.as_arrow(ranges, rows.RANGE_SCHEMA)], 2 * SIZE)] == [1]


def empty_in(directory):
    """Each measurement repeats the export, which needs a new target."""
    return Path(mkdtemp(dir=directory))


OPERATIONS = {
    "import": parse,
    "mbox": lambda message, directory: write_mbox([message], empty_in(directory) / "out"),
    "eml to mbox": lambda message, directory: write_mbox([message._replace(envelope=None)], empty_in(directory) / "out"),
    "eml": lambda message, directory: write_eml([message], empty_in(directory)),
    "maildir": lambda message, directory: write_maildir([message], empty_in(directory)),
}


@pytest.mark.parametrize("name", OPERATIONS)
def test_quoted_lines_take_no_more_memory_than_plain_ones(tmp_path, name):
    peaks = []
    for line in b"Just a text line\n", b">From here on...\n":
        message, directory = message_of(line), tmp_path / f"case{len(peaks)}"
        directory.mkdir(), directory.with_suffix(".mbox").write_bytes(OPENING + message.raw + b"\n")
        peaks.append(peak_bytes(OPERATIONS[name], message, directory))
    assert peaks[1] < peaks[0] + SIZE // 4


def test_upload_to_imap_takes_no_memory_for_each_line():
    assert peak_bytes(outgoing, message_of(b">From here on...\n"), datetime.now(UTC)) < 3 * SIZE


def test_quoting_continues_across_blocks():
    plain, quoted = b"From a\n>From b\r\nc >From d\n" * 2000 + b"From e", b">From a\n>>From b\r\nc >From d\n" * 2000 + b">From e"
    assert mbox.message_bytes(quoted, OPENING) == plain
    assert mbox.unwrap(b"".join(mbox.wrap(None, plain)))[1] == quoted + b"\n"
