"""The interface of a kind of storage, and its implementations for a directory, a URL and a catalog schema."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from pfspark.spark.data.conversion import Session
from pfspark.storage import locations
from pfspark.storage.backends.local.access import LocalAccess
from pfspark.storage.backends.local.commits import LocalCommits
from pfspark.storage.backends.local.compactor import LocalCompactor
from pfspark.storage.backends.local.files import LocalFiles
from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.local.log import LocalLog, LocalLogChecks
from pfspark.storage.backends.local.reader import DeltaRsReader, LocalReader
from pfspark.storage.backends.local.recovery import LocalRecovery
from pfspark.storage.backends.local.scratch import LocalScratch
from pfspark.storage.backends.local.settings import LocalSettings
from pfspark.storage.backends.local.sidecars import LocalSidecars
from pfspark.storage.backends.local.writer import LocalWriter
from pfspark.storage.backends.peer.followed_lake import FollowedLake
from pfspark.storage.backends.peer.log import MountedLog, MountedLogChecks, PeerLog, PeerLogChecks
from pfspark.storage.backends.peer.reader import MountedFileReader, MountedReader, PeerFileReader
from pfspark.storage.backends.sessions import SessionProvider
from pfspark.storage.backends.spark.access import Access, SchemaAccess
from pfspark.storage.backends.spark.commits import Commits, Hook
from pfspark.storage.backends.spark.compactor import SparkCompactor
from pfspark.storage.backends.spark.files import Files, SchemaFiles
from pfspark.storage.backends.spark.location import Location, SchemaLocation
from pfspark.storage.backends.spark.log import LogChecks, SparkLog
from pfspark.storage.backends.spark.reader import DriverReader, SparkReader
from pfspark.storage.backends.spark.recovery import Recovery, SchemaRecovery
from pfspark.storage.backends.spark.scratch import ScratchStore, TableScratch
from pfspark.storage.backends.spark.settings import TableSettings
from pfspark.storage.backends.spark.sidecars import Sidecars
from pfspark.storage.backends.spark.writer import SparkWriter
from pfspark.storage.backends.url.cleanup import UrlFiles, UrlRecovery, UrlScratch
from pfspark.storage.backends.url.log import UrlLog
from pfspark.storage.backends.url.reader import UrlReader
from pfspark.storage.delta import delta_rs


class Reading(NamedTuple):
    """The parts that change nothing. `Backend` describes each."""

    log: SparkLog
    log_checks: LogChecks
    driver: DriverReader
    reader: SparkReader
    sidecars: Sidecars


class Writing(NamedTuple):
    """The parts that change the tables or their files. `Backend` describes each."""

    commits: Commits
    settings: TableSettings
    writer: SparkWriter
    compactor: SparkCompactor
    files: Files
    recovery: Recovery
    access: Access
    scratch: ScratchStore


@dataclass(frozen=True)
class BackendKind(ABC):
    """The interface of a kind of storage: it builds the parts that serve one location."""

    location: Location

    @abstractmethod
    def reading(self, is_expected: Callable[[str], bool]) -> Reading:
        """Return the parts that read the location. `is_expected` returns whether the absence of a table is damage."""

    def following(self, is_expected: Callable[[str], bool], followed: FollowedLake) -> Reading:
        """Return the parts that read the location as a peer, whose files the driver can open."""
        return self._reading_with(PeerLog(self.location, followed), PeerLogChecks(followed), PeerFileReader(followed))

    @abstractmethod
    def writing(self, reading: Reading, hook: Hook) -> Writing:
        """Return the parts that write to the location. `hook` is called before and after each commit."""

    def _reading_with(self, log: SparkLog, checks: LogChecks, driver: DriverReader) -> Reading:
        return Reading(log, checks, driver, SparkReader(self.location, log, checks, driver), Sidecars())

    def _spark_writers(self, reading: Reading, hook: Hook) -> tuple[Commits, TableSettings, SparkWriter, SparkCompactor]:
        commits = Commits(self.location, reading.log.memory, hook)
        settings = TableSettings(self.location, reading.log, commits)
        writer = SparkWriter(self.location, reading.log.memory, reading.reader, commits, settings)
        return commits, settings, writer, SparkCompactor(self.location, commits, settings, writer)


@dataclass(frozen=True)
class _Directory(BackendKind):
    location: DirectoryLocation

    def reading(self, is_expected: Callable[[str], bool]) -> Reading:
        location = self.location
        log, driver = LocalLog(location), DeltaRsReader(location)
        checks = LocalLogChecks(location, log, is_expected)
        return Reading(log, checks, driver, LocalReader(location, log, checks, driver), LocalSidecars(location.path))

    def following(self, is_expected: Callable[[str], bool], followed: FollowedLake) -> Reading:
        location = self.location
        log, driver = MountedLog(location, followed), MountedFileReader(location, followed)
        checks = MountedLogChecks(location, log, is_expected, followed)
        return Reading(log, checks, driver, MountedReader(location, log, checks, driver, followed), LocalSidecars(location.path))

    def writing(self, reading: Reading, hook: Hook) -> Writing:
        location, log = self.location, reading.log
        commits = LocalCommits(location, log, reading.log_checks, hook)
        settings = LocalSettings(location, log, commits)
        writer = LocalWriter(location, log.memory, reading.reader, commits, settings)
        compactor = LocalCompactor(location, commits, settings, writer, reading.driver, log)
        files, recovery = LocalFiles(location.path, log), LocalRecovery(location, log, reading.log_checks, reading.reader)
        return Writing(commits, settings, writer, compactor, files, recovery, LocalAccess(location), LocalScratch(location))


class _Url(BackendKind):
    def reading(self, is_expected: Callable[[str], bool]) -> Reading:
        log = UrlLog(self.location)
        return self._reading_with(log, LogChecks(), UrlReader(log))

    def writing(self, reading: Reading, hook: Hook) -> Writing:
        location, log = self.location, reading.log
        commits, settings, writer, compactor = self._spark_writers(reading, hook)
        files, recovery = UrlFiles(log, reading.reader, writer, compactor), UrlRecovery(location, log, writer)
        return Writing(commits, settings, writer, compactor, files, recovery, Access(location), UrlScratch(location))


class _Schema(BackendKind):
    def reading(self, is_expected: Callable[[str], bool]) -> Reading:
        return self._reading_with(SparkLog(self.location), LogChecks(), DriverReader())

    def writing(self, reading: Reading, hook: Hook) -> Writing:
        location = self.location
        files, recovery = SchemaFiles(location, reading.log), SchemaRecovery(location, reading.log)
        return Writing(*self._spark_writers(reading, hook), files, recovery, SchemaAccess(location), TableScratch(location))


def choose(spark: Session, where: str | os.PathLike[str]) -> BackendKind:
    """Resolve a location. A function that starts the session is called unless `where` can only be a local directory."""
    sessions, text = SessionProvider(spark), os.fspath(where)
    directory = locations.unambiguous_local_folder(text) if callable(spark) else None
    if directory and delta_rs.can_access(directory):
        return _Directory(DirectoryLocation(sessions, directory))
    directory, schema = locations.resolve(text, lambda: sessions.spark)
    if directory:
        return _Directory(DirectoryLocation(sessions, directory))
    path = locations.normalize_path(text)
    return _Schema(SchemaLocation(sessions, path, schema)) if schema else _Url(Location(sessions, path))
