"""The table properties that a lake's tables need, and how they are set."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from pfspark.errors import LakeError
from pfspark.model.schemas import TABLE_RECORDS
from pfspark.spark.data import row_groups
from pfspark.storage.backends.spark.commits import Commits
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.log import SparkLog
from pfspark.storage.backends.table_rows import has_bodies
from pfspark.storage.delta import bloom_filters, quoting
from pfspark.storage.failures import SPARK_ERRORS, short_cause

logger = logging.getLogger(__name__)

RECORD_STATISTICS = {"delta.dataSkippingStatsColumns": "pair,step,key,waits_for,state"}
"""The columns by which a pass selects from `table_records`. Statistics on more would slow its writing."""


class TableSettings:
    """Sets table properties with `ALTER TABLE`."""

    def __init__(self, location: Location, log: SparkLog, commits: Commits) -> None:
        self._location, self._log, self._commits = location, log, commits
        self._completed_tables: set[str] = set()

    def required(self, name: str) -> dict[str, str]:
        """Return the properties that a table needs for its bodies and for file skipping."""
        return {
            **(row_groups.PARQUET_SETTINGS if has_bodies(name) else {}),
            **bloom_filters.table_properties(name),
            **(RECORD_STATISTICS if name == TABLE_RECORDS else {}),
        }

    def update(self, name: str, properties: Mapping[str, str]) -> None:
        """Set table properties."""
        with self._commits.lock(name), self._commits.durable(name):
            self._alter(name, properties)

    def _alter(self, name: str, properties: Mapping[str, str]) -> None:
        statement = f"ALTER TABLE {self._location.name(name)} SET {quoting.table_properties(properties)}"
        self._commits.retrying(name, lambda: self._location.spark.sql(statement))

    def add_missing(self, name: str) -> None:
        """Before Spark writes a table or delta-rs compacts it, set the properties that a table of an older release lacks."""
        if name in self._completed_tables or not (required := self.required(name)):
            return
        try:
            present = self._log.properties(name)
            outdated = {
                key for key in required if key not in present or (key in RECORD_STATISTICS and present[key] != required[key])
            }
            if missing := {key: required[key] for key in sorted(outdated)}:
                self.update(name, missing)
        except (LakeError, *SPARK_ERRORS) as error:  # a user may be allowed to write the table, but not to alter it
            logger.warning("Cannot set the properties %s of table `%s`: %s", ", ".join(required), name, short_cause(error))
        self._completed_tables.add(name)
