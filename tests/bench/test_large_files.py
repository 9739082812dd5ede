"""One large file goes from one host's directory to another's, and then gets one more line. No timing is asserted.

pytest --bench -s tests/bench/test_large_files.py

It needs 25 GB of disk space, FUSE, and Debian's `syncthing`, `sshfs` and `openssh-sftp-server`. Both hosts run in one new process
with the default heap, which a small file has warmed up. Its passes start without a wait, so the baseline is Syncthing with its
shortest wait for events, one second.

The stages of a copy run one after another. The pull is the longest of a first copy, and writing the file is the longest after an
append. A first copy hashes each byte six times, which is the largest cost on a processor without SHA-256 instructions. It writes
each byte four times: to both lakes, to a temporary file during the pull, and to the target.
"""

import hashlib
import json
import os
import shutil
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from pfspark import Lake
from pfspark.model.blocks import LAYOUT
from pfspark.spark.session import open_session
from tests.bench.test_hosts import python_peak
from tests.bench.test_network import ROUND_TRIP_S, seconds_until
from tests.bench.test_queries import timed
from tests.support.hosts import TWO, declaration
from tests.support.processes import ROOT, python
from tests.support.slow_link import Link
from tests.support.syncthing import syncthing_pair

MB = 10**6

pytestmark = pytest.mark.skipif(not all(map(shutil.which, ("sshfs", "syncthing"))), reason="Install sshfs and syncthing.")


def write_noise(path, megabytes):
    with path.open("wb") as file:
        file.writelines(os.urandom(MB) for _ in range(megabytes))
    os.sync()
    return path


def hash_of(path):
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def replicate(root, megabytes, round_trip_s):
    """Return the seconds of each stage, and the rows and bytes that the appended line adds to each lake."""
    declared = declaration(root / ("mounts" if round_trip_s else "lakes"), TWO, {"/Shared": ["PFS1", "PFS2"]})
    del declared["start"]
    spark, shares = open_session(lasting=True), [root / host for host in TWO]
    (link := Link(root / "link")).set(round_trip_s)
    with ExitStack() as stack:
        lakes = [stack.enter_context(Lake.create(root / "lakes" / host, spark)) for host in TWO]
        for host, lake, share in zip(TWO, lakes, shares, strict=True):
            if round_trip_s:
                stack.enter_context(link.mounted(lake._context.where, root / "mounts" / host))
            lake.apply(declared, host=host)
            lake.run(flush=True)
            share.mkdir()

        def copy(name):
            stages = {
                "store": lambda: lakes[0].sync_files(shares[0], "PFS1", "/Shared", direction="both"),
                "send": lambda: lakes[0].run(flush=True),
                "pull": lambda: lakes[1].run(flush=True),
                "write": lambda: lakes[1].sync_files(shares[1], "PFS2", "/Shared", direction="both"),
            }
            seconds = {stage: round(timed(work)[0], 1) for stage, work in stages.items()}
            assert hash_of(shares[0] / name) == hash_of(shares[1] / name)
            return seconds

        def stored():
            return [lake._context.tables.driver.arrow("content", columns=["size"])["size"].to_pylist() for lake in lakes]

        (shares[0] / "small").write_text("small")
        copy("small")
        file = write_noise(shares[0] / "film", megabytes)
        first, before = copy("film"), stored()
        with file.open("ab") as appended:
            appended.write(b"one more line\n")
        second = copy("film")
        added = [(len(new) - len(old), sum(new) - sum(old)) for old, new in zip(before, stored(), strict=True)]
    return {"first": first, "second": second, "added": added, "peak_mb": round(python_peak())}


def measure(root, megabytes, round_trip_s=0):
    root.mkdir()
    script = f"from {__name__} import main; main()"
    done = python(script, str(root), str(megabytes), str(round_trip_s), cwd=ROOT, PFSPARK_MEMORY="")
    shutil.rmtree(root)
    assert done.returncode == 0, done.stderr[-3000:]
    print(f"\n{megabytes:,} MB at {round_trip_s * 1000:.0f} ms: {done.stdout}", flush=True)
    result = json.loads(done.stdout)
    assert all(rows <= 3 and size <= 2 * LAYOUT.block_bytes for rows, size in result["added"])  # one row is the list
    return result


def main():
    print(json.dumps(replicate(Path(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]))))


def compare_with_syncthing(root, result, megabytes, link=None):
    root.mkdir()
    with syncthing_pair(root, link, delay_s=1) as (source, target):
        (source / "small").write_text("small")
        seconds_until((target / "small").exists)
        file = write_noise(root / "film", megabytes).rename(source / "film")
        baselines = {"first": seconds_until((target / "film").exists)}
        with file.open("ab") as appended:
            appended.write(b"one more line\n")
        baselines["second"] = seconds_until(lambda: [each.stat().st_size for each in target.glob("film")] > [megabytes * MB])
        assert hash_of(file) == hash_of(target / "film")
    shutil.rmtree(root)
    for copy, baseline in baselines.items():
        seconds = sum(result[copy].values())
        print(f"The {copy} copy: {seconds:.0f} s, {seconds / baseline:.2f} times Syncthing's {baseline:.0f} s", flush=True)


def test_five_gigabytes_in_constant_memory(tmp_path):
    small, large = (measure(tmp_path / str(megabytes), megabytes) for megabytes in (500, 5_000))
    compare_with_syncthing(tmp_path / "syncthing", large, 5_000)
    assert large["peak_mb"] <= 1.5 * small["peak_mb"]


def test_slow_link(tmp_path):
    (link := Link(tmp_path / "link")).set(ROUND_TRIP_S)
    compare_with_syncthing(tmp_path / "syncthing", measure(tmp_path / "hosts", 500, ROUND_TRIP_S), 500, link)
