"""The certificate of the last audit, stored next to the tables of a local lake and shown in its report."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any
from uuid import uuid4

from pfspark.storage.sidecars.sidecar_files import CERTIFICATE


def save(lake_dir: Path, certificate: Mapping[str, Any], at: datetime) -> None:
    """Atomically replace the stored certificate. Do nothing if the directory is not writable."""
    temporary = lake_dir / f"{CERTIFICATE}.{uuid4().hex}.tmp"
    try:
        temporary.write_text(json.dumps({"at": at.isoformat(), **certificate}), "utf-8")
        os.replace(temporary, lake_dir / CERTIFICATE)
    except OSError:  # An audit must also work with read-only access.
        with suppress(OSError):
            temporary.unlink()


def load(lake_dir: Path) -> dict[str, Any] | None:
    """Return the stored certificate with its time in `at`, or None if it is missing or malformed."""
    with suppress(OSError, ValueError, KeyError, AttributeError, TypeError):
        stored = json.loads((lake_dir / CERTIFICATE).read_text("utf-8"))
        checks = {str(id): None if rows is None else int(rows) for id, rows in stored["checks"].items()}
        datetime.fromisoformat(stored["at"])
        return {**stored, "round": int(stored["round"]), "checks": checks}
    return None
