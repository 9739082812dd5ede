"""List the versions of a table's rows that have lost a conflict, and their winners. This reads the batches, so it needs no pass.

If two sites edit a row concurrently, one version wins everywhere. The other stays in the batches of the table's folder, or
leaves a stub there if it is superseded before it is settled.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from pyspark.errors import AnalysisException
from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructField, StructType

from pfspark import cnset
from pfspark.errors import UsageError
from pfspark.query.lookup import Lookup
from pfspark.query.sql import as_typed
from pfspark.rules import row_conflicts, row_versions
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import short_cause
from pfspark.sync.table.change_sets import stubs
from pfspark.sync.table.change_sets.batches import BatchReader, open_batches, versions_of_same_keys
from pfspark.sync.table.change_sets.listing import Listing, Position, list_change_sets, open_folder
from pfspark.sync.table.comparing.values import change_sets_with, composed_rows
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.rows.sizing import for_join, is_bulk, lazy

ADDED_COLUMNS = ("_store", "_at", "_deleted")
WINNER_COLUMNS = ("_winner", "_differs")
STUB_COLUMNS = ("_superseded_key", "_table_version")
HAS_VALUES = "_superseded_key IS NULL"
"""The condition for the losers that are not superseded."""
_SELECTED = "_selected"


class Selection(NamedTuple):
    """The `row_conflicts.SELECTED` losers that still have their values, and those that have only `stubs`, materialized."""

    losers: Relation
    stubs: Relation


@dataclass(frozen=True)
class Conflicts:
    """The conflicts of a folder.

    Attributes:
        schema: The portable schema of its rows.
        reader: Reads at least the change sets that have the losers and their winners. It is empty if there are no conflicts.
        versions: All versions of at least the keys that have a loser, without values.
        losers: The `row_versions.IDENTITY` of each losing version, materialized.
        stubs: The `row_stubs.STUBS` of the superseded losers, materialized.
    """

    listing: Listing
    schema: StructType
    reader: BatchReader
    versions: Relation
    losers: Relation
    stubs: Relation

    @property
    def identity(self) -> RowIdentity:
        """The expressions for the key and the hash of a row in `schema`."""
        return RowIdentity(self.schema, self.listing.key or ())

    @cached_property
    def contested(self) -> Relation:
        """The `row_versions.CONTESTED` keys that have a loser, materialized."""
        return self.listing.lookup.evaluator.run(row_versions.heads_of(self.versions.node, keys=self.losers.node))

    def rows_of(self, keys: Relation) -> DataFrame:
        """Return the values of the winning version of each of some `CONTESTED` keys. `is_deleted` marks a winning deletion."""
        evaluator, versions, names = self.listing.lookup.evaluator, self.reader.with_values(), columns.value_names(self.schema)
        live = composed_rows(
            evaluator.spark, evaluator.run(row_versions.live_heads(keys.node, with_losers=True)), versions, self.schema
        )
        deletions = for_join(evaluator.spark, keys).where("winner.hash is null").select("key", "winner.origin", "winner.cn")
        deleted = versions.join(deletions, [*row_versions.IDENTITY], "left_semi")
        return live.select("key", *names, F.lit(False).alias("is_deleted")).union(deleted.select("key", *names, F.lit(True)))

    def listed(self, *, with_winners: bool) -> DataFrame:
        """Return the losing versions in the columns of `Lake.table_conflicts`, optionally each with its winner."""
        evaluator, described = self.listing.lookup.evaluator, self._described(with_winners=with_winners).drop(_SELECTED)
        if self.stubs.is_empty:
            described = described.drop(*STUB_COLUMNS)
            if self.losers.is_empty:
                return described
        # Compute the result in the session that suits its size, and return it in the user's session.
        plan = Relation(lambda _spark: described, schema=described.schema, estimated_rows=self._rows_read)
        return evaluator.user_dataframe(evaluator.move_to_executors(Relation.lazy(evaluator.sized_dataframe(plan))))

    def selected(self, condition: str | None) -> Selection:
        """Return the identity and hash of each loser whose `listed` row meets an SQL condition, or raise UsageError."""

        def materialized(described: DataFrame) -> Relation:
            rows = (described if condition is None else described.where(as_typed(condition))).select(f"{_SELECTED}.*")
            return self.listing.lookup.evaluator.run(lazy(rows, row_conflicts.SELECTED, self._rows_read).node)

        try:
            with suppress_error_logs():
                described = self._described(with_winners=condition is not None)
                if self.stubs.is_empty:
                    return Selection(materialized(described), Relation.empty(struct(row_conflicts.SELECTED)))
                return Selection(materialized(described.where(HAS_VALUES)), materialized(described.where(f"NOT {HAS_VALUES}")))
        except AnalysisException as error:
            raise UsageError(f"Invalid condition {condition!r}: {short_cause(error)}. Nothing was changed.") from error

    @property
    def _rows_read(self) -> int:
        return self.reader.count + self.stubs.estimated_rows

    def _described(self, *, with_winners: bool) -> DataFrame:
        """Return all losers under the column names that users see, with the `STUB_COLUMNS` and optionally the `WINNER_COLUMNS`.

        The extra column `_SELECTED` is a struct of each loser's identity and hash, which `selected` returns and `listed` drops.
        """
        losers = self._described_versions(with_winners=with_winners)
        return losers if self.stubs.is_empty else losers.union(self._described_stubs(with_winners=with_winners))

    def _described_stubs(self, *, with_winners: bool) -> DataFrame:
        """Return the part of `_described` for the superseded losers. They have no values beside their key, and no winner."""
        stored = self.stubs.frame(self.listing.lookup.evaluator.spark)
        values = {each.name: F.lit(None).cast(each.dataType) for each in self.schema}
        for (key_columns,) in stored.select("key_columns").distinct().collect():
            for name, value in _key_values(columns.parsed(json.loads(key_columns)), self.schema).items():
                values[name] = F.when(F.col("key_columns") == key_columns, value).otherwise(values[name])
        selected = F.struct(*row_versions.IDENTITY, F.lit(None).cast("bigint").alias("hash"))
        added = cnset.store_of("origin"), "made_at", "is_deletion", "name", "table_version", selected
        return stored.select(*values.values(), *added, *((F.lit(None), F.lit(None)) if with_winners else ()))

    def _described_versions(self, *, with_winners: bool) -> DataFrame:
        """Return the part of `_described` for the losers that still have their values."""
        spark, values = self.listing.lookup.evaluator.spark, columns.value_names(self.schema)
        losers = self.reader.with_values().join(for_join(spark, self.losers), [*row_versions.IDENTITY], "left_semi")
        selected = F.struct(*row_versions.IDENTITY, "hash").alias(_SELECTED)
        of_stubs = (F.lit(None).cast(kind).alias(name) for name, kind in zip(STUB_COLUMNS, ("string", "bigint"), strict=True))
        described = [*self._named(values, cnset.store_of("origin"), F.col("made_at"), F.isnull("hash")), *of_stubs, selected]
        if not with_winners:
            return losers.select(*described)
        winners = self.rows_of(self.contested).toDF("key", *(f"winning_{each}" for each in values), "is_winner_deleted")
        heads = for_join(spark, self.contested).selectExpr("key", "winner.origin AS winning_origin", "winner.made_at AS won_at")
        winning = [f"winning_{each}" for each in values]
        winner = self._named(winning, cnset.store_of("winning_origin"), F.col("won_at"), F.col("is_winner_deleted"))
        differs = F.when(F.isnull("hash") | F.col("is_winner_deleted"), F.array()).otherwise(self._differing(values, winning))
        added = (each.alias(name) for each, name in zip((F.struct(*winner), differs), WINNER_COLUMNS, strict=True))
        return losers.join(winners.hint("merge"), "key").join(heads, "key").select(*described, *added)

    def _named(self, values: list[str], *added: Column) -> list[Column]:
        """Return the values of a version under the names of the table's columns, followed by the `ADDED_COLUMNS`."""
        names = (*(_unreserved(name, self.schema.names) for name in self.schema.names), *ADDED_COLUMNS)
        return [value.alias(name) for value, name in zip((*map(F.col, values), *added), names, strict=True)]

    def _differing(self, first: list[str], second: list[str]) -> Column:
        """Return the names of the columns in which two rows differ. Their hashes decide, because not all types have equality."""

        def hash_of(field: StructField, value: str) -> Column:
            return F.expr(RowIdentity(StructType([field]), (), [value]).hash)

        pairs = zip(self.schema, first, second, strict=True)
        names = (F.when(hash_of(field, one) != hash_of(field, other), field.name) for field, one, other in pairs)
        return F.array_compact(F.array(*names))


