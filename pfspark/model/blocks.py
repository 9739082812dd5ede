"""How a large body is stored: as blocks, which are ordinary rows of `content`, and one more row that lists them.

The row of a block list has the hash of the whole body, no `body`, the `size` 0, and the list in the column `blocks`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from pfspark.model.constants import MAX_BODY_BYTES

MAX_FILE_BYTES = 64 << 30
TOO_LARGE = f"larger than {MAX_FILE_BYTES >> 30} GiB"

FIRST_FORMAT = 7
"""The first lake format with blocks. The maintenance of an earlier release would delete them, as no change refers to them."""

CHECKSUM = "sha2(concat_ws(' ', hash, cast(blocks.size as string), blocks.hashes), 256)"
"""The SQL expression for `blocks.checksum`. It reveals a damaged list without reading a block."""
INTACT_LIST = f"coalesce(blocks.checksum = {CHECKSUM} AND size = 0, false)"
"""The SQL condition for a row of `content` that is an undamaged block list."""


class Layout(NamedTuple):
    """A file above the `threshold` is cut into blocks of `block_bytes`. The last block may be shorter.

    The threshold must be at least one block. Otherwise a file could have a single block, with the same hash as its list.
    """

    threshold: int
    block_bytes: int


LAYOUT = Layout(MAX_BODY_BYTES, 4 << 20)
"""This is part of the lake format: a host looks for blocks only if a change is larger than the threshold."""


class Block(NamedTuple):
    """A part of a file."""

    hash: str
    offset: int
    size: int


class BlockList(NamedTuple):
    """The hash and size of a large file, and the hashes of its blocks in order."""

    hash: str
    size: int
    hashes: Sequence[str]

    def blocks(self) -> Iterator[Block]:
        """Yield each block with its place in the file."""
        for digest, offset in zip(self.hashes, range(0, self.size, LAYOUT.block_bytes), strict=True):
            yield Block(digest, offset, min(LAYOUT.block_bytes, self.size - offset))


def is_large(size: int | None) -> bool:
    """Return whether a file of this size is stored in blocks. A body that was posted as a whole is one row at any size."""
    return (size or 0) > LAYOUT.threshold
