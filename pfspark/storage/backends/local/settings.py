"""The table properties of a local lake."""

from __future__ import annotations

from collections.abc import Mapping

from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.spark.settings import TableSettings
from pfspark.storage.delta import delta_rs

LOG_CLEANUP = "delta.enableExpiredLogCleanup"
"""The table property without which Spark and delta-rs delete expired log files after a commit."""


class LocalSettings(TableSettings):
    """Sets table properties with delta-rs if it supports the table."""

    _location: DirectoryLocation

    def required(self, name: str) -> dict[str, str]:
        """Return the properties for bodies and file skipping, and the one that leaves the log to `log_files.remove_expired`."""
        return super().required(name) | {LOG_CLEANUP: "false"}

    def _alter(self, name: str, properties: Mapping[str, str]) -> None:
        if not ((table_dir := self._location.delta_rs_path(name)) and delta_rs.set_properties(table_dir, properties)):
            super()._alter(name, properties)
