"""Helpers that run Python, the CLI and pip's spark-submit as subprocesses."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import pyspark

from pfspark.spark.runtime.installation import jar_files

ROOT = Path(__file__).parents[2]
PFSPARK = "from pfspark.cli import main; main()"
SPARK_HOME = Path(pyspark.__file__).parent
NO_JAVA = {"PATH": os.environ["PATH"], "JAVA_HOME": "/there is no java", "PYTHONPATH": str(ROOT)}
"""An environment without Java, to verify that a command does not need it."""
DELTA = {
    "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
    "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
    "spark.sql.session.timeZone": "UTC",
}
"""The settings that pfspark requires of an external session."""
SMALL = DELTA | {"spark.sql.shuffle.partitions": "2", "spark.ui.enabled": "false"}
HUGE_PAGES = "-XX:+UseTransparentHugePages" if sys.platform == "linux" else ""
"""The JVM option that avoids most page faults, which are slow in a virtual machine."""
TEST_HEAP = os.environ.get("PFSPARK_MEMORY") or "6g"
"""The heap of a pytest worker. If the prepared plans nearly fill it, a long run keeps collecting garbage."""
QUICK_JVM = f"-XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=512m -XX:+UseParallelGC {HUGE_PAGES}"
SHORT_LIVED = SMALL | {
    "spark.driver.extraJavaOptions": QUICK_JVM,
    "spark.executor.extraJavaOptions": QUICK_JVM,
    "spark.buffer.pageSize": "256k",  # each small sort or join clears a page, 32 MB by default
    "spark.databricks.delta.snapshotPartitions": "1",
    "spark.databricks.delta.allFilesInCrc.enabled": "false",
    "spark.sql.codegen.cache.maxEntries": "5000",
}
"""Settings for JVMs that one test starts. They exit before the optimizing JIT compiler has repaid its CPU time."""


def environment(**overrides: str) -> dict[str, str]:
    """Return this process's environment for a child: with its import path, but without access to its JVM.

    Bytecode caching is enabled, as in a package installed by pip.
    """
    inherited = {
        name: value for name, value in os.environ.items() if name not in ("PYSPARK_GATEWAY_PORT", "PYTHONDONTWRITEBYTECODE")
    }
    return inherited | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))} | overrides


def python(script: str, *args: str, cwd: Path | None = None, **env: str) -> subprocess.CompletedProcess[str]:
    """Run a script in a new Python process and return the result."""
    command = [sys.executable, "-c", script, *args]
    return subprocess.run(command, cwd=cwd, env=environment(**env), capture_output=True, text=True)


BATCH_SCRIPT = """
import contextlib, io, json, os, sys

script, commands = json.load(sys.stdin)
results, base_env = [], {**os.environ}
for args, cwd, env in commands:
    os.environ.clear()
    os.environ.update(base_env, **env)
    os.chdir(cwd)
    sys.argv[1:], code = args, 0
    out, err = (io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True) for _ in range(2))
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        try:
            exec(script, {})
        except SystemExit as end:
            code = end.code or 0
    results.append([code, *(each.buffer.getvalue().decode() for each in (out, err))])
print(json.dumps(results))
"""
Command = tuple[Sequence[str], Path, Mapping[str, str]]
"""A command's arguments, working directory and additional environment variables."""


def run_batch(commands: Iterable[Command], env: Mapping[str, str], script: str = PFSPARK) -> list[tuple[int, str, str]]:
    """Run commands in one process, to import only once, and return the exit code, stdout and stderr of each."""
    payload = json.dumps([script, [(args, str(cwd), extra_env) for args, cwd, extra_env in commands]])
    command = [sys.executable, "-c", BATCH_SCRIPT]
    done = subprocess.run(command, input=payload, env=env, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    return [(code, out, err) for code, out, err in json.loads(done.stdout)]


def pfspark(*args: str, **env: str) -> list[str]:
    """Run a command that must succeed without writing to stderr, and return its output lines."""
    done = python(PFSPARK, *args, **env)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


def start_python(script: str, *args: str, launcher: Sequence[str] = ()) -> subprocess.Popen[str]:
    """Start a script in a new process group, with pipes for stdin and stdout and with this process's stderr."""
    pipe, command = subprocess.PIPE, [*launcher, sys.executable, "-c", script, *args]
    return subprocess.Popen(command, env=environment(), stdin=pipe, stdout=pipe, text=True, start_new_session=True)


def kill(child: subprocess.Popen[str]) -> None:
    """Kill a child's process group, including its JVM, and wait until the group is empty."""
    with child:
        if child.poll() is None:
            os.killpg(child.pid, signal.SIGKILL)
    deadline = time.monotonic() + 60
    with contextlib.suppress(ProcessLookupError):
        while time.monotonic() < deadline:
            os.killpg(child.pid, 0)
            time.sleep(0.01)
        raise AssertionError(f"process group {child.pid} is still running")


def with_delta(settings: Mapping[str, str]) -> list[str]:
    """Return the spark-submit arguments for Delta's jars and the given settings."""
    jars = ["--jars", ",".join(map(str, jar_files()))]
    return jars + [arg for name, value in settings.items() for arg in ("--conf", f"{name}={value}")]


def spark_submit(*args: str, settings: Mapping[str, str] = SHORT_LIVED) -> list[str]:
    """Return a spark-submit command line with Delta enabled."""
    return [str(SPARK_HOME / "bin" / "spark-submit"), *with_delta(settings), *args]
