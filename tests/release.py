"""Run the release, S3 and older-Spark sets at the present commit, in shards, and count the outcomes.

python -m tests.release [--shard K]... [--shards N] [--workers N] [--count] [PATH]...

The outcomes are kept in `.release/COMMIT`. A later run at that commit leaves out the tests that have passed.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

from tests.support.journal import SUFFIX, Entry, read_entries
from tests.support.scheduling import scope_of

ROOT = Path(__file__).parents[1]
PYTEST = (sys.executable, "-m", "pytest", "-q", "--exhaustive", "--s3", "--older-spark", "--require-guards")
SHARDS = 8
NOT_RUN = "not run"


def clean_commit() -> str:
    """Return the checked-out commit, or exit if the files differ from it, because the outcomes would not be that commit's."""

    def git(*arguments: str) -> str:
        return subprocess.run(["git", *arguments], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()

    if changes := git("status", "--porcelain"):
        sys.exit(f"The outcomes are recorded for a commit. Commit or stash these changes first:\n{changes}")
    return git("rev-parse", "--short=12", "HEAD")


def collect(paths: Sequence[str]) -> list[str]:
    done = subprocess.run([*PYTEST, "--collect-only", *paths], cwd=ROOT, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return done.stdout.partition("\n\n")[0].splitlines()


def split(tests: Sequence[str], count: int) -> list[list[str]]:
    """Deal the files out in turn, so that each shard gets a part of the slow packages. Tests that share a run stay together."""
    scopes = {test: scope_of(ROOT, test) for test in tests}
    shard_of = {scope: number % count for number, scope in enumerate(sorted({*scopes.values()}))}
    return [[test for test in tests if shard_of[scopes[test]] == shard] for shard in range(count)]


def outcome_of(test: str, entries: Mapping[str, Entry]) -> str:
    return entries[test].outcome if test in entries else NOT_RUN


def run_shard(number: int, tests: Sequence[str], paths: Sequence[str], directory: Path, workers: int) -> None:
    """Run those of the tests that have not passed yet, in new JVMs."""
    entries = read_entries(directory)
    pending = [test for test in tests if outcome_of(test, entries) != "passed"]
    print(f"Shard {number}: {len(pending):,} of its {len(tests):,} tests have to run.", flush=True)
    if not pending:
        return
    journal = directory / f"{datetime.now(UTC):%Y%m%dT%H%M%S%f}-shard-{number}{SUFFIX}"
    with tempfile.TemporaryDirectory() as temporary:
        (listed := Path(temporary, "tests")).write_text("\n".join(pending))
        options = [f"--only={listed}", f"--journal={journal}", f"--numprocesses={workers}", "--timeline"]
        subprocess.run([*PYTEST, *options, *paths], cwd=ROOT)


def report(commit: str, tests: Sequence[str], entries: Mapping[str, Entry]) -> bool:
    """Print the tests that have failed or were skipped, and the counts. Return whether all have run and none has failed."""
    ended = [entries[test] for test in tests if test in entries]
    for entry in sorted((each for each in ended if each.outcome != "passed"), key=lambda each: each.outcome, reverse=True):
        print(f"{entry.outcome.upper()} {entry.test}")
    counts = Counter(outcome_of(test, entries) for test in tests)
    listed = ", ".join(f"{counts[each]:,} {each}" for each in ("passed", "failed", "skipped", NOT_RUN))
    print(f"Commit {commit}, {len(tests):,} tests: {listed}. They took {sum(each.seconds for each in ended) / 60:,.0f} minutes.")
    return not (counts["failed"] or counts[NOT_RUN])


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.release", description=__doc__.partition("\n")[0])
    parser.add_argument("paths", nargs="*", help="files or directories to which the run and the count are limited")
    parser.add_argument("--shards", type=int, default=SHARDS, help=f"the number of shards (default: {SHARDS})")
    parser.add_argument("--shard", type=int, action="append", help="run only this shard, counted from 1; may be repeated")
    parser.add_argument("--workers", type=int, default=2, help="pytest workers, each with a JVM (default: 2)")
    parser.add_argument("--count", action="store_true", help="run nothing, and only count the recorded outcomes")
    options = parser.parse_args()
    numbers = options.shard or range(1, options.shards + 1)
    if not numbers or not all(1 <= each <= options.shards for each in numbers):
        parser.error("--shards must be at least 1, and each --shard between 1 and that number")
    commit = clean_commit()
    (directory := ROOT / ".release" / commit).mkdir(parents=True, exist_ok=True)
    tests = collect(options.paths)
    shards = split(tests, options.shards)
    for number in () if options.count else numbers:
        run_shard(number, shards[number - 1], options.paths, directory, options.workers)
        if clean_commit() != commit:
            sys.exit(f"The checkout has left commit {commit} during the run. Delete {directory}, and start again.")
    counted = [test for number in {*numbers} for test in shards[number - 1]]
    sys.exit(0 if report(commit, counted, read_entries(directory)) else 1)


if __name__ == "__main__":
    main()
