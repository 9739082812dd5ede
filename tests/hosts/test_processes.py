"""The rounds of three hosts are killed at their commit points, in one process or in three that run at the same time.

The processes share the JVM of the test session. They commit small tables themselves, so SIGKILL also ends the commits that are in
progress. The hosts then recover in three threads, which need not prepare their query plans again.
"""

import json
import shutil
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import timedelta

import pytest

from pfspark.lake import Lake
from pfspark.lake.record_queries import status_records
from tests.support.hosts import THREE, Sites, named
from tests.support.lakes import assert_state_is_consistent, counting_hook, failed_checks
from tests.support.processes import kill
from tests.support.shared_jvm import start_attached

pytestmark = pytest.mark.usefixtures("as_shipped")

STORES = {host: store for host, [store] in THREE.items()}
MAILS = ["old", *(f"{kind} {store}" for kind in ("sent by", "pending at") for store in STORES.values())]
CYCLE = timedelta(minutes=5)
BEFORE_COMMIT, AFTER_COMMIT = ("before rounds", 2), ("after rounds", 2)
"""The points around the ledger row that commits the round. The first row only claims a round number."""
NEVER = ("never", 1)

WORKER = """
import os, signal, sys
from pfspark.lake import Lake
from tests.support.lakes import run_at
from tests.support.shared_jvm import attach
where, point, nth, now = sys.argv[1:]

def die():
    print(point, nth, flush=True)
    os.kill(os.getpid(), signal.SIGKILL)

with Lake.open(where, attach(), hook=run_at((point, int(nth)), die)) as lake:
    print("ready", flush=True)
    sys.stdin.readline()
    lake.round(now)
"""

SHARED_WORKER = """
import json, os, queue, signal, sys, threading
from pfspark.lake import Lake
from tests.support.lakes import run_at
from tests.support.shared_jvm import attach
spark, now, reached = attach(), sys.argv[1], queue.SimpleQueue()

def run_round(where, point):
    def pause():
        reached.put(point)
        threading.Event().wait()

    try:
        Lake.open(where, spark, hook=run_at(point, pause)).round(now)
    finally:
        reached.put(("never", 1))

for where, point in json.loads(sys.argv[2]).items():
    threading.Thread(target=run_round, args=(where, tuple(point)), daemon=True).start()
    print(json.dumps(reached.get()), flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def sites(three_hosts_template, spark, tmp_path):
    """Three closed lakes. The next round of each pulls a mail from both peers and sends one of its own."""
    with three_hosts_template.copy(tmp_path) as sites:
        for host, store in STORES.items():
            sites.post(store, "/Sales", f"sent by {store}")
            with sites.unreachable(*(THREE.keys() - {host})):
                assert sites.step(host)
        for store in STORES.values():
            sites.post(store, "/Sales", f"pending at {store}")
    with Sites(spark, sites.declared, sites.now + CYCLE) as reopened:
        yield reopened


def commit_points(sites, host):
    """Return the commit points of a host's next round in the order in which they occur, by running it in a copy of the lake."""
    points = []
    copy = shutil.copytree(sites.path(host), sites.path(host).with_suffix(".copy"))
    with Lake.open(copy, sites.spark, hook=counting_hook(points.append)) as lake:
        lake.round(sites.now)
    return points


def run_together(sites, points):
    """Run the next round in one process per host. Return the point at which each was killed, or `NEVER` if it finished."""
    with ExitStack() as stack:
        workers = []
        for host, (point, nth) in zip(THREE, points, strict=True):
            workers.append(start_attached(sites.spark, WORKER, str(sites.path(host)), point, str(nth), str(sites.now)))
            stack.callback(kill, workers[-1])
        assert [worker.stdout.readline() for worker in workers] == ["ready\n"] * len(workers)
        for worker in workers:
            print(file=worker.stdin, flush=True)
        return [end_of(worker) for worker in workers]


