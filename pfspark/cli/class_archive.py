"""A class data sharing archive that speeds up JVM startup.

Without it, every JVM reads, verifies and links each class that Spark uses. `pfspark doctor --prepare` builds the archive once,
and later sessions with the same Java and JARs start from it. The JVM ignores an archive that does not match.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from pfspark.config import presence
from pfspark.errors import SparkStartError
from pfspark.spark import session
from pfspark.spark.runtime import installation, temp_dirs

LOAD_SCRIPT = (
    "import sys; from pathlib import Path; from pfspark.cli import class_archive as archive; archive.load(Path(sys.argv[1]))"
)
TIMEOUT_SECONDS = 900


def build() -> Path:
    """Build the archive in a subprocess, move it into place atomically and return its path.

    Raises:
        SparkStartError: If the subprocess times out, or writes no archive (the message then ends with its stderr).
    """
    archive = installation.class_archive(installation.find_java())
    with tempfile.TemporaryDirectory(dir=archive.parent) as staging:
        staged = Path(staging) / archive.name
        path = os.pathsep.join(filter(None, sys.path))
        command = [sys.executable, "-c", LOAD_SCRIPT, str(staged)]
        try:
            result = subprocess.run(
                command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, env={**os.environ, "PYTHONPATH": path}
            )
        except subprocess.TimeoutExpired as error:
            raise SparkStartError(f"Class archiving timed out after {TIMEOUT_SECONDS} s. Spark works without it.") from error
        if not presence.is_file(staged):
            raise SparkStartError(f"Java did not write a class archive. Spark works without it. {result.stderr.strip()[-500:]}")
        os.replace(staged, archive)
    return archive


def load(into: Path) -> None:
    """Run a typical workload in a new session, then wait for its JVM to exit and write the archive."""
    from pfspark.lake import Lake

    spark = session.open_session(archive_into=into)
    with tempfile.TemporaryDirectory(dir=temp_dirs.create_temp_dir()) as folder, Lake.create(f"{folder}/lake", spark) as lake:
        lake.organization(profile="modern", start="2026-01-05")
        for store in ("PFS1", "PFS2"):
            lake.store(store, "Redmond")
        lake.folder_create("PFS1", "/Folder", ["PFS1", "PFS2"], at="2026-01-05")
        lake.post("PFS1", "/Folder", b"Hello", name="first", at="2026-01-05")
        lake.run(until="2026-01-05T01:00:00Z")
        lake.state().collect()
        lake.items().collect()
    session.stop_session(spark)
