"""Back up a running lake: choose one round, copy what the target lacks, and verify the copy."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from pfspark.errors import LakeError, NoLakeError, RefusedError, UsageError, ViolationError
from pfspark.maintenance.audit import content_violations
from pfspark.model.command_lines import run
from pfspark.model.constants import RoundKind
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.schemas import OPTIONAL_TABLES
from pfspark.replication.directory import DIRECTORY
from pfspark.replication.hosts.polling import ledger_digests
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.backup import backup_rows, copy_access
from pfspark.storage.backup.backup_files import FileCopy, Manifest
from pfspark.storage.delta import table_creation
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, damage_error, short_cause
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.rounds.round_commit import LedgerWriter
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables


class _Copy(NamedTuple):
    """A committed copy: its round, the sizes of its new files if known, and a function that deletes its obsolete data."""

    round: int
    sizes: list[int] | None
    prune: Callable[[], None]


def back_up(source: Tables, target: Tables, materializer: Materializer, *, verify: bool) -> JsonRecord:
    """Create or update a backup, and return its `backup` record. See `Lake.backup`."""
    if source.location.contains(target.location):
        raise UsageError(f"The backup location {target.where} is the lake or lies inside it. Choose another location.")
    for table, file in source.damaged_files():
        raise damage_error(table, source.where, file)
    had_backup = False
    try:
        if file_copy := source.files.copy_into(target.files):
            if not file_copy.prepare():
                raise _occupied(target)
            had_backup = file_copy.previous() is not None
            copy: Callable[[LedgerWriter], _Copy] = partial(_copy_files, source, target, file_copy)
        else:
            target.recover()
            if not backup_rows.prepare(source, target, ledger_digests(source.snapshot(), [1])[1]):
                raise _occupied(target)
            copy = partial(_copy_rows, source, target)
        with target.writing() as writer:
            copied = copy(writer)
            if verify:
                _verify(source, target, materializer)
            copied.prune()
    except (OSError, *SPARK_ERRORS) as error:
        earlier = "An earlier backup there is still usable. " if had_backup else ""
        raise as_damage_error(error) or LakeError(
            f"The backup to {target.where} failed: {short_cause(error)}. {earlier}Fix the cause and try again."
        ) from error
    files, size = (None, None) if copied.sizes is None else (len(copied.sizes), sum(copied.sizes))
    return {"kind": "backup", "target": target.where, "round": copied.round, "files": files, "bytes": size, "verified": verify}


def _consistent_snapshot(source: Tables) -> Snapshot:
    """Return the last round with the pending edits, and with the stores and bodies to which they refer."""
    optional = source.log.versions(table_creation.optional_tables(source))  # first, because their rows refer to edits
    versions = {"edits": source.log.version("edits")} | source.log.versions((*DIRECTORY, "content"))
    snapshot = source.snapshot()  # read last, because `content` may have lost the bodies that only earlier rounds need
    user_versions = {name: max(each, snapshot.row.versions[name]) for name, each in versions.items()}
    return replace(snapshot, user_table_versions=user_versions | optional)


def _copy_files(source: Tables, target: Tables, files: FileCopy, _writer: LedgerWriter) -> _Copy:
    target.recover()
    previous = files.previous()
    if files.was_written_to(previous):
        raise _in_use(target)
    ledger_version, snapshot = source.log.version(LEDGER), _consistent_snapshot(source)
    while ledger_version != (ledger_version := source.log.version(LEDGER)):
        snapshot = _consistent_snapshot(source)
    names = {**snapshot.row.versions, **snapshot.user_table_versions}
    versions = {name: snapshot.version(name) or 0 for name in names} | {LEDGER: ledger_version}
    files.sync_source(versions)
    if previous:
        diverged = {*files.diverged(versions, previous)}
        if diverged - OPTIONAL_TABLES.keys() or not _has_round(snapshot, previous.round, previous.digest):
            raise _diverged(source, target)
        for name in diverged:  # a repair has discarded its commits, which hold nothing that cannot be rebuilt
            files.remove_table(name)
    manifest = Manifest(snapshot.row.round, snapshot.row.digest, versions)
    copy_access.restrict_backup(source, target)
    if (sizes := files.write(manifest, previous)) is None:
        raise _in_use(target)
    copy_access.restrict_backup(source, target)  # for the tables that are new
    return _Copy(manifest.round, sizes, partial(files.prune, manifest))


def _copy_rows(source: Tables, target: Tables, writer: LedgerWriter) -> _Copy:
    snapshot = _consistent_snapshot(source)
    try:
        previous = target.snapshot()
    except NoLakeError:  # the ledger is still empty
        previous = None
    if previous is not None:
        if previous.row.kind != RoundKind.COPIED:
            raise _in_use(target)
        [(number, digest)] = ledger_digests(previous, [previous.row.round - 1]).items()
        if not _has_round(snapshot, number, digest) or backup_rows.has_other_edits(snapshot, target):
            raise _diverged(source, target)
    replaced = backup_rows.copy(snapshot, target, writer, previous.row if previous else None)
    return _Copy(snapshot.row.round, None, partial(backup_rows.prune, snapshot, target, replaced))


def _has_round(snapshot: Snapshot, number: int, digest: str) -> bool:
    return ledger_digests(snapshot, [number]).get(number) == digest


def _verify(source: Tables, target: Tables, materializer: Materializer) -> None:
    if failed := content_violations(target, materializer):
        found = "; ".join(f"{each['id']}{' in ' + each['sample'] if each['sample'] else ''}" for each in failed)
        audit = run("audit", "--lake", source.where)
        raise ViolationError(
            f"The backup at {target.where} was written, but fails these checks: {found}. To check the original, {audit}. "
            "If that finds nothing, the copy is damaged: back up into a new location."
        )


def _occupied(target: Tables) -> RefusedError:
    return RefusedError(
        f"{target.where} is neither empty nor a backup of this lake. Nothing was changed. Choose another location."
    )


def _in_use(target: Tables) -> RefusedError:
    return RefusedError(
        f"The backup at {target.where} has been used as a lake, and may hold the only copy of some changes. Nothing was changed. "
        "Choose another location."
    )


def _diverged(source: Tables, target: Tables) -> RefusedError:
    return RefusedError(
        f"The backup at {target.where} has rounds or edits that {source.where} lacks: it is a backup of another lake, or this "
        "one was rolled back. Nothing was changed. Keep that backup, and choose another location."
    )
