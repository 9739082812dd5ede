"""A directory sync, compared with Unison. No timing is asserted.

pytest --bench -s tests/bench/test_directories.py [--bench-items 2000]

It needs Debian's `unison`, which copies the same tree to an empty directory. pfspark pulls it into a lake, runs a round and
pushes it to an empty directory, in a warm session. File sizes are log-normal, with a median of 8 KB and a mean of about 35 KB.

The files total about 700 MB. The largest cost of a first sync is flushing each written file before its rename, followed by
reading and hashing each file twice.
"""

import os
import random
import shutil
import subprocess
from functools import partial
from statistics import median

import pytest

from tests.bench.test_queries import timed
from tests.support.file_sync import put
from tests.support.processes import pfspark
from tests.support.syncs import exchange, lake_with_stores, sync

FILES, FILES_PER_DIRECTORY = 20_000, 100


def fill(root, files):
    rng = random.Random(1)
    for number in range(files):
        path = root / f"project {number // FILES_PER_DIRECTORY}" / f"document {number}.txt"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(min(int(rng.lognormvariate(9, 1.7)), 2**23)))
    return root


def measure(source, synchronize):
    """Return the seconds of a first sync, of an idle one, and of one after a file has changed."""
    os.sync()
    seconds = {"first sync": timed(synchronize)[0]}
    synchronize()
    seconds["nothing to do"] = timed(synchronize)[0]
    for _ in range(3):
        (source / "project 0/document 0.txt").write_bytes(os.urandom(1000))
        seconds["one changed file"] = timed(synchronize)[0]
        synchronize()
    return seconds


def test_sync_of_two_directories(spark, tmp_path, pytestconfig):
    unison = shutil.which("unison") or pytest.skip("Install Debian's unison.")
    files, seconds = min(FILES, pytestconfig.getoption("--bench-items")), {}
    for name, count in (("warm-up", 200), ("pfspark", files)):
        source, target = fill(tmp_path / name / "source", count), tmp_path / name / "target"
        target.mkdir()
        with lake_with_stores(tmp_path / name / "lake", spark, "A") as lake:
            passes = []

            def synchronize(lake=lake, source=source, target=target, passes=passes):
                passes.append(timed(lambda: sync(lake, source, delete=True))[0])
                lake.run(flush=True)
                sync(lake, target, delete=True)

            seconds[name] = measure(source, synchronize)
        assert subprocess.run(["diff", "-rq", "-x", ".pfspark", source, target], check=False).returncode == 0
    command = (
        "sync",
        str(source),
        "--store",
        "A",
        "--folder",
        "/Shared",
        "--direction",
        "both",
        "--delete",
        "--lake",
        lake._context.where,
    )
    by_command, _ = timed(lambda: pfspark(*command))

    (source / ".pfspark").unlink()
    (copy := tmp_path / "copy").mkdir()
    command, env = [unison, source, copy, "-batch", "-silent", "-times"], os.environ | {"UNISON": str(tmp_path / "archives")}
    peer = measure(source, lambda: subprocess.run(command, check=True, env=env))
    print(f"\n{files:,} files, both directories")
    for name, baseline in peer.items():
        print(
            f"{name}: {seconds['pfspark'][name]:.2f} s, {seconds['pfspark'][name] / baseline:.1f} times Unison's {baseline:.2f} s"
        )
    print(f"The pass that pulls the changed file: {passes[-2]:.2f} s. An idle command for one directory: {by_command:.2f} s")


def test_idle_pass_over_a_large_share(spark, tmp_path):
    """The baseline is a walk that calls `lstat` on each entry."""
    root = tmp_path / "share"
    for number in range(10_000):
        put(
            root / f"department {number // 100}/project {number}",
            {f"document {each}.txt": f"{number} {each}" for each in range(10)},
        )

    def walk():
        for parent, directories, files in os.walk(root):
            for name in (*directories, *files):
                os.lstat(os.path.join(parent, name))

    with lake_with_stores(tmp_path / "lake", spark, "A") as lake:
        assert exchange(lake, {"A": root}) == [{"known": 100_000}]
        idle = partial(lake.sync_files, root, "A", "/Shared", direction="both", delete=True)
        seconds, baseline = map(median, zip(*((timed(idle)[0], timed(walk)[0]) for _ in range(3)), strict=True))
    print(f"\nIdle pass: {seconds:.1f} s, {seconds / baseline:.1f} times a walk's {baseline:.2f} s")
