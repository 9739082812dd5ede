"""A month passes at three sites, after which no file of any lake has an erased value.

Delta deletes files by the clock of its process, so the sites run under Debian's `libfaketime`, which reads the date from a file.
One site runs an earlier release, which is taken from the repository's history.
"""

import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.fake_time import MEND_SLEEP, needs_faketime, under_clock
from tests.support.lake_contents import in_any_file
from tests.support.processes import ROOT, environment

EARLIER_RELEASE, DAY_S, ROWS = "89cfa5dc", 86_400, 40_000
NO_EXPIRY = "--conf spark.storage.blockManagerHeartbeatTimeoutMs=36500d pyspark-shell"
"""Without it, the JVM of the earlier release exits ten minutes after a step of the clock."""
HOSTS = ("eu", "us", "ap")
ERASED = {"name-000003", "name-030004", "name-000005", "added-at-ap", "dropped-7"}
KEPT = {"name-000006", "name-039999", "overwritten", "kept-at-ap", "other-7"}
KEPT_KEYS = "because ap runs an older release"
"""The problem at the other sites, which cannot erase the keys of deleted rows in time."""
WORKER = """
import json, os, sys, traceback
from datetime import timedelta

from pfspark import Lake
from pfspark.spark.session import open_session

answers, spark = os.fdopen(int(sys.argv[1]), "w"), open_session()
for line in sys.stdin:
    try:
        with Lake.open(lake, spark) if (lake := json.loads(line)["lake"]) else open(os.devnull) as lake:
            answer = {"result": eval(json.loads(line)["code"])}
    except BaseException:
        answer = {"error": traceback.format_exc()}
    print(json.dumps(answer, default=str), file=answers, flush=True)
"""
KILL_AFTER_BODIES = """
from pfspark.sync.table.change_sets import rewriting

def post_instead(store, *arguments, original=rewriting.post_instead):
    store.tables.hook = lambda event: event == "after content" and __import__("os")._exit(9)
    original(store, *arguments)

rewriting.post_instead = post_instead
"""
NEVER_PRUNE = """
from pfspark.sync.table.change_sets import pruning
from pfspark.sync.replicate.folder_sweep import FolderSweep

pruning.Span.is_kept_by = FolderSweep.is_late = lambda *_: False
"""


class Process:
    """A Python process with Spark, which runs one release under the test's clock."""

    def __init__(self, source: Path, root: Path) -> None:
        clock = under_clock(root / "clock") | ({} if source == ROOT else {"PYSPARK_SUBMIT_ARGS": NO_EXPIRY})
        read, write = os.pipe()
        self.answers = os.fdopen(read)
        self.process = subprocess.Popen(
            [sys.executable, "-P", "-c", MEND_SLEEP + WORKER, str(write)], stdin=subprocess.PIPE, text=True, pass_fds=[write],
            cwd=root, env=environment(PYTHONPATH=str(source), PFSPARK_MEMORY="2g", **clock),
        )  # fmt: skip
        os.close(write)

    def run(self, code: str, lake: Path | None = None):
        """Evaluate an expression that may use `spark` and `lake`. Raise EOFError if the process dies."""
        print(json.dumps({"code": code, "lake": lake and str(lake)}), file=self.process.stdin, flush=True)
        if not (line := self.answers.readline()):
            raise EOFError
        answer = json.loads(line)
        assert "error" not in answer, answer["error"]
        return answer["result"]

    def close(self) -> None:
        self.process.communicate()
        self.answers.close()


class Story:
    """The sites `eu` and `us` run this release, and `ap` the earlier one."""

    def __init__(self, root: Path, stack: ExitStack) -> None:
        self.root, self.stack, self.day, self.day_began = root, stack, 0, 0.0
        (root / "clock").write_text("+0d")
        self.current, self.earlier = self.start(ROOT), self.start(root / "earlier")

    def start(self, source: Path) -> Process:
        self.stack.callback((process := Process(source, self.root)).close)
        return process

    def at(self, host: str, code: str):
        return (self.earlier if host == "ap" else self.current).run(code, self.root / host)

    def sql(self, host: str, statement: str) -> list:
        statement = statement.replace("$", f"delta.`{self.root}/{host} data/sales/").replace("#", "`")
        return self.current.run(f"spark.sql({statement!r}).collect()")

    def replicate(self, host: str, options: str = "") -> dict:
        results = self.at(host, f"lake.replicate({f'{self.root}/{host} data/sales'!r}, {options})")
        problems = [each["problem"] for each in results.values() if each["problem"]]
        assert all(self.day >= 30 and KEPT_KEYS in each for each in problems), (self.day, host, results)
        return results

    def next_day(self) -> None:
        """Date the files that were written today, as a file system under the same clock would have, and advance the clock."""
        now = time.time()
        for file in (each for host in HOSTS for each in (self.root / host).rglob("*") if each.is_file()):
            if self.day_began <= (modified := file.stat().st_mtime) <= now:
                os.utime(file, (modified + self.day * DAY_S,) * 2)
        self.day, self.day_began = self.day + 1, now
        (self.root / "clock").write_text(f"+{self.day}d")
        time.sleep(2)

    def found(self, values: set[str]) -> list[dict[str, Path]]:
        return [in_any_file(self.root / each, values) for each in HOSTS]


