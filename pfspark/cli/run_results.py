"""The `--results` file: a JSON summary of a run's rounds and outcome."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pfspark.cli import exit_codes
from pfspark.cli.output import screen
from pfspark.config import presence
from pfspark.errors import UsageError

if TYPE_CHECKING:
    from pfspark.replication.round_result import RoundResult

ResultsFile = Annotated[
    Path | None,
    typer.Option("--results", envvar="PFSPARK_RESULTS", help="Write a JSON summary of the run to this file."),
]


class Tally:
    """The rounds and refused edits of a run so far."""

    def __init__(self) -> None:
        self.rounds: list[dict[str, Any]] = []
        self.refused = 0
        self._last = time.monotonic()

    def add(self, result: RoundResult, refused: int) -> None:
        """Record a round. Idle rounds are not listed."""
        elapsed, self._last = time.monotonic() - self._last, time.monotonic()
        self.refused += refused
        if result.turns:
            at = screen.format_time(max(result.turns.values()))
            rows = sum(result.counts.values())
            self.rounds.append({"round": result.round, "at": at, "rows": rows, "took_ms": round(elapsed * 1000)})


@contextmanager
def record_results(file: Path | None, lake: str | None) -> Iterator[Tally]:
    """Collect a run's results and write them to `file` atomically when the block exits, even on an error.

    Raises:
        UsageError: On entry, if the file's directory does not exist.
    """
    if file and not presence.is_dir(file.absolute().parent):
        raise UsageError(
            f"Cannot write {str(file)!r}: directory {str(file.absolute().parent)!r} does not exist. Create it first."
        )
    started_at, clock, tally = datetime.now(UTC), time.monotonic(), Tally()
    error: BaseException | None = None
    try:
        yield tally
    except BaseException as caught:
        error = caught
        raise
    finally:
        if file:
            _write(
                file,
                {
                    "kind": "results",
                    "lake": lake,
                    "began": screen.format_time(started_at),
                    "ended": screen.format_time(datetime.now(UTC)),
                    "took_ms": round((time.monotonic() - clock) * 1000),
                    "status": "error" if error else "success",
                    "exit_code": exit_codes.exit_code(error),
                    "message": error and _error_message(error),
                    "rounds": tally.rounds,
                    "refused": tally.refused,
                },
            )


def _error_message(error: BaseException) -> str:
    return str(exit_codes.translate(error) or error) or type(error).__name__


def _write(file: Path, summary: dict[str, Any]) -> None:
    staging = file.with_name(f".{file.name}.{os.getpid()}")
    try:
        staging.write_text(json.dumps(summary, indent=2) + "\n", encoding="utf-8")
        os.replace(staging, file)
    except OSError as error:
        screen.note(f"Cannot write {file}: {error.strerror}. Choose a writable path.")
