"""Give backups and reports no more access than their lake has."""

from __future__ import annotations

import logging
from pathlib import Path

from pfspark.config import file_modes, presence
from pfspark.storage.backends.backend import Backend

logger = logging.getLogger(__name__)


def restrict_backup(source: Backend, target: Backend, *, is_new: bool = False) -> None:
    """Restrict the directories that a backup has so far. Call this before they get data.

    Args:
        source: The lake.
        target: The backup. If it has no directories on this machine, its storage decides who can read it.
        is_new: Whether the backup was just created, which is when that case is logged as a warning.

    Raises:
        RefusedError: If a target directory admits more users than the lake, and its mode cannot be changed.
    """
    if not target.access.restrict_to(source.access):
        logger.log(
            logging.WARNING if is_new else logging.INFO,
            "The catalog or storage of %s decides who can read this backup. Grant no more access there than %s has.",
            target.where, source.where,
        )  # fmt: skip


def prepare_file(source: Backend, file: Path) -> None:
    """Create a file that only its owner can read, or restrict an existing one to the users of the lake."""
    if not presence.exists(file):
        file.touch(0o600)
    if presence.is_file(file):  # a pipe or a terminal is no copy
        file_modes.restrict_or_warn(file, source.access.permitted_bits(file))
