"""The daemon ("the engine" to users): a per-user process that keeps Spark running between commands.

It listens on a Unix socket in a private directory and runs one command at a time, only for its own user. A client sends its
arguments, working directory, environment and three standard streams, so output and exit code match an in-process run. The daemon
exits after an idle period, or when a client from another pfspark build connects.
"""

from __future__ import annotations

import hashlib
import json
import os
import stat
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

from pfspark.config.process import current_umask

MODE_VARIABLE = "PFSPARK_ENGINE"
"""The environment variable that controls the daemon.

`off` never uses one, and `on` starts one if needed. By default, a running daemon is used, but only a terminal starts one.
"""
LAKE_VARIABLE = "PFSPARK_LAKE"
"""At the daemon's start, the lake of the command that starts it. Its size selects the JVM's options."""
IDLE_S = 15 * 60
INTERRUPTED = 130
"""The shell's exit code for Ctrl-C: 128 + SIGINT."""
MAX_DIR_BYTES = (107 if sys.platform == "linux" else 103) - len("/0123456789abcdef.sock")
"""The maximum length of the socket directory, given the kernel's limit on socket paths."""
STARTUP_ENV_PREFIXES = (
    "AWS_", "AZURE_", "CLASSPATH", "GCS_", "GOOGLE_", "HADOOP_", "HOME", "JAVA_", "JDK_", "KRB5", "LANG", "LC_",
    "LD_LIBRARY_PATH", "PFSPARK_IVY", "PFSPARK_JARS", "PYSPARK_", "PYTHON", "SPARK_", "TMPDIR", "TZ", "XDG_", "_JAVA_OPTIONS",
    "http_proxy", "https_proxy", "no_proxy",
)  # fmt: skip
"""Prefixes of the environment variables that the JVM and Python read only at startup, including object store identities."""


def socket_dir() -> Path:
    """Return the path of this user's socket directory without creating it."""
    runtime_dir = os.environ.get("XDG_RUNTIME_DIR")
    return (
        Path(runtime_dir) / "pfspark"
        if runtime_dir and os.path.isdir(runtime_dir)
        else Path(tempfile.gettempdir()) / f"pfspark-of-{os.getuid()}"
    )


def ensure_socket_dir() -> Path | None:
    """Create and return the socket directory.

    Return None if it cannot be created, its path exceeds `MAX_DIR_BYTES`, or other users can access it.
    """
    directory = socket_dir()
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
        info = directory.lstat()
    except OSError:
        return None
    if len(os.fsencode(directory)) > MAX_DIR_BYTES:
        return None
    is_private = stat.S_ISDIR(info.st_mode) and info.st_uid == os.getuid() and not stat.S_IMODE(info.st_mode) & 0o077
    return directory if is_private else None


def name(environment: Mapping[str, str]) -> str:
    """Return the daemon's name: a hash of the Python executable, startup environment and umask."""
    startup_env = sorted((key, value) for key, value in environment.items() if key.startswith(STARTUP_ENV_PREFIXES))
    return hashlib.sha256(json.dumps([sys.executable, startup_env, current_umask()]).encode()).hexdigest()[:16]
