"""Bundled resources, version information and the name of the project file."""

from __future__ import annotations

import hashlib
import json
import sys
from pathlib import Path

from pfspark.config import presence

PROJECT_FILE = "pfspark.toml"
"""The name of the per-directory settings file. See `config/project.py`."""


def conf_folder() -> Path:
    """Return the directory of profiles, scenarios and demo mail: in the installed package, or next to it in a checkout."""
    package = Path(__file__).parents[1]
    installed = package / "conf"
    return installed if presence.is_dir(installed) else package.parent / "conf"


def installed_version() -> str | None:
    """Return the installed version of pfspark, or None when running from a checkout."""
    from importlib.metadata import PackageNotFoundError, version  # slow to import and rarely needed

    try:
        return version("pfspark")
    except PackageNotFoundError:
        return None


def build_fingerprint() -> str:
    """Return a fingerprint of this installation, which also changes when a source file is edited."""
    package = Path(__file__).parents[1]
    edited = max(file.stat().st_mtime_ns for file in package.rglob("*.py"))
    payload = json.dumps([installed_version() or "", sys.version, str(package), edited])
    return hashlib.sha256(payload.encode()).hexdigest()[:16]
