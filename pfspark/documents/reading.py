"""The functions that run on the executors during an import: read files, and derive the keys that match them with items."""

from __future__ import annotations

import errno
import hashlib
import logging
import os
import stat
from collections.abc import Callable, Iterable, Iterator
from typing import Any, BinaryIO

import pyarrow as pa

from pfspark.documents import names
from pfspark.documents.hashing import BackgroundHash
from pfspark.documents.privacy import read_umask
from pfspark.mail.files import open_regular
from pfspark.mail.mime import MIB
from pfspark.model import blocks
from pfspark.model.blocks import Block, BlockList, Layout
from pfspark.spark.data.conversion import arrow, rows_of, struct

logger = logging.getLogger(__name__)

LISTED = "directory int, path binary, size bigint, problem string"
"""An entry of the tree. One that has a `problem` is not read."""
_CONTENT = "size bigint, hash string, mtime string, is_executable boolean, umask int, problem string, is_inaccessible boolean"
HASHED = f"directory int, path binary, name string, keys array<binary>, blocks array<string>, {_CONTENT}"
"""`blocks` has the hashes of the blocks of a large file."""
LOADED = (
    "directory int, path binary, status string, name string, item string, properties map<string,string>, pending_at timestamp, "
    f"base string, body binary, {_CONTENT}"
)
"""A large file has a `hash` in place of the `body`."""
BLOCKS = "path binary, hash string, offset bigint, size bigint, at timestamp"

BATCH_BYTES = 4 * MIB
READ_ATTEMPTS = 3
CHANGED = "it changed while it was read. Try again when it is complete"


def hash_files(batches: Iterable[pa.RecordBatch], layout: Layout | None = None) -> Iterator[pa.RecordBatch]:
    """Convert `LISTED` rows to `HASHED` rows."""

    def hashed(row: dict[str, Any]) -> dict[str, Any]:
        name, content = os.path.basename(row["path"]), {} if row["problem"] else read_file(row["path"], layout=layout)
        if isinstance(body := content.pop("body", None), BlockList):
            content |= {"hash": body.hash, "size": body.size, "blocks": body.hashes}
        elif body is not None:
            content |= {"hash": hashlib.sha256(body).hexdigest(), "size": len(body)}
        return row | content | {"name": names.item_name(name), "keys": names.file_keys(name)}

    for batch in batches:
        yield from arrow(struct(HASHED), map(hashed, batch.to_pylist())).to_batches()


def load_files(batches: Iterable[pa.RecordBatch], layout: Layout | None = None) -> Iterator[pa.RecordBatch]:
    """Add the content to the small files to submit. Yield `LOADED` rows in batches of about `BATCH_BYTES`."""
    for batch in batches:
        rows, size = [], 0
        for number, row in enumerate(batch.to_pylist(), 1):
            content = read_file(row["path"], layout=layout)
            rows.append(row | ({"problem": CHANGED} if isinstance(content.get("body"), BlockList) else content))
            size += len(rows[-1].get("body", b""))
            if size >= BATCH_BYTES or number == batch.num_rows:
                yield from arrow(struct(LOADED), rows).to_batches()
                rows, size = [], 0


def load_blocks(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Convert `BLOCKS` rows to rows of `content`. A block that is no longer in its file is omitted, which the driver notices."""
    for row in (row for batch in batches for row in batch.to_pylist()):
        try:
            with open_regular(row["path"]) as file:
                body = read_block(file, Block(row["hash"], row["offset"], row["size"]))
        except OSError as error:
            logger.info("Cannot read a block of %r: %r", row["path"], error)
        else:
            yield from rows_of("content", [row | {"body": body}]).to_batches()


def add_item_keys(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Append the `keys` of each row's `name` and `item`; see `names.entry_keys`."""
    for batch in batches:
        items = zip(batch["name"].to_pylist(), batch["item"].to_pylist(), strict=True)
        keys = [names.entry_keys(item if name is None else names.unescape_item_name(name), item) for name, item in items]
        yield batch.append_column("keys", pa.array(keys, pa.list_(pa.binary())))


def read_file(
    path: bytes, dir_fd: int | None = None, on_block: Callable[[], None] = lambda: None, *, layout: Layout | None = None
) -> dict[str, Any]:
    """Return the `body`, `mtime`, `is_executable` and `umask` of a file that did not change while it was read, or a `problem`.

    The `body` of a large file is a `BlockList`, and `on_block` is called as its blocks are hashed. An executor gets the `layout`
    from the driver.
    """
    layout = layout or blocks.LAYOUT
    try:
        with open_regular(path, dir_fd) as file:
            for _ in range(READ_ATTEMPTS):
                before = os.fstat(file.fileno())
                if before.st_size > blocks.MAX_FILE_BYTES:
                    return {"problem": blocks.TOO_LARGE}
                file.seek(0)
                is_large = before.st_size > layout.threshold
                body = _hash_blocks(file, before, layout, on_block) if is_large else _read(file, before, layout)
                if body is not None and _is_unchanged(file, before):
                    is_executable, umask = bool(before.st_mode & stat.S_IXUSR), read_umask(file.fileno())
                    return {"body": body, "mtime": str(before.st_mtime_ns), "is_executable": is_executable, "umask": umask}
    except OSError as error:
        return {"problem": f"unreadable: {error.strerror}", "is_inaccessible": error.errno in (errno.ENOENT, errno.EACCES)}
    return {"problem": CHANGED}


def _read(file: BinaryIO, status: os.stat_result, layout: Layout) -> bytes | None:
    """Read a small file, which may have more bytes than its status says. Return None if it has become a large one."""
    body = file.read(status.st_size + 1)
    if len(body) > status.st_size:  # asking for the maximum at once would allocate it for every file
        body += file.read(layout.threshold + 1 - len(body))
    return body if len(body) <= layout.threshold else None


def _hash_blocks(file: BinaryIO, status: os.stat_result, layout: Layout, on_block: Callable[[], None]) -> BlockList | None:
    """Hash a large file and its blocks. Return None as soon as it changes."""
    hashes = []
    with BackgroundHash() as whole:
        for offset in range(0, status.st_size, layout.block_bytes):
            block = file.read(size := min(layout.block_bytes, status.st_size - offset))
            if len(block) < size or not _is_unchanged(file, status):
                return None
            whole.update(block)
            hashes.append(hashlib.sha256(block).hexdigest())
            on_block()
        return BlockList(whole.hexdigest(), status.st_size, hashes)


def _is_unchanged(file: BinaryIO, before: os.stat_result) -> bool:
    after = os.fstat(file.fileno())
    return (before.st_size, before.st_mtime_ns) == (after.st_size, after.st_mtime_ns)


def read_block(file: BinaryIO, block: Block) -> bytes:
    """Read a block of a file. Raise OSError if it no longer has its hash."""
    file.seek(block.offset)
    if hashlib.sha256(body := file.read(block.size)).hexdigest() != block.hash:
        raise OSError(errno.EAGAIN, CHANGED)
    return body
