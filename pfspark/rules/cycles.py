"""The replication cycles of an organization, which are at its start plus multiples of an interval."""

from __future__ import annotations

from pyspark.sql import Column
from pyspark.sql import functions as F


def round_up_to_cycle(micros: Column, start: Column, interval_s: Column) -> Column:
    """Return the first cycle at or after a time. Both are in microseconds since the epoch, and `start` is a timestamp."""
    start_micros, interval_micros = F.unix_micros(start), interval_s * 1_000_000
    return start_micros + F.ceil((micros - start_micros) / interval_micros).cast("bigint") * interval_micros
