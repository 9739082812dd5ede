"""Two hosts that read each other through sshfs with a round trip of 50 ms. No timing is asserted.

pytest --bench -s tests/bench/test_network.py

It needs FUSE and Debian's `sshfs`, `openssh-sftp-server` and `syncthing`. Each host is a `sync --watch` process with its own JVM.
The baselines are the same hosts without the delay, and Syncthing with it. Syncthing waits as long after a save as pfspark.

Saves with and without the delay alternate, after three that warm up both JVMs. Their times are medians of five, and Syncthing's
is a median of three.
"""

import os
import random
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from statistics import median
from types import SimpleNamespace
from uuid import uuid4

import pytest

from pfspark import Lake
from pfspark.sync.files.target import SETTLE_S
from tests.bench.test_queries import timed
from tests.support.hosts import TWO, declaration
from tests.support.processes import PFSPARK, environment
from tests.support.slow_link import Link
from tests.support.syncthing import syncthing_pair

ROUND_TRIP_S, SAVES = 0.05, 5
DOCUMENTS, DOCUMENT_BYTES = 250, 4_000_000


def seconds_until(condition, limit_s=1800):
    started = time.monotonic()
    while not condition():
        assert time.monotonic() - started < limit_s
        time.sleep(0.1)
    return time.monotonic() - started


def save(source, target):
    """Return the seconds until a new file is at the other site, once both have come to rest."""
    time.sleep(6)
    (source / (name := uuid4().hex)).write_text(name[:5])
    seconds = seconds_until((target / name).exists)
    assert (target / name).read_text() == name[:5]
    return seconds


@pytest.fixture(scope="module")
def sites(spark, tmp_path_factory):
    if not all(map(shutil.which, ("sshfs", "syncthing"))):
        pytest.skip("Install Debian's sshfs and syncthing.")
    root = tmp_path_factory.mktemp("network")
    (link := Link(root / "link")).set(0)
    declared = declaration(root / "mounts", TWO, {"/Shared": ["PFS1", "PFS2"]})
    del declared["start"]
    with ExitStack() as stack:
        for host, [store] in TWO.items():
            with Lake.create(root / host / "lake", spark) as lake:
                stack.enter_context(link.mounted(lake._context.where, root / "mounts" / host))
                lake.apply(declared, host=host)
                lake.run(flush=True)
            (share := root / host / "share").mkdir()
            options = (
                "--store",
                store,
                "--folder",
                "/Shared",
                "--direction",
                "both",
                "--delete",
                "--watch",
                "--lake",
                lake._context.where,
            )
            command, log = (
                [sys.executable, "-c", PFSPARK, "sync", share, *options],
                stack.enter_context((root / host / "log").open("w")),
            )
            service = stack.enter_context(subprocess.Popen(command, env=environment(PFSPARK_MEMORY=""), stdout=log, stderr=log))
            stack.callback(service.terminate)
        shares = [root / host / "share" for host in TWO]
        for _ in range(3):
            save(*shares)
        yield SimpleNamespace(root=root, link=link, shares=shares)


def test_small_file(sites, tmp_path):
    link, seconds = sites.link, {0: [], ROUND_TRIP_S: []}
    for round_trip in [*seconds] * SAVES:
        link.set(round_trip)
        seconds[round_trip].append(save(*sites.shares))
    direct, delayed = map(median, seconds.values())
    before = link.requests
    with syncthing_pair(tmp_path, link, int(SETTLE_S)) as shares:
        idle_s, baseline = timed(lambda: median(save(*shares) for _ in range(3)))
    print(f"\nA small file: {delayed:.1f} s, {delayed / direct:.2f} times the {direct:.1f} s without delay")
    print(f"{delayed / baseline:.2f} times Syncthing's {baseline:.1f} s")
    print(f"Requests in an idle minute, per site: {(link.requests - before) / len(TWO) * 60 / idle_s:.0f}")


def test_outage(sites):
    sites.link.set(ROUND_TRIP_S, is_down=True)
    try:
        time.sleep(2)
        (sites.shares[0] / "offline").write_text("offline")
        recorded = seconds_until(lambda: "stored /Shared/offline" in (sites.root / "redmond/log").read_text())
        time.sleep(10)
    finally:
        sites.link.set(ROUND_TRIP_S)
    arrived = seconds_until((sites.shares[1] / "offline").exists)
    print(
        f"\nWhile the link hangs, a save is recorded after {recorded:.1f} s. It arrives {arrived:.1f} s after the link is back."
    )


def copy_documents(shares, scratch):
    """Move a directory of documents into the first share, and return the seconds until the second has all of them."""
    source, target = (share / "documents" for share in shares)
    (new := scratch / "documents").mkdir()
    for number in range(DOCUMENTS):
        (new / f"{number}.pdf").write_bytes(random.Random(number).randbytes(DOCUMENT_BYTES))
    os.sync()
    new.rename(source)
    seconds = seconds_until(lambda: len([*target.glob("*.pdf")]) == DOCUMENTS)
    subprocess.run(["diff", "-rq", source, target], check=True)
    return seconds


def test_gigabyte_of_documents(sites, tmp_path):
    sites.link.set(ROUND_TRIP_S)
    seconds = copy_documents(sites.shares, tmp_path)
    with syncthing_pair(tmp_path, sites.link, int(SETTLE_S)) as shares:
        save(*shares)  # so that they are connected
        baseline = copy_documents(shares, tmp_path)
    print(f"\n1 GB from directory to directory: {seconds:.0f} s, {seconds / baseline:.2f} times Syncthing's {baseline:.0f} s")
