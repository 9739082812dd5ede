"""Decode each small Parquet file once, because the tests read the same files in many copies of a few lakes.

The key is the content of the file, which is read every time, so a damaged or replaced file is never mistaken for its original.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from pfspark.storage.delta import delta_rs

CAPACITY, MAX_FILE_BYTES = 5_000, 32 << 10


def remember_decoded_files(monkeypatch):
    """Reuse the results of `delta_rs.read_file` until the patch is undone."""
    decode, known = delta_rs.read_file, {}

    def read_file(path, schema, row_groups=None):
        if row_groups is not None:
            return decode(path, schema, row_groups)
        if (digest := _digest(path)) is None:
            return decode(path, schema)
        key = digest, schema.serialize().to_pybytes()
        if (rows := known.get(key)) is None:
            rows = decode(path, schema)
            if len(known) >= CAPACITY:
                known.clear()
            if _digest(path) == digest and rows.get_total_buffer_size() <= MAX_FILE_BYTES:
                known[key] = rows
        return rows

    monkeypatch.setattr(delta_rs, "read_file", read_file)


def _digest(path):
    """Return None unless the file is small and readable. A FIFO, with which tests simulate a dead mount, has no size."""
    with suppress(OSError):
        if 0 < os.stat(path).st_size <= MAX_FILE_BYTES:
            return hashlib.sha256(Path(path).read_bytes()).digest()
    return None
