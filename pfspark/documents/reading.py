"""The functions that run on the executors during an import: read files, and derive the keys that match them with items."""

from __future__ import annotations

import errno
import hashlib
import os
import stat
from collections.abc import Iterable, Iterator
from typing import Any

import pyarrow as pa

from pfspark.documents import names
from pfspark.mail.files import open_regular
from pfspark.mail.mime import MIB
from pfspark.model.constants import MAX_BODY_BYTES
from pfspark.spark.conversion import arrow, struct

LISTED = "directory int, path binary, size bigint, problem string"
"""An entry of the tree. One that has a `problem` is not read."""
_CONTENT = "mtime string, is_executable boolean, problem string, is_inaccessible boolean"
HASHED = f"directory int, path binary, size bigint, name string, keys array<binary>, hash string, {_CONTENT}"
LOADED = (
    "directory int, path binary, status string, name string, item string, properties map<string,string>, pending_at timestamp, "
    f"body binary, {_CONTENT}"
)

BATCH_BYTES = 4 * MIB
READ_ATTEMPTS = 3


def hash_files(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Convert `LISTED` rows to `HASHED` rows."""

    def hashed(row: dict[str, Any]) -> dict[str, Any]:
        name, content = os.path.basename(row["path"]), {} if row["problem"] else read_file(row["path"])
        body = content.pop("body", None)
        digest = None if body is None else hashlib.sha256(body).hexdigest()
        return row | content | {"name": names.item_name(name), "keys": names.file_keys(name), "hash": digest}

    for batch in batches:
        yield from arrow(struct(HASHED), map(hashed, batch.to_pylist())).to_batches()


def load_files(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Add the content to the files to submit. Yield `LOADED` rows in batches of about `BATCH_BYTES`."""
    for batch in batches:
        rows, size = [], 0
        for number, row in enumerate(batch.to_pylist(), 1):
            rows.append(row | read_file(row["path"]))
            size += len(rows[-1].get("body", b""))
            if size >= BATCH_BYTES or number == batch.num_rows:
                yield from arrow(struct(LOADED), rows).to_batches()
                rows, size = [], 0


def add_item_keys(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Append the `keys` of each row's `name` and `item`; see `names.entry_keys`."""
    for batch in batches:
        items = zip(batch["name"].to_pylist(), batch["item"].to_pylist(), strict=True)
        keys = [names.entry_keys(item if name is None else names.unescape_item_name(name), item) for name, item in items]
        yield batch.append_column("keys", pa.array(keys, pa.list_(pa.binary())))


def read_file(path: bytes, dir_fd: int | None = None) -> dict[str, Any]:
    """Return the `body`, `mtime` and `is_executable` of a file that did not change while it was read, or else a `problem`."""
    try:
        with open_regular(path, dir_fd) as file:
            for _ in range(READ_ATTEMPTS):
                before = os.fstat(file.fileno())
                file.seek(0)
                body = b"" if before.st_size > MAX_BODY_BYTES else file.read(before.st_size + 1)
                if len(body) > before.st_size:  # asking for the maximum at once would allocate it for every file
                    body += file.read(MAX_BODY_BYTES + 1 - len(body))
                if max(before.st_size, len(body)) > MAX_BODY_BYTES:
                    return {"problem": f"larger than {MAX_BODY_BYTES // MIB} MiB"}
                after = os.fstat(file.fileno())
                if (before.st_size, before.st_mtime_ns) == (after.st_size, after.st_mtime_ns):
                    return {"body": body, "mtime": str(after.st_mtime_ns), "is_executable": bool(after.st_mode & stat.S_IXUSR)}
    except OSError as error:
        return {"problem": f"unreadable: {error.strerror}", "is_inaccessible": error.errno in (errno.ENOENT, errno.EACCES)}
    return {"problem": "it changed while it was read. Try again when it is complete"}
