"""Write rows that are on the driver to local tables with delta-rs. Spark writes all others, and each reads the other's writes."""

from __future__ import annotations

import logging
from collections.abc import Mapping

import pyarrow as pa

from pfspark.config import presence
from pfspark.model.schemas import STORED_TABLES
from pfspark.spark.data.conversion import arrow_schema_of
from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.spark.writer import SparkWriter
from pfspark.storage.delta import delta_rs
from pfspark.storage.delta.fallback import DeltaRsUnsupportedError
from pfspark.storage.rounds.ledger import TXN_APP_ID

logger = logging.getLogger(__name__)


class LocalWriter(SparkWriter):
    """Appends to and creates each table that delta-rs supports."""

    _location: DirectoryLocation

    @property
    def appends_without_spark(self) -> bool:
        """Whether delta-rs can access the directory."""
        return self._location.suits_delta_rs

    def try_append(self, name: str, rows: pa.Table, round: int | None) -> bool:
        """Append rows that have the table's schema with delta-rs. Return False if Spark is required."""
        if (table_dir := self._location.delta_rs_path(name)) is None:
            return False
        try:
            with self._commits.committing(name):
                delta_rs.append(table_dir, rows, None if round is None else str(round))
        except DeltaRsUnsupportedError as error:
            logger.info("Appending to %s with Spark, because delta-rs cannot write it: %s", name, error)
            return False
        return True

    def try_append_once(self, name: str, rows: pa.Table, round: int) -> bool | None:
        """Append rows as the transaction of a round. Return False if it is already committed, and None if Spark is required."""
        if (table_dir := self._location.delta_rs_path(name)) is None:
            return None
        try:
            with self._commits.committing(name):
                return delta_rs.append_once(table_dir, rows, str(round), TXN_APP_ID, round)
        except DeltaRsUnsupportedError as error:
            logger.info("Appending to %s with Spark, because delta-rs cannot write it: %s", name, error)
            return None

    def try_create(self, name: str, properties: Mapping[str, str]) -> bool:
        """Create an empty table of the lake with delta-rs. Return False if its directory exists, or if Spark is required."""
        if (table_dir := self._location.delta_rs_path(name)) is None or presence.exists(table_dir):
            return False
        table = STORED_TABLES[name]
        comments = {each.name: each.description for each in table.columns}
        try:
            delta_rs.create(table_dir, arrow_schema_of(name), comments, table.row_description, properties)
        except DeltaRsUnsupportedError as error:
            logger.info("Creating %s with Spark, because delta-rs cannot: %s", name, error)
            return False
        return True
