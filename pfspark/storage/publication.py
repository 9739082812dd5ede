"""Keep the Delta tables of a publication target equal to given rows, by writing only the rows that differ."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any
from uuid import uuid4

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.errors import DamageError, LakeError, RefusedError, UsageError
from pfspark.model.published_schemas import PUBLICATIONS, PUBLISHED_TABLES
from pfspark.model.table import EXACT_JSON, Table
from pfspark.spark.data.conversion import to_arrow, to_arrow_together
from pfspark.spark.data.relation import Relation
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.scratch.checkpoint import rebound
from pfspark.storage.backends.backend import Backend
from pfspark.storage.backends.spark.files import Occupancy
from pfspark.storage.backends.spark.location import THREADS
from pfspark.storage.delta import quoting, table_creation
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, is_missing, read_cause
from pfspark.storage.tables import Tables

logger = logging.getLogger(__name__)

ALL_TABLES = {**PUBLISHED_TABLES, PUBLICATIONS.name: PUBLICATIONS}
LAKE_PROPERTY = "pfspark.publishedLake"
"""The table property that identifies the lake which publishes to a table."""
COMPACTION_INTERVAL = 100
"""The publications between two compactions. `maintain` does not know a lake's targets."""


class PublicationTarget(Backend):
    """A schema or a directory outside a lake, with the tables of `published_schemas`."""

    def __init__(self, lake: Tables, where: str | os.PathLike[str]) -> None:
        """Resolve the location. Nothing is written.

        Raises:
            UsageError: If the location is empty.
            RefusedError: If it is the lake, or inside it.
        """
        if not os.fspath(where).strip():
            raise UsageError("The publication target is empty. Specify a directory, a URL or CATALOG.SCHEMA.")
        super().__init__(lake.spark, where, lambda point: lake.hook(f"{point} of a publication"))
        if lake.location.contains(self.location):
            raise RefusedError(f"Cannot publish to {self.where}, which is part of the lake. Choose a location outside it.")
        self._lake = lake

    @contextmanager
    def opened(self, lake_id: str) -> Iterator[dict[str, int]]:
        """Create the tables that are missing, and yield the version of each published table.

        In a local directory, Delta can lose one of two concurrent commits, so a second publisher waits for the end of the block.

        Raises:
            RefusedError: If a name is used by other data or by another lake. Nothing is written.
            LakeError: If a table cannot be read or written.
        """
        try:
            self.recovery.recover_synced_tables(ALL_TABLES)  # first, so that the tables' owner can be read
            if missing := self._missing_tables(lake_id):
                self.location.create()
            with self.sidecars.append_lock():
                if missing:  # another publisher may have held the lock
                    self._create_tables(self._missing_tables(lake_id) if self.sidecars.has_locks else missing, lake_id)
                yield self.log.versions(PUBLISHED_TABLES)
        except (*SPARK_ERRORS, OSError) as error:
            raise LakeError(f"Cannot publish to {self.where}: {read_cause(error)}. Fix the cause and publish again.") from error

    @contextmanager
    def _reporting_damage(self) -> Iterator[None]:
        """Report a damaged published table as a `LakeError` with its own remedy. `DamageError` gives the remedy for a lake."""
        try:
            yield
        except (DamageError, *SPARK_ERRORS) as error:
            if (damage := as_damage_error(error)) is None:
                raise
            raise LakeError(
                f"The published table `{damage.table}` in {self.where} has a missing or corrupt file, {damage.file}. Drop that "
                "table, or delete its directory. The next publication creates it again, without its history."
            ) from error

    def _missing_tables(self, lake_id: str) -> list[str]:
        """Return the tables to create. Raise `RefusedError` if unrelated data or another lake's publication has taken a name."""
        with self.location.threads() as threads:
            owners = dict(zip(ALL_TABLES, threads.map(self._owner, ALL_TABLES), strict=True))
        for name, owner in owners.items():
            if owner not in (None, lake_id):
                holder = "was published by another lake" if owner else "was not created by a publication"
                raise RefusedError(
                    f"Cannot publish to {self.where}: its table `{name}` {holder}. Choose another target, or remove that table."
                )
        return [name for name, owner in owners.items() if owner is None]

    def _owner(self, name: str) -> str | None:
        """Return the ID of a table's publishing lake, an empty string for unrelated data, or None if the name is free."""
        if (occupancy := self.files.occupancy(name)) is not Occupancy.UNKNOWN:
            return "" if occupancy is Occupancy.OTHER_DATA else None
        try:
            with suppress_error_logs():
                return self.log.properties(name).get(LAKE_PROPERTY, "")
        except LakeError as error:
            if error.__cause__ and is_missing(error.__cause__):
                return None
            raise

    def _create_tables(self, names: list[str], lake_id: str) -> None:
        """Create tables that are marked as this lake's. Remove the versions of their dropped predecessors from `publications`."""
        properties = {**table_creation.retention(self._lake), "delta.enableChangeDataFeed": "true", LAKE_PROPERTY: lake_id}

        def create(name: str) -> None:
            clauses = table_creation.definition(self, ALL_TABLES[name], properties)
            with self.commits.exclusive(name):
                self.spark.sql(f"CREATE TABLE {self.name(name)} {clauses}")
            self.commits.sync(name)

        if names and PUBLICATIONS.name not in names:  # a new table uses the versions of the dropped one again
            kept = f"map_filter(versions, (name, version) -> name NOT IN ({', '.join(map(quoting.literal, names))}))"
            self.writer.modify(PUBLICATIONS.name, self.spark, f"UPDATE {self.name(PUBLICATIONS.name)} SET versions = {kept}")
        with inheriting_thread_pool(self.spark, THREADS) as threads:
            list(threads.map(create, names))

    def last_publication(self) -> dict[str, Any] | None:
        """Return the last row of `publications`, or None if there is none."""
        with self._reporting_damage():
            rows = to_arrow(self.reader.read_raw(PUBLICATIONS.name).orderBy(F.desc("publication")).limit(1)).to_pylist()
        return next(({**row, "versions": dict(row["versions"])} for row in rows), None)

    def has_same_rows(self, earlier: Mapping[str, int], later: Mapping[str, int]) -> bool:
        """Return whether only maintenance has changed the tables between two sets of versions."""
        return later.keys() <= earlier.keys() and all(
            version == earlier[name] or earlier[name] < version <= self.log.last_equivalent_version(name, earlier[name])
            for name, version in later.items()
        )

    def has_rows(self, name: str, version: int, rows: Relation) -> bool:
        """Return whether a version of a table has exactly these rows."""
        with self._reporting_damage():
            new = rebound(rows.frame(self.spark), self.spark)
            return _differences(PUBLISHED_TABLES[name], self.reader.read_raw(name, version), new).isEmpty()

    def update(self, rows: Mapping[str, Relation], versions: Mapping[str, int]) -> tuple[dict[str, int], dict[str, int]]:
        """Make the tables equal to `rows`, starting from the given versions. A table that is already equal gets no commit.

        Returns:
            The version of each table, and the number of rows that were written to each.

        Raises:
            LakeError: If a table cannot be written, or another process has written it meanwhile.
        """
        new = {name: rebound(each.frame(self.spark), self.spark) for name, each in rows.items()}
        with self._reporting_damage(), inheriting_thread_pool(self.spark, THREADS) as threads:
            differences = {
                name: _differences(table, self.reader.read_raw(name, versions[name]), new[name])
                for name, table in PUBLISHED_TABLES.items()
            }
            totals = to_arrow_together([frame.agg(F.count("*").alias("rows")) for frame in differences.values()])
            counts = {name: total["rows"][0].as_py() for name, total in zip(differences, totals, strict=True)}
            changed = [name for name, count in counts.items() if count]
            committed = dict(zip(changed, threads.map(self._merge, changed, map(differences.__getitem__, changed)), strict=True))
        written = self.log.versions(changed)
        for name in changed:
            if not (committed[name] and self._has_one_write(name, versions[name], written[name])):
                raise LakeError(f"Another process has written table `{name}` in {self.where} meanwhile. Publish again.")
        return {**versions, **written}, counts

    def _has_one_write(self, name: str, before: int, after: int) -> bool:
        """Return whether at most one commit between two versions has changed rows. Delta may have compacted the table too."""
        return after == before + 1 or self.has_same_rows(
            {name: self.log.last_equivalent_version(name, before) + 1}, {name: after}
        )

    def _merge(self, name: str, differences: DataFrame) -> bool:
        """Merge the result of `_differences` into a published table, and return whether any row changed."""
        table, view = PUBLISHED_TABLES[name], f"pfspark_publication_{uuid4().hex}"
        same_key = " AND ".join(f"stored.`{column}` <=> new.`{column}`" for column in table.key)
        statement = (
            f"MERGE INTO {self.name(name)} AS stored USING {view} AS new ON {same_key} AND new._action <> 'insert' "
            "WHEN MATCHED AND new._action = 'delete' THEN DELETE "
            f"WHEN MATCHED THEN UPDATE SET {', '.join(f'`{column}` = new.`{column}`' for column in table.names)} "
            f"WHEN NOT MATCHED AND new._action = 'insert' THEN INSERT ({', '.join(map(quoting.identifier, table.names))}) "
            f"VALUES ({', '.join(map(partial(quoting.identifier, 'new'), table.names))})"
        )
        differences.createOrReplaceTempView(view)
        try:
            self.hook(f"before {name}")
            [result] = self.writer.modify(name, self.spark, statement).collect()
            self.hook(f"after {name}")
            return bool(result["num_affected_rows"])
        finally:
            self.spark.catalog.dropTempView(view)

    def record(self, publication: Mapping[str, Any]) -> None:
        """Append a row to `publications`, and compact the tables after every `COMPACTION_INTERVAL` publications."""
        self.writer.save(PUBLICATIONS.name, Relation.of([publication], PUBLICATIONS.ddl).frame(self.spark), "append", {})
        if publication["publication"] % COMPACTION_INTERVAL == 0:
            for name in ALL_TABLES:
                try:
                    for statement in ("OPTIMIZE", "VACUUM"):
                        self.writer.modify(name, self.spark, f"{statement} {self.name(name)}")
                except LakeError as error:  # such as a table that only its catalog may maintain
                    logger.warning("Cannot compact the published table `%s`: %s", name, error)


