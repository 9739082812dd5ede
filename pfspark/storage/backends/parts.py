"""Choose and connect the parts of a backend. This is the only module that tells the kinds of storage apart."""

from __future__ import annotations

import os
from collections.abc import Callable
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
from pfspark.storage.backends.spark.files import Files, SchemaFiles, UrlFiles
from pfspark.storage.backends.spark.location import Location, SchemaLocation
from pfspark.storage.backends.spark.log import LogChecks, SparkLog
from pfspark.storage.backends.spark.reader import DriverReader, SparkReader
from pfspark.storage.backends.spark.recovery import Recovery, SchemaRecovery, UrlRecovery
from pfspark.storage.backends.spark.scratch import ScratchStore, TableScratch, UrlScratch
from pfspark.storage.backends.spark.settings import TableSettings
from pfspark.storage.backends.spark.sidecars import Sidecars
from pfspark.storage.backends.spark.writer import SparkWriter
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


def locate(spark: Session, where: str | os.PathLike[str]) -> Location:
    """Resolve a location. A function that starts the session is called unless `where` can only be a local directory."""
    sessions, text = SessionProvider(spark), os.fspath(where)
    directory = locations.unambiguous_local_folder(text) if callable(spark) else None
    if directory and delta_rs.can_access(directory):
        return DirectoryLocation(sessions, directory)
    directory, schema = locations.resolve(text, lambda: sessions.spark)
    if directory:
        return DirectoryLocation(sessions, directory)
    path = locations.normalize_path(text)
    return SchemaLocation(sessions, path, schema) if schema else Location(sessions, path)


def for_reading(location: Location, is_expected: Callable[[str], bool]) -> Reading:
    """Return the parts that read a location. `is_expected` returns whether the absence of a table is damage."""
    if isinstance(location, DirectoryLocation):
        log, driver = LocalLog(location), DeltaRsReader(location)
        checks = LocalLogChecks(location, log, is_expected)
        return Reading(log, checks, driver, LocalReader(location, log, checks, driver), LocalSidecars(location.path))
    if isinstance(location, SchemaLocation):
        return _with_spark(location, SparkLog(location), LogChecks(), DriverReader())
    url_log = UrlLog(location)
    return _with_spark(location, url_log, LogChecks(), UrlReader(url_log))


def _with_spark(location: Location, log: SparkLog, checks: LogChecks, driver: DriverReader) -> Reading:
    return Reading(log, checks, driver, SparkReader(location, log, checks, driver), Sidecars())


def for_following(location: Location, is_expected: Callable[[str], bool], followed: FollowedLake) -> Reading:
    """Return the parts that read a peer whose files the driver can open."""
    if not isinstance(location, DirectoryLocation):
        return _with_spark(location, PeerLog(location, followed), PeerLogChecks(followed), PeerFileReader(followed))
    log, driver = MountedLog(location, followed), MountedFileReader(location, followed)
    checks = MountedLogChecks(location, log, is_expected, followed)
    return Reading(log, checks, driver, MountedReader(location, log, checks, driver, followed), LocalSidecars(location.path))


def for_writing(location: Location, reading: Reading, hook: Hook) -> Writing:
    """Return the parts that write to a location. `hook` is called before and after each commit."""
    if isinstance(location, DirectoryLocation):
        return _for_directory(location, reading, hook)
    log, reader = reading.log, reading.reader
    commits = Commits(location.where, log.memory, hook)
    settings = TableSettings(location, log, commits)
    writer = SparkWriter(location, log.memory, reader, commits, settings)
    compactor = SparkCompactor(location, commits, settings, writer)
    shared = commits, settings, writer, compactor
    if isinstance(location, SchemaLocation):
        files = SchemaFiles(location, log)
        return Writing(*shared, files, SchemaRecovery(location, log), SchemaAccess(location), TableScratch(location))
    url_files = UrlFiles(log, reader, writer, compactor)
    return Writing(*shared, url_files, UrlRecovery(location, log, writer), Access(location), UrlScratch(location))


def _for_directory(location: DirectoryLocation, reading: Reading, hook: Hook) -> Writing:
    log, checks, driver, reader, _ = reading
    commits = LocalCommits(location, log, checks, hook)
    settings = LocalSettings(location, log, commits)
    writer = LocalWriter(location, log.memory, reader, commits, settings)
    return Writing(
        commits,
        settings,
        writer,
        LocalCompactor(location, commits, settings, writer, driver),
        LocalFiles(location.path, log),
        LocalRecovery(location, log, checks, reader),
        LocalAccess(location),
        LocalScratch(location),
    )
