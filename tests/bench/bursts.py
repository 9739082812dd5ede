"""The process of `test_long_run.py`: a watching sync, a user who saves files, and a second site."""

import json
import os
import time
from datetime import UTC, datetime
from pathlib import Path

from pfspark.spark import session
from pfspark.storage.delta import delta_log
from pfspark.storage.recovery import log_files
from pfspark.sync.control import watch
from pfspark.sync.files import events, target
from tests.bench.resources import sample
from tests.support.cpu_time import cpu_seconds
from tests.support.file_sync import contents, put
from tests.support.hosts import TWO, Sites, declaration
from tests.support.processes import HUGE_PAGES

FILES = [f"project {number % 25}/document {number}.txt" for number in range(100)]
PEER_INTERVAL = 250
LOG_CLEANUP_INTERVAL = 50
KEPT_COMMITS = 600
"""More than the ledger gets between two visits of the peer."""
EVENT_WAIT_S = 1
"""The next pass waits for the event of a save, so that one pass deals with it and with the last round, as in a busy office."""
STALL_S = 900


class Office:
    """Acts between the turns of Redmond's watching sync, so that no thread is working while a sample is taken."""

    def __init__(self, sites, root):
        self._sites, self._shares, self._stored = sites, {host: root / f"share of {host}" for host in TWO}, 0
        for share in self._shares.values():
            share.mkdir()

    def watch(self, sampled_bursts):
        """Run the sync until the last of the bursts."""
        actions, wait = self._act(sampled_bursts), target.DirectoryTarget.wait

        def act_and_wait(directory, seconds):
            next(actions)
            return wait(directory, max(seconds, EVENT_WAIT_S))

        target.DirectoryTarget.wait = act_and_wait
        self._sync("redmond", watch=True, on_pass=self._count)

    def _sync(self, host, **options):
        self._sites[host].sync_files(self._shares[host], *TWO[host], "/Shared", direction="both", delete=True, **options)

    def _count(self, counts):
        self._stored += sum(each["pulled"] for each in counts.values())

    def _act(self, sampled_bursts):
        """Yield whenever the sync should take a turn."""
        spark, done = self._sites.spark, 0
        yield from self._save({name: name for name in FILES})
        yield from self._exchange()
        for last in sampled_bursts:
            started = cpu_seconds()
            for burst in range(done + 1, last + 1):
                yield from self._save({FILES[burst % len(FILES)]: os.urandom(500).hex()})
                if burst % LOG_CLEANUP_INTERVAL == 0:
                    self._clean_logs()
                if burst % PEER_INTERVAL == 0:
                    yield from self._exchange()
            print(json.dumps([last, (cpu_seconds() - started) / (last - done), sample(spark)]), flush=True)
            done = last
        raise SystemExit

    def _save(self, files):
        expected = self._stored + len(files)
        put(self._shares["redmond"], files)
        yield from until(lambda: self._stored >= expected)

    def _clean_logs(self):
        """Delete old log files, which delta-rs would list for each commit. The rows and the process's caches stay as they are."""
        for log in self._sites.path("redmond").glob(f"*/{delta_log.LOG}"):
            log_files.remove_expired(log.parent, "interval 1 minutes", delta_log.latest_version(log.parent) - KEPT_COMMITS)

    def _exchange(self):
        """Let Paris catch up and save a file, and wait until the shares are equal."""
        self._sites["paris"].run(flush=True)
        put(self._shares["paris"], {"from paris.txt": os.urandom(500).hex()})
        self._sync("paris", wait=False)
        self._sites["paris"].run(flush=True)
        yield from until(lambda: contents(self._shares["redmond"]) == contents(self._shares["paris"]))


def until(is_done):
    deadline = time.monotonic() + STALL_S
    while not is_done():
        assert time.monotonic() < deadline, "the sync has stalled"
        yield


def main(directory, *sampled_bursts):
    """Print a JSON line after each of the given bursts: its number, the CPU seconds per burst since the last, and a sample."""
    root = Path(directory).resolve()
    target.SETTLE_S, watch.FLUSH_INTERVAL_S, events.QUIET_MS = 0, 0, 20
    session.JIT_OPTIONS = HUGE_PAGES  # in a run of hours, compiling at the default thresholds pays off
    organization = declaration(root, TWO, {"/Shared": ["PFS1", "PFS2"]}) | {"start": datetime.now(UTC)}
    sites = Sites.create(session.open_session(lasting=True), organization)
    while sum(bool(sites[host].run(flush=True)) for host in TWO):
        pass
    Office(sites, root).watch(map(int, sampled_bursts))
