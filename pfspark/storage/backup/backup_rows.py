"""Copy the committed rows of a lake into a backup with Spark, for lakes whose files are out of reach, such as those in a catalog.

The copy has its own table versions, which a last ledger row of kind `copied` pins. Until that row is committed, the `USER_TABLES`
only gain rows and the other tables are read at their old versions, so an interruption leaves the previous backup usable.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import RoundKind
from pfspark.model.schemas import OPTIONAL_TABLES, TABLES
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.backup import copy_access
from pfspark.storage.delta import table_creation
from pfspark.storage.rounds.ledger import LEDGER, ROUND_TABLES, USER_TABLES, LedgerRow
from pfspark.storage.rounds.round_commit import LedgerWriter
from pfspark.storage.rounds.sha256_digests import absent_rows
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

logger = logging.getLogger(__name__)

SOURCE_PROPERTY = "pfspark.backupOf"
"""The property of a backup's ledger that has the digest of the source's first round."""
BODY_KEY = ["hash", "at"]


def prepare(source: Tables, target: Tables, identity: str) -> bool:
    """Create the tables of a backup, or complete them. Return False if the target has tables that are no backup of this lake."""
    if not target.log.exists(LEDGER):
        if any(target.log.exists(name) for name in TABLES):
            return False
        table_creation.prepare_location(target)
        table_creation.create_like(target, LEDGER, source, {SOURCE_PROPERTY: identity})
    if target.log.properties(LEDGER).get(SOURCE_PROPERTY) != identity:
        return False
    table_creation.add_tables(target, TABLES)
    return True


def has_other_edits(source: Snapshot, target: Tables) -> bool:
    """Return whether the target has an edit that the source lacks."""
    return _any(absent_rows("edits", target.reader.read_raw("edits"), source.read("edits")))


def copy(source: Snapshot, target: Tables, writer: LedgerWriter, previous: LedgerRow | None) -> list[str]:
    """Copy the rows that are newer than the `previous` backup, and commit them with a `copied` row.

    Returns:
        The tables in which rows of the previous backup were replaced.
    """
    copy_access.restrict_backup(source.tables, target, is_new=previous is None)
    began, row, after = datetime.now(UTC), source.row, previous.round - 1 if previous else 0
    if previous:
        writer.undo_interrupted_backup(previous)
    new_bodies = source.read("content").join(_bodies(target.reader.read_raw("content")), _same_body(), "left_anti")
    if _any(new_bodies):
        target.writer.append("content", new_bodies)
    # `edits` comes last, after the stores and the bodies to which it refers.
    names = sorted({*USER_TABLES} - {"content"}, key=lambda name: name == "edits")
    versions = {name: _copy_user_table(source, target, name, previous) for name in names}
    new_rounds = source.read(LEDGER).where(F.col("round") > after)
    written = _written_tables(source, new_rounds, is_first=previous is None)
    for name, is_rewritten in written.items():
        if is_rewritten:
            target.writer.save(name, source.read(name), "overwrite", {})
        else:
            target.writer.append(name, source.read(name).where(F.col("round") > after))
    copied = replace(
        row, round=row.round + 1, kind=RoundKind.COPIED, writer=writer.name, turns={}, began=began, ended=datetime.now(UTC),
        versions=target.log.versions(row.versions.keys() & {*ROUND_TABLES, "content"}) | versions,
        cursors={**row.cursors, "edits": versions["edits"]}, counts={}, restored=(), facts={},
    ).sealed(row.digest)  # fmt: skip
    rows = new_rounds.unionByName(target.writer.to_dataframe(LEDGER, rows_of(LEDGER, [copied.to_dict()]), None))
    target.writer.save(LEDGER, rows, "overwrite", {"replaceWhere": f"round > {after}"})
    # These come last, so that an interruption leaves no row that refers to an edit which the backup lacks.
    written |= {name: _copy_optional_table(source, target, name) for name in OPTIONAL_TABLES}
    return [name for name, is_rewritten in written.items() if is_rewritten and previous]


def prune(source: Snapshot, target: Tables, replaced: Sequence[str] = ()) -> None:
    """Delete the bodies that the source no longer has, and vacuum `content` and the `replaced` tables."""
    deleted = target.reader.read_raw("content").select(*BODY_KEY).join(_bodies(source.read("content")), _same_body(), "left_anti")
    if _any(deleted):
        target.writer.delete_matching("content", deleted.distinct(), "true")
    # Delta keeps the files of deleted and replaced rows until a VACUUM after their retention. A first write leaves none behind.
    for name in [*["content"] * (target.log.version("content") > 1), *replaced, *[LEDGER] * bool(replaced)]:
        if not target.compactor.optimize_and_vacuum(name, optimize=False):
            logger.info("Table %s of the backup keeps its unused files until its catalog vacuums it.", name)


def _copy_user_table(source: Snapshot, target: Tables, name: str, previous: LedgerRow | None) -> int:
    """Copy one of `USER_TABLES` in two steps: the rows that rounds have ingested, and then the pending rows.

    Return the target's version that has only the ingested rows. The backup's ledger records it, so that the pending rows are
    also pending in the backup.
    """
    source_pinned = source.row.cursors["edits"] if name == "edits" else source.row.versions[name]
    source_ingested = min(source.tables.log.last_equivalent_version(name, source_pinned), source.user_table_versions[name])
    ingested_rows = replace(source, user_table_versions={name: source_ingested}).read(name)
    if previous is None:
        target.writer.save(name, ingested_rows, "overwrite", {})
        target_latest = target_ingested = target.log.version(name)
    else:
        target_latest = target_ingested = target.log.version(name)
        # An earlier or interrupted backup may have copied rows that are still pending. The rows ingested by then precede them.
        while target_ingested > previous.versions[name] and _any(
            absent_rows(name, target.reader.read_raw(name, target_ingested), ingested_rows)
        ):
            target_ingested -= 1
        if target_ingested == target_latest:
            _append_absent(target, name, ingested_rows)
            target_latest = target_ingested = target.log.version(name)
    if target_ingested < target_latest or source_ingested < source.user_table_versions[name]:
        _append_absent(target, name, source.read(name))
        table_creation.retain_versions(target, name)
    return target_ingested


def _copy_optional_table(source: Snapshot, target: Tables, name: str) -> bool:
    """Make an optional table of the target equal to the source's, in one commit.

    Return True if the table was overwritten, which is necessary when the source has removed rows.
    """
    if name in source.user_table_versions:
        table_creation.add_tables(target, [name])
        copy_access.restrict_backup(source.tables, target)
    elif not table_creation.has_optional(target, name):
        return False
    rows = source.read(name)
    if is_replaced := _any(absent_rows(name, target.reader.read_raw(name), rows)):
        target.writer.save(name, rows, "overwrite", {})
    else:
        _append_absent(target, name, rows)
    return is_replaced


def _append_absent(target: Tables, name: str, rows: DataFrame) -> None:
    if _any(absent := absent_rows(name, rows, target.reader.read_raw(name))):
        target.writer.append(name, absent)


def _written_tables(source: Snapshot, rounds: DataFrame, *, is_first: bool) -> dict[str, bool]:
    """Return the tables that these rounds wrote, each with whether it must be replaced as a whole."""
    if is_first:
        return {name: True for name in ROUND_TABLES if not source.is_unwritten(name)}
    written = rounds.select("kind", "counts", F.explode(F.array_union(F.map_keys("facts"), F.map_keys("counts"))).alias("name"))
    is_rewrite = (F.col("kind") == RoundKind.MAINTAINED) | (F.coalesce(F.try_element_at("counts", "name"), F.lit(0)) < 0)
    rows = written.groupBy("name").agg(F.max(is_rewrite).alias("is_rewritten")).collect()
    return {row["name"]: row["is_rewritten"] for row in rows if row["name"] in ROUND_TABLES}


def _bodies(content: DataFrame) -> DataFrame:
    return content.select(*(F.col(name).alias(f"_{name}") for name in BODY_KEY))


def _same_body() -> Column:
    return F.expr(" and ".join(f"`{name}` <=> _{name}" for name in BODY_KEY))


def _any(rows: DataFrame) -> bool:
    return rows.limit(1).count() > 0
