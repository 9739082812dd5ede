"""Run programs that refuse to run as root, such as PostgreSQL and Dovecot, in a directory of their own."""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

NOBODY = 65534
IS_ROOT = os.getuid() == 0
UID, GID = (NOBODY, NOBODY) if IS_ROOT else (os.getuid(), os.getgid())


@contextmanager
def temporary_home() -> Iterator[Path]:
    """Yield a directory that only this user can enter, and delete it afterwards. Other users cannot enter pytest's."""
    with tempfile.TemporaryDirectory(prefix="pfspark-bench-") as directory:
        os.chown(directory, UID, GID)
        yield Path(directory)


def process_options(home: Path) -> dict[str, Any]:
    """Return the arguments of `Popen`. No variable is inherited, because some would select another server or mailbox."""
    identity = {"user": UID, "group": GID, "extra_groups": []} if IS_ROOT else {}
    return {"cwd": home, "env": {"HOME": str(home), "USER": "test", "TZ": "UTC", "PATH": os.defpath}, **identity}


def run(command: Sequence[str | Path], home: Path, stdin: bytes = b"") -> str:
    """Run a command that must succeed, and return its output."""
    done = subprocess.run(command, input=stdin, capture_output=True, check=False, **process_options(home))
    assert done.returncode == 0, f"{command[0]} exited with code {done.returncode}: {done.stderr.decode(errors='replace')}"
    return done.stdout.decode().strip()
