"""Suspended replication, which holds back content but never the hierarchy."""

from __future__ import annotations

from pyspark.sql import Column
from pyspark.sql import functions as F

from pfspark.model.constants import HIERARCHY


def is_suspended_content() -> Column:
    """Return whether a row belongs to a content folder of a `suspended` organization.

    Callers must apply the exception for delete-pending replicas themselves.
    """
    return F.col("suspended") & (F.col("folder") != HIERARCHY)
