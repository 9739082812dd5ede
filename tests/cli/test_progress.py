"""The progress display appears only on stderr, and only in a terminal."""

from __future__ import annotations

import os
import pty
import re
import subprocess
import sys

PROGRAM = """
import time
from datetime import timedelta
from pfspark.cli.output import screen
from pfspark.cli.output import progress
from pfspark.lake.reading.display import progress_display

with progress.activity("starting"):
    time.sleep(0.3)
    with progress.activity("playing"):
        screen.print_json({"kind": "first"})
        progress.update(timedelta(hours=1), timedelta(hours=4))
        time.sleep(0.3)
        screen.note("a note")
        screen.print_line("second")
    if show_round := progress_display():
        show_round("round 2: [bold]")
        time.sleep(0.3)
        show_round("")
    time.sleep(0.3)
screen.print_line("third")
"""
ANSI_ESCAPE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
DATA = ['{"kind": "first"}', "second", "third"]


def run(*, out: bool, err: bool, **variables: str) -> tuple[list[str], str]:
    """Run the program and return its stdout lines and stderr. `out` and `err` attach each stream to a terminal."""
    master, slave = pty.openpty()
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM], env={**os.environ, "TERM": "xterm", "COLUMNS": "100", **variables},
        stdout=slave if out else subprocess.PIPE, stderr=slave if err else subprocess.PIPE,
    ) as process:  # fmt: skip
        os.close(slave)
        raw = b""
        while chunk := _read(master):
            raw += chunk
        piped_out, piped_err = process.communicate()
    assert process.returncode == 0
    shown = ANSI_ESCAPE.sub("", raw.decode())
    written = [line.strip() for line in re.split(r"[\r\n]+", shown if out else piped_out.decode()) if line.strip()]
    stdout = [line for line in written if line in DATA] if out and err else written  # one terminal shows both
    return stdout, shown if err else piped_err.decode()


def _read(terminal: int) -> bytes:
    try:
        return os.read(terminal, 4096)
    except OSError:  # raised once all writers have closed the terminal
        return b""


def test_terminal_shows_activity_and_progress() -> None:
    stdout, stderr = run(out=False, err=True)
    assert stdout == DATA
    first, then, again, phase = (stderr.index(word) for word in ("starting", "playing", "a note", "round 2: [bold] ━"))
    assert first < then < again < phase < stderr.rindex("starting")
    assert re.search("playing ━{9,10}[╸╺]━{28,}", stderr)  # 25% complete
    assert stderr.startswith(f"starting\r{' ' * len('starting')}\r")  # plain text until Rich is imported
    assert re.match(r"\W*starting ━", stderr.split("\r")[2])
    assert not any(line in stderr for line in DATA)


def test_shared_terminal_keeps_data_on_separate_lines() -> None:
    stdout, stderr = run(out=True, err=True)
    assert stdout == DATA and "playing" in stderr


def test_no_progress_without_terminal() -> None:
    for out in (False, True):
        stdout, stderr = run(out=out, err=False)
        assert stdout == DATA and stderr == "a note\n"


def test_progress_can_be_turned_off() -> None:
    assert run(out=False, err=True, PFSPARK_PROGRESS="off") == (DATA, "a note\r\n")
