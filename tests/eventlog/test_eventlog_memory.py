"""A log of the largest permitted size must fit into a process of 4 GiB, which is 16 times that size."""

from contextlib import suppress

import pytest

from pfspark import cli
from pfspark.cli.output import screen
from pfspark.errors import EventLogError
from pfspark.eventlog import lines, xml_format
from pfspark.eventlog.reading import parse
from tests.eventlog.test_eventlog_formats import BODY, EVENT, FORMATS, ORIGINS, copied
from tests.support.memory import peak_bytes

SIZE = 2**16


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    """Keeps the fixed cost small beside these logs, and puts the ends of blocks inside their records."""
    for module in lines, xml_format:
        monkeypatch.setattr(module, "BLOCK_CHARACTERS", 100)


def repeated(part, size=SIZE):
    return part * (size // len(part))


@pytest.mark.parametrize("name", FORMATS)
def test_only_the_events_are_held(name):
    preamble, render = FORMATS[name]
    text = (preamble + repeated(render(3030, BODY))).replace("\n", "\r\n")
    assert parse(text, ORIGINS).events == [EVENT] * text.count("r1@example.org")
    assert peak_bytes(parse, text, ORIGINS) < 3 * SIZE


@pytest.mark.parametrize(
    ("start", "part"), [("", "no log\n"), (BODY, "\nnoise"), (copied(3089, "Error 5."), "detail\n"), ("Id,Date\n", "1 of 2\n")]
)
def test_short_lines_are_held_as_one_text(start, part):
    def read(text):
        with suppress(EventLogError):
            list(parse(text, ORIGINS).notices())

    assert peak_bytes(read, start + repeated(part, SIZE // 2)) < 10 * SIZE // 2


def test_events_that_wait_for_the_latest_time_are_not_formatted(tmp_path, monkeypatch):
    (file := tmp_path / "log.txt").write_text(repeated(copied(3030, BODY), SIZE // 2), "utf-8")
    monkeypatch.setattr("pfspark.cli.commands.logs.MAX_LOG_BYTES", 2 * SIZE)
    monkeypatch.setattr(screen, "print_json", lambda _record: None)
    command = ["log", "events", "--read", str(file), "--replid", "2=A", "--replid", "3=B", "--json"]
    assert cli.run(command) == 0
    assert peak_bytes(cli.run, [*command, "--since", "1d"]) < peak_bytes(cli.run, command) + SIZE // 2
