"""Files that are stored in blocks at little cost, because the threshold and the block size are lowered."""

from __future__ import annotations

import hashlib
import random
from collections import Counter
from contextlib import AbstractContextManager
from unittest import mock

from pfspark.lake import Lake
from pfspark.model import blocks

BLOCK_BYTES = 1_000
LAYOUT = blocks.Layout(2 * BLOCK_BYTES, BLOCK_BYTES)


def small_blocks() -> AbstractContextManager[object]:
    """Store each file above two blocks of `BLOCK_BYTES` in blocks."""
    return mock.patch.object(blocks, "LAYOUT", LAYOUT)


def noise(letters: str) -> bytes:
    """Return one block for each letter. Parquet cannot compress it, so it can be found and damaged in its file."""
    return b"".join(random.Random(each).randbytes(BLOCK_BYTES) for each in letters)


def digest(body: bytes) -> str:
    return hashlib.sha256(body).hexdigest()


def stored_blocks(lake: Lake, letters: str) -> str:
    """Return each of these letters once for every row that `content` has for its block."""
    tables = lake._context.tables
    rows = tables.driver.arrow("content", columns=["hash"])
    counts = Counter((tables.reader.read_raw("content").select("hash").toArrow() if rows is None else rows)["hash"].to_pylist())
    return "".join(each * counts[digest(noise(each))] for each in letters)
