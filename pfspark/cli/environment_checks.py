"""The checks that `pfspark doctor` runs on this machine."""

from __future__ import annotations

import platform
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from pfspark.cli import class_archive
from pfspark.config import presence
from pfspark.errors import LakeError, PfsparkError
from pfspark.spark import session
from pfspark.spark.execution import small
from pfspark.spark.runtime import installation, temp_dirs, tuning
from pfspark.spark.runtime.external_session import external_session_variable

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


@dataclass(frozen=True)
class Check:
    """The result of one check. `saw` is the finding, `todo` the suggested fix, and `ok` is None if there is no verdict."""

    name: str
    ok: bool | None
    saw: str
    todo: str = ""


def run_checks(lake: str | None = None, *, prepare: bool = False) -> Iterator[Check]:
    """Run the checks lazily in dependency order, leaving the Spark session open.

    If `prepare` is set, rebuild the class archive that speeds up session startup.
    """
    yield Check("Python", True, f"{platform.python_version()} ({sys.executable})")
    external = external_session_variable()
    if external:
        yield Check("Spark", None, f"provided by the environment ({external} is set)")
    else:
        yield _check("Spark", _describe_spark)
        yield _check("Java", lambda: str(installation.find_java()))
        yield _check_jars()
        yield _check_maven_folder()
        yield _check("class archive", _build_archive) if prepare else _check_archive()

    opened: list[SparkSession] = []
    yield _check("session", lambda: _open(opened))
    if not opened:
        yield Check("Delta", None, "skipped: no Spark session")
    elif external:
        yield Check("Delta", None, "skipped: no known writable location for a test table")
    else:
        yield _check("Delta", lambda: _write_and_read(opened[0]))
    if opened:
        yield _check_plan_reuse(opened[0])
    if lake and opened:
        yield _check("lake", lambda: _open_lake(opened[0], lake))
        yield from _check_storage(opened[0], lake)


def _check(name: str, probe: Callable[[], str]) -> Check:
    """Run a check that passes unless `probe` raises. An error's first sentence is the finding, and the rest is the fix."""
    try:
        return Check(name, True, probe())
    except PfsparkError as error:
        finding, _, fix = str(error).partition(". ")
        return Check(name, False, finding, fix)
    except Exception as error:  # report any Spark, JVM or disk error and continue
        lines = str(error).splitlines() or ["no error message"]
        return Check(name, False, f"{type(error).__name__}: {lines[0]}", "Fix this error and try again.")


def _describe_spark() -> str:
    versions = f"pyspark {installation.installed_version('pyspark')}, delta-spark {installation.installed_version('delta-spark')}"
    return f"{versions} ({installation.spark_home()})"


def _check_jars() -> Check:
    try:
        jars = installation.jar_files()
    except PfsparkError as error:
        return Check("Delta's jars", None, str(error))
    absent = [jar.name for jar in jars if not presence.is_file(jar)]
    if absent:
        return Check("Delta's jars", None, f"missing from {jars[0].parent}: {', '.join(absent)}; downloaded when Spark starts")
    return Check("Delta's jars", True, str(jars[0].parent))


def _check_archive() -> Check:
    try:
        archive = installation.class_archive(installation.find_java())
    except PfsparkError as error:
        return Check("class archive", None, str(error))
    if not presence.is_file(archive):
        return Check("class archive", None, "not created; run `pfspark doctor --prepare` to speed up Spark startup")
    return Check("class archive", True, str(archive))


def _build_archive() -> str:
    started = time.monotonic()
    archive = class_archive.build()
    return f"{archive} created in {time.monotonic() - started:.0f} s, {archive.stat().st_size >> 20} MB"


def _check_maven_folder() -> Check:
    """Check for POMs without JARs. They do not affect pfspark, but they break `spark-submit --packages`."""
    delta = Path.home() / ".m2" / "repository" / "io" / "delta"
    orphans = [pom for pom in sorted(delta.glob("*/*/*.pom")) if not presence.is_file(pom.with_suffix(".jar"))]
    if orphans:
        fix = "This does not affect pfspark. If `spark-submit --packages` reports failed downloads, remove that directory."
        return Check("local Maven folder", None, f"POM without a JAR: {orphans[0].parent}", fix)
    return Check("local Maven folder", True, "no incomplete Delta downloads")


def _open(opened: list[SparkSession]) -> str:
    started = time.monotonic()
    opened.append(session.open_session())
    return f"Spark {opened[0].version} started in {time.monotonic() - started:.1f} s, {tuning.describe_tuning(opened[0])}"


def _write_and_read(spark: SparkSession) -> str:
    started = time.monotonic()
    with tempfile.TemporaryDirectory(dir=temp_dirs.create_temp_dir()) as folder:
        spark.range(3).write.format("delta").save(folder)
        read = [row.id for row in spark.read.format("delta").load(folder).orderBy("id").collect()]
    if read != [0, 1, 2]:
        raise LakeError(f"A test table containing 0, 1, 2 was read back as {read}. Check Spark and the disk before using a lake.")
    return f"wrote and read a test table in {time.monotonic() - started:.1f} s"


def _check_plan_reuse(spark: SparkSession) -> Check:
    """Without plan reuse, results are the same, so that is no failure unless its setting is invalid."""
    checked = _check("plan reuse", lambda: small.reason_for_no_reuse(spark) or "on")
    if checked.ok and checked.saw != "on":
        return Check(checked.name, None, "off, so a small change takes about twice the CPU time", f"Cause: {checked.saw}.")
    return checked


def _open_lake(spark: SparkSession, lake: str) -> str:
    from pfspark.storage.tables import Tables

    return f"{lake}, last round {Tables.open(spark, lake).snapshot().row.round}"


def _check_storage(spark: SparkSession, lake: str) -> Iterator[Check]:
    from pfspark.storage.session_checks import storage_risk

    if risk := storage_risk(lake, lambda: spark):
        finding, _, fix = risk.rpartition(". ")
        yield Check("storage", None, finding, fix)
