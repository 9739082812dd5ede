"""The benchmarks' CPU time includes the processes that have ended without a parent that waits for them."""

import sys

import pytest

from tests.support.processes import ROOT, python

DAEMON = """
import os, signal, time
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
if not (worker := os.fork()):
    while time.process_time() < 1:
        pass
    time.sleep(1)
    os._exit(0)
while os.path.exists(f"/proc/{worker}"):
    time.sleep(0.1)
"""
DRIVER = """
import subprocess, sys
from tests.support.cpu_time import cpu_seconds
before = cpu_seconds()
subprocess.run([sys.executable, "-c", sys.argv[1]], check=True)
print(cpu_seconds() - before)
"""


@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux", reason="The time is read from /proc.")
def test_worker_that_has_ended_is_counted_once():
    done = python(DRIVER, DAEMON, cwd=ROOT)
    assert 0.9 < float(done.stdout) < 1.9, done.stderr