def set_up(story: Story) -> None:
    sites = {"profile": "modern", "hosts": {each: {"lake": str(story.root / each)} for each in HOSTS}}
    for host in HOSTS:
        process = story.earlier if host == "ap" else story.current
        process.run(f"Lake.create({str(story.root / host)!r}, spark).close()")
        story.at(host, f"lake.apply({sites}, host={host!r}) and None")
    feed = "USING delta TBLPROPERTIES (delta.enableChangeDataFeed = true, pfspark.key = 'id')"
    people = f"SELECT id, format_string('name-%06d', id) AS v, sha2(string(id), 512) AS notes FROM range(0, {ROWS}, 1, 2)"
    story.sql("eu", f"CREATE TABLE $people# {feed} AS {people}")
    story.sql("eu", f"CREATE TABLE $wide# {feed} AS SELECT id, 'dropped-' || id AS a, 'other-' || id AS b FROM range(10)")
    for host in HOSTS:
        story.replicate(host)
    story.sql("ap", "INSERT INTO $people# VALUES (-1, 'added-at-ap', ''), (-2, 'kept-at-ap', '')")
    for host in reversed(HOSTS):
        story.replicate(host), story.at(host, "lake.maintain(history=timedelta(days=7))")
    story.replicate("eu", "erase_within=timedelta(days=30)")


@pytest.mark.exhaustive
@needs_faketime
def test_no_file_of_any_lake_has_an_erased_value_after_thirty_days(tmp_path):
    """US is away for the first week, and then excludes the tables. EU is killed in its first rewrite.

    AP rewrites nothing, so another site must erase its row.
    """
    (tmp_path / "earlier").mkdir()
    archive = subprocess.run(["git", "archive", EARLIER_RELEASE, "pfspark", "conf"], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=tmp_path / "earlier", check=True)
    with ExitStack() as stack:
        (story := Story(tmp_path, stack)).earlier.run(f"exec({NEVER_PRUNE!r}, {{}})")
        set_up(story)
        assert story.earlier.run("sys.modules['pfspark'].__file__").startswith(str(tmp_path))
        story.sql("eu", "DELETE FROM $people# WHERE id IN (3, -1)")
        story.sql("eu", "UPDATE $people# SET v = 'overwritten' WHERE id = 5")
        story.sql("ap", "DELETE FROM $people# WHERE id = 30004")
        story.sql(
            "eu", "CREATE OR REPLACE TABLE $wide# USING delta TBLPROPERTIES (pfspark.key = 'id') AS SELECT id, b FROM $wide#"
        )
        story.replicate("ap"), story.replicate("eu")
        assert [each.keys() for each in story.found(ERASED)] == [ERASED] * 3

        story.current.run(f"exec({KILL_AFTER_BODIES!r}, {{}})")
        kills = 0
        while story.day < 30:
            story.next_day()
            for host in ("eu", "ap") if story.day <= 7 else HOSTS:
                try:
                    story.replicate(host, "exclude='*'" if host == "us" else "")
                except EOFError:
                    kills, story.current = kills + 1, story.start(ROOT)
                story.at(host, "lake.maintain()")
            print(f"Day {story.day}:", [sorted(each) for each in story.found(ERASED)] if story.day % 5 == 0 else "", flush=True)
        assert kills == 1 and story.found(ERASED) == [{}] * 3
        assert [each.keys() for each in story.found(KEPT)] == [KEPT] * 3

        story.replicate("us", "tables='*'")
        for table, count in ("people", ROWS - 1), ("wide", 10):
            sums = [story.sql(host, f"SELECT count(*), bit_xor(xxhash64(*)) FROM ${table}#") for host in HOSTS]
            assert sums[0] == sums[1] == sums[2] and sums[0][0][0] == count
        for host in HOSTS:
            assert [each["differing"] for each in story.replicate(host, "verify=True").values()] == [0, 0]
