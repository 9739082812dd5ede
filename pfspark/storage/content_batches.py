"""Split a deletion from `content` into commits, so that writers do not wait for the append lock until all of it is done."""

from __future__ import annotations

import sys
from itertools import pairwise

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.spark.runtime.tuning import local_iterator
from pfspark.storage.backends.backend import Backend

BATCH_BYTES = 128 << 20
"""The size of the files after which a batch ends."""


def conditions(tables: Backend, keys: DataFrame) -> list[str]:
    """Return SQL conditions on the time of storage that together select each row with one of the `keys` once."""
    if not tables.sidecars.has_locks or tables.driver.is_within("content", None, sys.maxsize, BATCH_BYTES):
        return ["true"]
    stored = keys.sparkSession.sql(f"SELECT hash, at, _metadata.file_path, _metadata.file_size FROM {tables.name('content')}")
    files = stored.join(keys, keys.columns, "left_semi").groupBy("file_path", "file_size")
    starts, size = set[int](), 0
    for file in local_iterator(files.agg(F.unix_micros(F.min("at")).alias("first")).orderBy("first")):
        if size >= BATCH_BYTES:
            starts.add(file["first"])
            size = 0
        size += file["file_size"]
    is_later = [f"content.at >= timestamp_micros({start})" for start in sorted(starts)]
    return [f"{begun} AND NOT {ended}" for begun, ended in pairwise(["true", *is_later, "false"])]
