"""The process of `test_long_run.py`: two watching syncs, and a user who saves files at their sites."""

import json
import os
import time
from datetime import UTC, datetime
from pathlib import Path
from threading import Semaphore

from pfspark.spark.session import open_session
from pfspark.spark.watchdog import in_background
from pfspark.sync import watch
from pfspark.sync.files import events, target
from tests.bench.resources import cpu_seconds, sample
from tests.support.file_sync import put
from tests.support.hosts import TWO, Sites, declaration

FILES = [f"project {number % 3}/document {number}.txt" for number in range(15)]
"""Their number is odd, so that the sites take turns at each file."""
STALL_S = 900


class Service:
    """The watching syncs of all sites, which can be held where they wait for events."""

    def __init__(self, sites, root):
        self.shares = [root / f"share of {host}" for host in TWO]
        self._permits = {str(share): Semaphore(0) for share in self.shares}
        wait = target.DirectoryTarget.wait

        def wait_unless_held(directory, seconds):
            permit = self._permits[directory.lock_name]
            permit.release()
            has_news = wait(directory, seconds)
            permit.acquire()
            return has_news

        target.DirectoryTarget.wait = wait_unless_held
        self._syncs = [self._start(sites[host], *TWO[host], share) for host, share in zip(TWO, self.shares, strict=True)]

    @staticmethod
    def _start(lake, store, share):
        share.mkdir()
        return in_background(lambda: lake.sync_files(share, store, "/Shared", direction="both", delete=True, watch=True))

    def save(self, site, files):
        """Write files at one site, and wait until all have them."""
        put(self.shares[site], files)
        copies = {share / name: text for share in self.shares for name, text in files.items()}
        self._await(lambda: all(path.exists() and path.read_text() == text for path, text in copies.items()))

    def hold(self):
        for permit in self._permits.values():
            self._await(lambda permit=permit: permit.acquire(timeout=1))

    def resume(self):
        for permit in self._permits.values():
            permit.release()

    def _await(self, is_done):
        deadline = time.monotonic() + STALL_S
        while not is_done():
            for sync in self._syncs:
                if sync.done():
                    sync.result()  # only an error ends it
            assert time.monotonic() < deadline, "the syncs have stalled"
            time.sleep(0.2)


def main(directory, *sampled_bursts):
    """Print a JSON line after each of the given bursts: its number, the CPU seconds per burst since the last, and a sample."""
    root = Path(directory).resolve()
    target.SETTLE_S, watch.FLUSH_INTERVAL_S, events.QUIET_MS = 0, 0, 100
    spark, now = open_session(), datetime.now(UTC)
    sites = Sites.create(spark, declaration(root, TWO, {"/Shared": ["PFS1", "PFS2"]}) | {"start": now})
    while sum(bool(sites[host].run(flush=True)) for host in TWO):
        pass
    service, done = Service(sites, root), 0
    service.save(0, {name: name for name in FILES})
    service.hold()
    for last in map(int, sampled_bursts):
        started = cpu_seconds(spark)
        service.resume()
        for burst in range(done, last):
            service.save(burst % 2, {FILES[burst % len(FILES)]: os.urandom(500).hex()})
        service.hold()
        print(json.dumps([last, (cpu_seconds(spark) - started) / (last - done), sample(spark)]), flush=True)
        done = last
