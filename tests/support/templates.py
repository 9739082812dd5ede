"""Directories that are built once per test run, by the first xdist worker that needs them."""

from __future__ import annotations

import fcntl
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest


def built_once(tmp_path_factory: pytest.TempPathFactory, name: str, build: Callable[[Path], object]) -> Path:
    """Return the template `name`, after calling `build` with its path unless a worker has done so. Tests modify only copies."""
    own = tmp_path_factory.getbasetemp()
    directory = (own.parent if "PYTEST_XDIST_WORKER" in os.environ else own) / "templates" / name
    directory.mkdir(parents=True, exist_ok=True)
    path, done = directory / "lake", directory / "done"
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not done.exists():
            shutil.rmtree(path, ignore_errors=True)  # left by a build that failed
            build(path)
            done.touch()
    return path