def end_of(worker):
    point, _, nth = worker.stdout.read().strip().rpartition(" ")
    assert worker.wait() == (-signal.SIGKILL if point else 0)
    return (point, int(nth)) if point else NEVER


def run_in_turn(sites, points):
    """Like `run_together`, but in one process, which prepares its plans once. Each round waits at its point for the kill."""
    by_lake = {str(sites.path(host)): point for host, point in zip(THREE, points, strict=True)}
    worker = start_attached(sites.spark, SHARED_WORKER, str(sites.now), json.dumps(by_lake))
    try:
        reached = [tuple(json.loads(line)) for line in worker.stdout]
        assert worker.wait() == -signal.SIGKILL
    finally:
        kill(worker)
    return reached


def kill_at(sites, points, run_rounds):
    """Kill each host's round at its point, and check that only a committed round has moved the cursors."""
    before = [sites[host]._context.tables.snapshot().row.cursors for host in THREE]
    killed = run_rounds(sites, points)
    moved = [sites[host]._context.tables.snapshot().row.cursors != cursors for host, cursors in zip(THREE, before, strict=True)]
    assert moved == [point == AFTER_COMMIT for point in killed], killed
    return killed


def assert_recovers(sites):
    times = [sites.now + CYCLE, sites.now + 2 * CYCLE]

    def run_rounds(host):
        with Lake.open(sites.path(host), sites.spark) as lake:
            for now in times:
                lake.round(now)

    with ThreadPoolExecutor(len(THREE)) as threads:
        list(threads.map(run_rounds, THREE))
    sites.now = times[-1]
    sites.settle()

    def rows(host, table):
        return sites[host].table(table).toArrow().to_pylist()

    sent = [row for host, store in STORES.items() for row in rows(host, "messages") if row["store"] == store]
    for host, store in STORES.items():
        assert sites.bodies(store, "/Sales") == named(*MAILS)
        assert sorted(row["name"] for row in rows(host, "changes") if row["hash"]) == sorted(MAILS)
        assert sorted(row["body"].decode() for row in rows(host, "content")) == sorted(MAILS)
        # A message that was lost, or pulled although its round never committed, would show here even if backfill had repaired it.
        addressed = [row["message_id"] for row in sent if store in {each["store"] for each in row["recipients"]}]
        received = Counter(row["message_id"] for row in rows(host, "receipts") if row["message_id"])
        assert received == dict.fromkeys(addressed, 1)
        assert [status["equal_everywhere"] for status in status_records(sites[host]._context)] == [True]
        assert_state_is_consistent(sites[host])


@pytest.mark.integration
@pytest.mark.data_loss
def test_hosts_converge_after_kills_around_the_commit_of_a_pull(sites):
    """The copy of the bodies comes last, because it would time out while it waits. Redmond is left with uncommitted rows."""
    points = [BEFORE_COMMIT, AFTER_COMMIT, ("after content", 1)]
    assert kill_at(sites, points, run_in_turn) == points
    assert_recovers(sites)
    assert failed_checks(sites["redmond"]) == set()


@pytest.mark.exhaustive
def test_hosts_converge_after_kills_at_every_commit_point(sites):
    """The hosts take turns with the points, and each new process starts from the files that the last one left."""
    points, *others = (commit_points(sites, host) for host in THREE)
    assert all(set(each) == set(points) for each in others)
    assert {("after content", 2), ("after changes", 1), ("after messages", 1), ("after receipts", 1)} < set(points)
    assert points[-2:] == [BEFORE_COMMIT, AFTER_COMMIT]
    # Copied bodies survive a kill, so a host has each `content` point only once. In this order, every one is still reached.
    remaining, killed = points + [AFTER_COMMIT] * (-len(points) % len(THREE)), []
    while remaining:
        killed += kill_at(sites, remaining[: len(THREE)], run_together)
        del remaining[: len(THREE)]
    assert set(killed) == set(points)
    assert_recovers(sites)
    assert {host: failed_checks(sites[host]) for host in THREE} == {host: set() for host in THREE}
