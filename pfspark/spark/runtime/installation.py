"""Discovery of Java and Spark, and download of the Delta JARs on first use."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import tempfile
from importlib.metadata import PackageNotFoundError, version
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from pfspark.config import presence
from pfspark.errors import SparkStartError

MIN_SPARK_VERSION = 4
# Spark 4.2 starts the JVM with `--add-modules=jdk.incubator.vector` and requires Java 17 or newer.
MIN_JAVA_VERSION = 17
VECTOR_MODULE = "jdk.incubator.vector"
INSTALL_JAVA = f"Install a full OpenJDK {MIN_JAVA_VERSION} or newer and add it to PATH, or set JAVA_HOME."
INSTALL_SPARK = "Run `pip install '.[local]'` in a clone of the repository."

# Limits the wait for an unresponsive repository. Ivy fails sooner if the connection is refused.
FETCH_SECONDS = 300


class Java(NamedTuple):
    """A Java runtime that supports Spark."""

    path: Path
    release: int

    def __str__(self) -> str:
        return f"{self.release} ({self.path})"


def find_java() -> Java:
    """Find and validate the Java runtime that Spark will use. Spark itself would report only an exit code."""
    home = os.environ.get("JAVA_HOME")
    java = shutil.which("java", path=f"{home}/bin" if home else None)
    if java is None:
        search_path = f"{home}/bin (JAVA_HOME)" if home else "PATH"
        raise SparkStartError(f"No `java` executable found in {search_path}, but Spark requires Java. {INSTALL_JAVA}")
    modules = subprocess.run([java, "--list-modules"], capture_output=True, text=True)
    release = re.search(r"^java\.base@(\d+)", modules.stdout, re.MULTILINE)
    if release is None or int(release[1]) < MIN_JAVA_VERSION:
        description = (
            f"Java {release[1]}"
            if release
            else f"older than Java 9 or not a working Java runtime ({last_lines(modules.stdout + modules.stderr, 1)})"
        )
        raise SparkStartError(f"{java} is {description}; Spark needs {MIN_JAVA_VERSION} or newer. {INSTALL_JAVA}")
    if not re.search(rf"^{re.escape(VECTOR_MODULE)}@", modules.stdout, re.MULTILINE):
        raise SparkStartError(f"{java} lacks the module {VECTOR_MODULE}, which Spark requires. {INSTALL_JAVA}")
    return Java(Path(java), int(release[1]))


def jar_files() -> list[Path]:
    """Return the paths of the two Delta JARs, which may not exist yet: in PFSPARK_JARS, or else in the user's cache."""
    spark, delta = installed_version("pyspark"), installed_version("delta-spark")
    folder = Path(os.environ.get("PFSPARK_JARS") or cache_folder() / f"jars-{delta}").absolute()
    # Since Delta 4.1, the artifact name includes the Spark version.
    spark_suffix = "" if delta.startswith("4.0.") else "_" + ".".join(spark.split(".")[:2])
    return [folder / f"delta-spark{spark_suffix}_2.13-{delta}.jar", folder / f"delta-storage-{delta}.jar"]


def cache_folder() -> Path:
    """Return the user's pfspark cache directory, which may not exist yet."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute() / "pfspark"


def delta_jars(java: Path) -> list[Path]:
    """Return the two Delta JARs, downloading any that is missing. Later sessions need no network access.

    Spark's bundled Ivy downloads each JAR without its transitive dependencies, which are either part of Spark or unused. It
    uses its default repositories, or those in the Ivy settings file that PFSPARK_IVY_SETTINGS names.
    """
    jars = jar_files()
    for jar in jars:
        if not presence.is_file(jar):
            _fetch(jar, java)
    return jars


def class_archive(java: Java) -> Path:
    """Return the path of the class data sharing archive for this Java and Spark. It is next to the JARs and may not exist."""
    identity = f"{java.path.resolve()} {spark_home().resolve()}"
    return jar_files()[0].parent / f"classes-{hashlib.sha256(identity.encode()).hexdigest()[:12]}.jsa"


def installed_version(package: str) -> str:
    """Return the version of an installed package."""
    try:
        return version(package)
    except PackageNotFoundError:
        raise SparkStartError(f"The Python package {package} is not installed. {INSTALL_SPARK}") from None


def require_pyspark() -> None:
    """Raise SparkStartError if `pyspark` is absent or too old. databricks-connect provides it under another distribution name."""
    if find_spec("pyspark") is None:
        raise SparkStartError(f"The Python package pyspark is not installed. {INSTALL_SPARK}")
    import pyspark

    major = getattr(pyspark, "__version__", "").partition(".")[0]  # another distribution need not declare one
    if major.isdigit() and int(major) < MIN_SPARK_VERSION:
        raise SparkStartError(
            f"PySpark {pyspark.__version__} is installed, but {MIN_SPARK_VERSION}.0 or newer is required. On Databricks, choose "
            "serverless environment version 4 or newer in the notebook's Environment pane, or Databricks Runtime 17.3 LTS or "
            "newer. Elsewhere, upgrade Spark."
        )


def spark_home() -> Path:
    """Return the Spark installation to start: SPARK_HOME if set, or else the one in the pyspark package."""
    import pyspark

    home = Path(os.environ.get("SPARK_HOME") or Path(pyspark.__file__).parent)
    if not os.environ.get("SPARK_HOME") and not presence.is_dir(home / "jars"):
        raise SparkStartError(
            "The installed pyspark is a Spark Connect client and cannot start Spark. Set SPARK_REMOTE, or create a session "
            "first, for example with DatabricksSession.builder.getOrCreate()."
        )
    if not any(home.glob(f"jars/spark-core_*-{pyspark.__version__}.jar")):
        raise SparkStartError(
            f"SPARK_HOME={home} does not contain Spark {pyspark.__version__}, which the installed PySpark requires. Unset "
            "SPARK_HOME, or install the matching PySpark version."
        )
    return home


def _fetch(jar: Path, java: Path) -> None:
    module, revision = jar.stem.rsplit("-", 1)
    ivy = next(spark_home().glob("jars/ivy-*.jar"))
    mirror = os.environ.get("PFSPARK_IVY_SETTINGS")
    try:
        jar.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=jar.parent) as temp_dir:
            command = [str(java), "-cp", str(ivy), "org.apache.ivy.Main", "-warn"]
            command += ["-settings", mirror] if mirror else []
            command += ["-cache", temp_dir, "-confs", "default", "-types", "jar", "-notransitive"]
            command += ["-dependency", "io.delta", module, revision, "-retrieve", f"{temp_dir}/[artifact]-[revision].[ext]"]
            result = subprocess.run(command, capture_output=True, text=True, timeout=FETCH_SECONDS)
            if result.returncode:
                raise OSError(last_lines(result.stdout + result.stderr))
            os.replace(Path(temp_dir) / jar.name, jar)  # atomic, so concurrent downloads are safe
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SparkStartError(
            f"Could not download {jar.name}. To use a mirror, set PFSPARK_IVY_SETTINGS to an Ivy settings file. To work "
            f"offline, put the file into {jar.parent}, or set PFSPARK_JARS to its directory. Details:\n{error}"
        ) from error


def last_lines(output: str, count: int = 8) -> str:
    """Return the last lines of a JVM's output, without stack frames."""
    lines = [line.strip() for line in output.splitlines() if line.strip(" .:") and not line.lstrip().startswith("at ")]
    return "\n".join(lines[-count:])