def read_conflicts(lookup: Lookup, org: str, store: str, folder: str, path: str) -> Conflicts:
    """Find the conflicts of a folder, given its ID and, for messages, its `path`. Raise UsageError if it has no table."""
    listing, evaluator = list_change_sets(lookup, Position(open_folder(lookup, org, store, folder, path))), lookup.evaluator
    if not listing.sets:
        raise UsageError(f"Folder {path} has no table at {store}. Synchronize one with it, or run rounds until its rows arrive.")
    schema = listing.schema(each.manifest for each in listing.sets)
    versions = _versions_of_shared_keys(listing, schema)
    losers = evaluator.run(row_versions.conflicts(versions.node))
    manifests = [] if losers.is_empty else listing.complete
    if is_bulk(sum(each.versions for each in manifests)):  # the first copy has most values, but seldom a winner or a loser
        manifests = change_sets_with(evaluator, manifests, evaluator.run(row_versions.undominated(versions.node)))
    return Conflicts(listing, schema, open_batches(listing, manifests, schema), versions, losers, stubs.read(listing))


def _key_values(key_schema: StructType, schema: StructType) -> dict[str, Column]:
    """Return the value that the `key` of a stub has for each column of `schema`. A reseed may have dropped or retyped some."""
    values = {}
    for index, decoded in RowIdentity(key_schema, key_schema.names).decoded_key().items():
        if field := columns.field_named(schema, key_schema[index].name):
            with suppress(columns.IncompatibleError):
                if columns.combined(StructType([field]), StructType([key_schema[index]]))[0].dataType == field.dataType:
                    values[field.name] = F.expr(decoded).cast(field.dataType)
    return values


def _versions_of_shared_keys(listing: Listing, schema: StructType) -> Relation:
    """Return all versions of at least the keys that have several writers. The versions of one writer supersede each other."""
    manifests, counts = [each for each in listing.complete if each.versions], Counter[str]()
    for each in manifests:
        counts[each.writer] += each.versions
    if len(counts) < 2:
        return Relation.empty(struct(row_versions.VERSIONS))
    [(main_writer, _)] = counts.most_common(1)
    others = open_batches(listing, [each for each in manifests if each.writer != main_writer], schema)
    large = open_batches(listing, [each for each in manifests if each.writer == main_writer], schema)
    return versions_of_same_keys(others, large)


def _unreserved(name: str, names: Collection[str]) -> str:
    """Return the name under which a table's column is listed: with underscores appended if an added column has that name."""
    taken = {*ADDED_COLUMNS, *WINNER_COLUMNS, *STUB_COLUMNS, _SELECTED, *(each.lower() for each in names if each != name)}
    while name.lower() in taken:
        name += "_"
    return name
