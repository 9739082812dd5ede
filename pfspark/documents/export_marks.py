"""Remember from which state a tree was exported, so that an import can tell the versions that its author has seen.

The mark is an extended attribute of the tree's root, because a file would show up among the documents. Where it cannot be
stored, or is lost in a copy, an import replaces fewer versions.
"""

from __future__ import annotations

import json
import logging
import os
from pathlib import Path
from typing import NamedTuple

from pydantic import TypeAdapter

logger = logging.getLogger(__name__)

ATTRIBUTE = "user.pfspark.export"


class ExportMark(NamedTuple):
    """What was exported and the token of the round, with an `id` that differs for each export."""

    store: str
    folder: str
    is_recursive: bool
    token: str
    id: str


def write_mark(root: str | os.PathLike[str], mark: ExportMark) -> None:
    """Mark a tree, if its file system allows that."""
    try:
        if hasattr(os, "setxattr"):  # macOS lacks it
            os.setxattr(root, ATTRIBUTE, json.dumps(mark).encode())
    except OSError as error:
        logger.info("Cannot mark %s as an export: %r", root, error)


def read_mark(directory: bytes) -> ExportMark | None:
    """Return the mark of the export to which a directory belongs, if any."""
    path = Path(os.fsdecode(directory))
    for each in (path, *path.parents) if hasattr(os, "getxattr") else ():
        try:
            return TypeAdapter(ExportMark).validate_json(os.getxattr(each, ATTRIBUTE))
        except (OSError, ValueError) as error:
            logger.debug("%s is not the root of an export: %r", each, error)
    return None