def _differences(table: Table, stored: DataFrame, new: DataFrame) -> DataFrame:
    """Return the rows to merge, with the `_action` to take: insert, update or delete.

    A key that has one row on each side is updated. Otherwise its stored rows are deleted, and its new ones inserted. A key can
    have several rows, because nothing constrains the stored rows, and a path identifies only a live folder.
    """
    sides = [rows.select(*table.names, F.lit(is_new).alias("is_new")) for rows, is_new in ((stored, False), (new, True))]
    row, is_new = F.struct(*table.names), F.col("is_new")

    def texts(side: Column) -> Column:  # Spark cannot compare maps
        return F.sort_array(F.collect_list(F.when(side, F.to_json(row, EXACT_JSON))))

    by_key = sides[0].unionByName(sides[1]).groupBy(*table.key)
    changed = by_key.agg(
        texts(~is_new).alias("before"),
        texts(is_new).alias("after"),
        F.slice(F.collect_list(F.when(~is_new, row)), 1, 1).alias("first_stored"),
        F.collect_list(F.when(is_new, row)).alias("new_rows"),
    ).where("before != after")

    def marked(rows: str, action: str) -> Column:
        return F.transform(rows, lambda each: each.withField("_action", F.lit(action)))

    replacement = F.concat(marked("first_stored", "delete"), marked("new_rows", "insert"))
    is_update = (F.size("before") == 1) & (F.size("after") == 1)
    return changed.select(F.inline(F.when(is_update, marked("new_rows", "update")).otherwise(replacement)))
