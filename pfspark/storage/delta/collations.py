"""Keep a table that pfspark creates from inheriting the default collation of its schema."""

from __future__ import annotations

import logging
from typing import Literal

from pyspark.sql import SparkSession

from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, is_temporary, short_cause

logger = logging.getLogger(__name__)

_BINARY = "UTF8_BINARY"


def default_of(spark: SparkSession, kind: Literal["SCHEMA", "TABLE"], sql_name: str) -> str | None:
    """Return the collation that a schema or a table gives to new strings, or None if it has none or does not show it."""
    try:
        with suppress_error_logs():
            described = spark.sql(f"DESCRIBE {kind} EXTENDED {sql_name}").collect()
    except SPARK_ERRORS as error:
        if is_process_failure(error) or is_temporary(error):  # a table keeps the collation with which it was created
            raise
        logger.info("Assuming that %s has no default collation: %s", sql_name, short_cause(error))
        return None
    # A table's columns come first, and one may have this name.
    return next((str(row[1]) for row in reversed(described) if row[0] == "Collation" and row[1]), None)


def binary_clause(inherited: str | None) -> str:
    """Return the clause of CREATE TABLE or ALTER TABLE that overrides an `inherited` collation, or "" if none is needed.

    Delta stores the clause as a table property, so it is given only where it is needed. With `COLLATE` on each column, Delta
    would store the type `string collate UTF8_BINARY`, which other readers do not know.

    >>> binary_clause("UTF8_LCASE"), binary_clause("utf8_binary"), binary_clause(None)
    ('DEFAULT COLLATION UTF8_BINARY', '', '')
    """
    return "" if (inherited or _BINARY).upper() == _BINARY else f"DEFAULT COLLATION {_BINARY}"
