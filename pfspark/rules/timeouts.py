"""The backfill timeouts: how long a store waits before it sends or repeats a request (R91)."""

from __future__ import annotations

from pyspark.sql import Column
from pyspark.sql import functions as F

TIMEOUTS = ("backfill_local_s", "backfill_remote_s", "delete_pending_timeout_s")
"""The policy columns that hold the timeouts."""
MAX_STATUS_RETRIES = 3
"""The number of retries of an unanswered status request. A delete-pending replica retries without limit."""


def timeout(attempt: Column, *, is_same_site: Column) -> Column:
    """Return the seconds to wait after request number `attempt`, or after detecting the gap if it is 0.

    The third timeout also applies to all later requests. `is_same_site` selects the timeouts for a source in the same site.
    """
    index = F.least(attempt + 1, F.lit(3)).cast("int")
    return F.when(is_same_site, F.element_at("backfill_local_s", index)).otherwise(F.element_at("backfill_remote_s", index))
