"""Keep intermediate results in the directory of a lake."""

from __future__ import annotations

import os
import shutil

from pyspark.sql import DataFrame

from pfspark.spark.runtime import file_systems
from pfspark.spark.scratch import spill
from pfspark.spark.scratch.checkpoint import Materialized
from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.spark.scratch import FileScratch, report_unknown_age
from pfspark.storage.sidecars.sidecar_files import SCRATCH


class LocalScratch(FileScratch):
    """Files that the driver can list and delete."""

    def __init__(self, location: DirectoryLocation) -> None:
        super().__init__(location)
        self._root = location.path / SCRATCH

    def try_to_share(self, frame: DataFrame) -> Materialized | None:
        """Compute a DataFrame into the lake's directory if a cluster shares that, and otherwise return None."""
        if file_systems.PATTERN_CHARACTERS.search(self._location.where) or file_systems.executors_are_local(frame.sparkSession):
            return None
        return spill.materialize_in_files(frame, self._root)

    def times(self) -> dict[str, float]:
        """Return the Unix time of the last change within each scratch directory."""
        root, times = self._root, {}
        for name in next(os.walk(root), (root, [], []))[1]:
            try:
                times[name] = max(each.lstat().st_mtime for each in (root / name, *(root / name).rglob("*")))
            except OSError as error:
                report_unknown_age(root / name, error)
        return times

    def drop(self, name: str) -> None:
        """Delete the directory of a result."""
        shutil.rmtree(self._root / name, ignore_errors=True)
