"""Prove that a table has the replicated rows, by comparing its values with those of the folder's batches.

The comparison uses no record, no change feed and no stored hash. It first compares sums of digests for each *bucket* of rows, and
then the single rows of the buckets that differ. Only if it finds differences does it ask what the next pass would send or write,
because such a pending change is the one excuse for a difference.

A *digest* is a 128-bit hash of a row's values, computed only here.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.units import counted
from pfspark.rules import row_checks
from pfspark.rules.row_checks import DIFFERENCES, DIGESTS
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.scratch.scopes import scoped
from pfspark.sync.table.checks.next_pass import NotVerifiableError, next_pass, pending_changes
from pfspark.sync.table.checks.replicated_rows import replicated_rows
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.delta.write_errors import TableChangedError, restarting_if_outdated
from pfspark.sync.table.life.observation import Observation, observe
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.remedies import Commands
from pfspark.sync.table.rows.checksums import Checksum
from pfspark.sync.table.rows.row_digests import row_digest
from pfspark.sync.table.rows.sizing import lazy

MAX_LISTED = 100
MAX_LISTED_ROWS = 10
"""The limit for a table without a key, whose rows are listed with their values."""
ATTEMPTS = 3
"""The most attempts at a verification. A concurrent pass can make it report differences that are only pending changes."""


@dataclass(frozen=True)
class Verification:
    """The `checksum` of a table's rows, the number of keys that are `differing`, and the `names` of the first of these.

    If the table has no key, its rows are counted and named instead.
    """

    checksum: Checksum
    differing: int
    names: list[str]
    commands: Commands
    has_key: bool = True

    @property
    def problem(self) -> str | None:
        """A notice that lists the differences, if there are any."""
        return self._notice(self.names)

    @property
    def storable_problem(self) -> str | None:
        """The `problem` as the lake may store it. Rows without a key are not listed, as nothing would erase their values."""
        return self._notice(self.names if self.has_key else [])

    def _notice(self, names: list[str]) -> str | None:
        """Return the notice about the differences, with these `names` as examples, or None if nothing differs."""
        if not self.differing:
            return None
        more = " and others" if self.differing > len(names) >= (MAX_LISTED if self.has_key else MAX_LISTED_ROWS) else ""
        subject = f"for {counted(self.differing, 'key')}" if self.has_key else f"in {counted(self.differing, 'row')}"
        invalid_keys = "Correct each of these keys that is null or not unique. " if self.has_key else ""
        return (
            f"it differs from the replicated rows {subject}, although no change of them is pending"
            f"{': ' if names else ''}{'; '.join(names)}{more}. Nothing was changed. {invalid_keys}"
            f"To discard this table's rows, and take the replicated ones, {self.commands.repeat('--refill')}. To give them to "
            f"all sites instead, {self.commands.reseed()}. Afterwards, {self.commands.repeat('--verify')}"
        )


def verify(observed: Observation) -> Verification:
    """Compare a table with the replicated rows, and return the differences that no pending edit or arrival explains.

    Nothing is changed, and no lock is needed. If a concurrent pass may have disturbed the comparison, it starts again. The
    table's folder must have been listed with `Request.is_full`.

    Raises:
        NotVerifiableError: If the records do not describe the table.
    """
    request = observed.request
    for _ in range(ATTEMPTS - 1):
        try:
            with restarting_if_outdated():
                verification = _verify_once(observed)
            if not (verification.differing and observed.records.is_outdated()):
                return verification
        except (NotVerifiableError, TableChangedError) as error:
            if isinstance(error, NotVerifiableError) and not observed.records.is_outdated():
                raise
        with request.store.new_pass():
            observed = observe(observed.attempt, request.store.current())
    return _verify_once(observed)


@scoped
def _verify_once(observed: Observation) -> Verification:
    """Compare the digests of the table's rows with those of the replicated rows, without retrying.

    If some differ, compute what the next pass would send or write, and report only the keys that this does not explain.
    """
    plan, table, evaluator = next_pass(observed), observed.table, observed.lookup.evaluator
    assert table is not None
    replicated, has_key = replicated_rows(plan), bool(plan.columns.key)
    # The size of the table's files says little about the number of its rows if they compress well.
    size = max(table.estimated_rows, observed.tally.rows, replicated.estimated_rows)
    comparison = _Comparison(plan, table.rows_as(plan.columns.schema), replicated.frame(evaluator.spark), size)
    checksum, buckets = comparison.differing_buckets()
    if buckets.is_empty:
        return Verification(checksum, 0, [], observed.request.commands, has_key)
    unexplained = evaluator.run(
        row_checks.unexplained_differences(
            comparison.differing_rows(buckets).node,
            pending=pending_changes(plan, observed.options),
            edited=None if (edited := _edited_rows(table, comparison, buckets)) is None else edited.node,
            has_key=has_key,
        )
    )
    if unexplained.is_empty:
        return Verification(checksum, 0, [], observed.request.commands, has_key)
    found = evaluator.sized_dataframe(unexplained)
    [(differing,)] = found.agg(F.sum("rows")).collect()
    names = comparison.names_of_keys(found) if has_key else comparison.names_of_rows(found)
    return Verification(checksum, differing, names, observed.request.commands, has_key)


@dataclass(frozen=True)
class _Comparison:
    """The table's `rows`, and the `other` ones to compare them with: the replicated rows, or an earlier version of the table.

    Both are unread, and have the columns `c0`, `c1`, ... `size` estimates how many rows the larger side reads.
    """

    plan: Plan
    rows: DataFrame
    other: DataFrame
    size: int

    def differing_buckets(self) -> tuple[Checksum, Relation]:
        """Read both sides once, and return the checksum of the table and each `bucket` that differs."""
        evaluator, has_key = self.plan.observed.lookup.evaluator, bool(self.plan.columns.key)
        summary = row_checks.compare_buckets(self._digests(self.rows), other=self._digests(self.other), has_key=has_key)
        [found] = evaluator.collect(summary).to_pylist()
        buckets = Relation.of(({"bucket": each} for each in found["buckets"]), "bucket int")
        return Checksum(rows=found["rows"], hashes=found["hashes"]), buckets

    def differing_rows(self, buckets: Relation) -> Relation:
        """Read both sides, and return the rows of some `buckets` that one has more often than the other, as `DIFFERENCES`."""
        rows, other = (
            row_checks.in_buckets(self._digests(each), buckets=buckets.node, has_key=bool(self.plan.columns.key))
            for each in (self.rows, self.other)
        )
        return self.plan.observed.lookup.evaluator.run(row_checks.differing_rows(rows, other=other))

    def names_of_keys(self, unexplained: DataFrame) -> list[str]:
        """Return the first of some differing keys as text for people."""
        names = unexplained.orderBy("key").limit(MAX_LISTED).selectExpr(self.plan.columns.identity.name).collect()
        return [name or "a null key" for (name,) in names]

    def names_of_rows(self, unexplained: DataFrame) -> list[str]:
        """Return the values of some differing rows of a table without a key. This reads each side that has one of them."""
        listed, names = unexplained.orderBy("hash").limit(MAX_LISTED_ROWS).collect(), list[str]()
        identity = self.plan.columns.identity
        for side, is_extra, label in (self.rows, True, "extra"), (self.other, False, "missing"):
            if counts := {each["hash"]: each["rows"] for each in listed if each["is_extra"] == is_extra}:
                named = side.selectExpr(f"{identity.hash} AS hash", f"{identity.shortened_values} AS name")
                wanted = lazy(named.where(F.col("hash").isin(*counts)), "hash bigint, name string", self.size)
                found = self.plan.observed.lookup.evaluator.sized_dataframe(wanted).groupBy("hash").agg(F.min("name")).collect()
                names += sorted(f"{counted(counts[row_hash], f'{label} row')} ({name})" for row_hash, name in found)
        return names

    def _digests(self, values: DataFrame) -> DataFrame:
        """Return a graph node with the key, the hash and the digest of each row of one side. `key` is empty if there is none."""
        identity = self.plan.columns.identity
        key, digest = identity.key if self.plan.columns.key else "''", row_digest(identity.schema)
        digests = values.selectExpr(f"{key} AS key", f"{identity.hash} AS hash", f"{digest} AS digest")
        return lazy(digests, DIGESTS, self.size).node


def _edited_rows(table: TableView, comparison: _Comparison, buckets: Relation) -> Relation | None:
    """Return the rows in some buckets that users have changed since the last pass, or None if that cannot be determined.

    The table is compared with its version before the users' first new commit. That fails if the history does not show all
    edits, or if that version cannot be read.
    """
    observed, schema = comparison.plan.observed, comparison.plan.columns.schema
    if not observed.shows_all_edits:
        return None
    if not observed.user_commits:
        return Relation.empty(struct(DIFFERENCES))
    version = observed.user_commits[-1].commit.version - 1
    return try_read(
        lambda: replace(comparison, other=table.rows_as(schema, version)).differing_rows(buckets),
        f"Taking every change that a pass would send for an edit, because version {version} of {table.name.shown} cannot be read",
    )
