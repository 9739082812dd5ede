"""The class data sharing archive that speeds up JVM startup."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.spark.runtime import installation
from tests.support.processes import pfspark, python

pytestmark = pytest.mark.exhaustive

PRINT_ARCHIVE_ARGS = """
from pfspark.spark.session import open_session
java = open_session()._jvm.java.lang.management.ManagementFactory.getRuntimeMXBean()
print([each for each in java.getInputArguments() if "SharedArchiveFile" in each])
"""


def archive_args(jars: Path) -> str:
    """Return the archive arguments of a new session's JVM, checking that it prints nothing on stderr."""
    done = python(PRINT_ARCHIVE_ARGS, PFSPARK_JARS=str(jars))
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def doctor(jars: Path, *args: str) -> dict[str, Any]:
    records = [json.loads(line) for line in pfspark("doctor", "--json", *args, PFSPARK_JARS=str(jars))]
    [check] = [each for each in records if each["name"] == "class archive"]
    return check


def test_archive_is_built_once_and_used_by_new_sessions(spark: SparkSession, tmp_path: Path) -> None:
    """The directory name contains a space. The `spark` fixture ensures that the JARs are downloaded."""
    jars = tmp_path / "some jars"
    jars.mkdir()
    for jar in installation.jar_files():
        shutil.copy(jar, jars)
    before = doctor(jars)
    assert before["ok"] is None and "pfspark doctor --prepare" in before["saw"]
    assert archive_args(jars) == "[]\n"
    prepared = doctor(jars, "--prepare")
    [archive] = jars.glob("classes-*.jsa")
    assert prepared["ok"] is True and prepared["saw"].startswith(f"{archive} created in ")
    assert doctor(jars) == {"kind": "doctor", "name": "class archive", "ok": True, "saw": str(archive), "todo": ""}
    assert archive_args(jars) == f"['-XX:SharedArchiveFile={archive}']\n"
    other = tmp_path / "other"
    other.write_bytes(b"nothing that Java knows")
    other.replace(archive)  # replaced atomically, because an exiting JVM may still read it
    assert archive_args(jars) == f"['-XX:SharedArchiveFile={archive}']\n"
