"""Read and write the rows of `table_records` that belong to one table, store and folder.

A pass appends its records together with its state, in one commit. If it also writes the user's table, that state is only
intended. The commit in the user's table then decides whether the records count: it carries the state's `marker`.

The state is one JSON row. It is stored like the records, under the pair and the pass's step. A key's latest record is *current*,
and supersedes its others. That includes a record under the key's erased form.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.schemas import BASE_SUFFIX, TABLE_RECORDS
from pfspark.rules import erased_keys, row_decisions
from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.row_decisions import RECORD_COLUMNS
from pfspark.spark.data.conversion import schema_of, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import FEW_ROWS, Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.storage.delta import table_creation
from pfspark.storage.delta.quoting import in_list
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables
from pfspark.sync.table.change_sets.batches import Digest
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.delta.write_errors import TableChangedError
from pfspark.sync.table.rows.bounds import Bounds
from pfspark.sync.table.rows.key_filter import ALL_KEYS, KeyFilter
from pfspark.sync.table.rows.sizing import NO_KEYS, is_bulk, listed, materialized, named_keys, planned
from pfspark.sync.table.state import bases, stored_states
from pfspark.sync.table.state.pass_state import UNMERGED_RECORDS, State

MIN_SUPERSEDED = 1_000
"""All records are rewritten once most of them, and at least this many, are superseded."""
MAX_WRITES = 50
"""The number of passes after which their records are merged, because each has added files that every later pass must consider."""
STEPS_READ = 5
"""The number of steps whose states are read. That is enough for two that count, and for the steps that these confirm."""


@dataclass(frozen=True)
class Records:
    """The records of a pair as a pass has found them, with the methods that read and write them.

    Attributes:
        stored: All rows of the table, including superseded ones and those of other pairs. They are not read yet, unless they are
            few.
        states: The last two states, newest first.
        oldest_step: The step of the oldest stored state, if there is one.
        written_at: For each of the last steps, when its latest state was appended.
    """

    tables: Tables
    evaluator: Evaluator
    pair: str
    stored: Relation
    states: Sequence[State]
    oldest_step: int | None
    written_at: Mapping[int, datetime]

    @property
    def unsettled_states(self) -> Sequence[State]:
        """The states that may describe the table: the last one, and the one before it if the last is only intended.

        An intended state was stored before a write to the table, and only the table's history shows whether that write happened.
        """
        return self.states if self.states and self.states[0].is_intended else self.states[:1]

    def is_outdated(self) -> bool:
        """Return whether another process has since written a state, or removed the last one or the one that it confirms."""
        first = (self.states[0].confirms or self.states[0].step) if self.states else min(self.written_at, default=0)

        def query(snapshot: Snapshot) -> list[dict[str, Any]]:
            states = _state_rows(snapshot.relation(TABLE_RECORDS, cache=True), [self.pair])
            recent = states.where(lambda column: column("step") >= first).select(struct("step bigint, at timestamp"))
            return listed(self.evaluator, recent, "at")

        found = {row["step"]: row["at"] for row in self.tables.recent_snapshot().optimistically(query)}
        return found != {step: at for step, at in self.written_at.items() if step >= first}

    def of_state(self, state: State | None, *, within: Sequence[Bounds] | None = None, rows: DataFrame | None = None) -> Relation:
        """Return a state's stored records, including superseded ones, and those that its base implies.

        With `within`, the batches of the base that lie outside these bounds are skipped. An erased key is restored if
        another record, or one of the table's `rows`, has it.
        """
        stored = self._with_restored_keys(state, self.stored_in(state), *(() if rows is None else (rows,)))
        return self._with_implied(stored, state, bases.batches_within(self._base_batches(state), within), ALL_KEYS)

    def _with_restored_keys(self, state: State | None, stored: Relation, *rows: DataFrame) -> Relation:
        """Return some `stored` records with each erased key restored that they, or some other `rows`, have in its plain form."""
        if not (state and state.has_erased_keys):
            return stored
        known = self.evaluator.run(erased_keys.known_keys(stored.node, among=(stored.node, *rows)))
        return restored(self.evaluator, stored, known)

    def look_up(
        self, state: State | None, keys: KeyFilter, count: int, listed: Iterable[Manifest]
    ) -> tuple[Relation, State | None]:
        """Return the records of the keys that a filter accepts, including superseded ones, and the updated state.

        `count` estimates these keys, and `listed` has the folder's complete change sets. The updated state notes what reading its
        base has cost, so that the implied records are stored once deriving them costs too much.
        """
        stored = keys.of_records(self.stored_in(state))
        if state is None or state.base is None:
            return stored, state
        # An empty list of bounds matches no batch, whereas None matches all.
        batches = self._base_batches(state) if count and keys.bounds != [] else {}
        read = bases.batches_within(batches, keys.bounds)
        base = state.base.after_pass(listed=listed, keys=count, read=len(read), batches=len(batches))
        return self._with_implied(stored, state, read, keys), state.with_base(base)

    def need_any_of(self, writers: Collection[str]) -> bool:
        """Return whether the last state has a base from one of these writers, whose batches its records then need."""
        return any(each.base and each.base.writer in writers for each in self.states[:1])

    def _base_batches(self, state: State | None) -> dict[str, Digest]:
        """Return the row count, sum of hashes and bounds of each batch of a state's base, by the hash of the batch's body.

        The result is empty without a base. Raise TableChangedError if another process has removed the list meanwhile.
        """
        if state is None or (base := state.base) is None:
            return {}
        # The list is stored under the pair with a suffix. Each row has a body's hash as `key`, and its description as `state`.
        batches = self.stored.where(lambda column: (column("pair") == self.pair + BASE_SUFFIX) & (column("step") == base.step))
        rows = listed(self.evaluator, batches.select(struct("key string, state string")), "key")
        if not rows:  # another process has stored the records since the state was read
            raise TableChangedError
        return {row["key"]: Digest.model_validate_json(row["state"]) for row in rows}

    def _with_implied(self, stored: Relation, state: State | None, batches: Mapping[str, Digest], keys: KeyFilter) -> Relation:
        """Return the `stored` records together with those that are derived from some `batches` of the state's base."""
        if not (state and state.base and batches):
            return stored
        rows = sum(each.rows for each in batches.values())
        implied = bases.implied_records(self.evaluator, self.tables.recent_snapshot(), state.base, batches, rows, keys)
        return implied.union(stored.fetched())

    def stored_in(self, state: State | None) -> Relation:
        """Return the stored records that count for a state, from its `first_step` to its `step`, including superseded ones.

        Those that a base implies are left out. Only a stored record can have a conflict, or wait to be sent or written. The
        result is empty if `state` is None, as before the first pass.
        """
        if state is None or not state.tally.keys:
            return Relation.empty(schema_of(TABLE_RECORDS))
        in_steps = self.stored.where(lambda column: (column("step") >= state.first_step) & (column("step") <= state.step))
        # `NULL_KEY` is the empty string, so the comparison leaves out only the rows of states, whose key is null.
        return in_steps.where(lambda column: (column("pair") == self.pair) & (column("key") >= row_decisions.NULL_KEY))

    def current(self, state: State | None, stored: Relation, *keys: Relation) -> Relation:
        """Return the latest of a state's `stored` records for each key that occurs in any of `keys`, materialized.

        The relations `keys` must be materialized already. A key that has no such record is also looked up in its erased form.
        """
        found = self._latest(stored, *keys)
        if not (state and state.has_erased_keys):
            return found
        forms = erased_keys.erased_forms(*(each.node for each in keys), unless=found.node)
        if (wanted := materialized(self.evaluator, forms, sum(each.estimated_rows for each in keys))).is_empty:
            return found
        return found.union(restored(self.evaluator, self._latest(erased_among(self.stored_in(state)), wanted), wanted))

    def _latest(self, stored: Relation, *keys: Relation) -> Relation:
        if (named := named_keys(*keys)) is None:
            current = _current_of(*(each.node for each in keys), stored=stored.fetched().node)
        else:
            current = row_decisions.current_records(stored.where(lambda column: column("key").isin(named)).fetched().node)
        return materialized(self.evaluator, current, sum(each.estimated_rows for each in keys))

    def append(self, state: State, records: Relation | None = None, batches: Mapping[str, Digest] | None = None) -> None:
        """Append a state in one commit with any new `records`, or with the list of the `batches` of its new base."""
        # The stamp is the columns that all rows of this commit share.
        stamp: dict[str, str | int | datetime] = {"pair": self.pair, "step": state.step, "at": datetime.now(UTC)}
        # A base's batches are listed under the pair with a suffix, with a body's hash as `key` and its description as `state`.
        of_base = (
            stamp | {"pair": self.pair + BASE_SUFFIX, "key": body, "state": digest.model_dump_json()}
            for body, digest in (batches or {}).items()
        )
        rows = Relation.of([stamp | {"state": stored_states.to_json(state)}, *of_base], schema_of(TABLE_RECORDS))
        if records is not None and not records.is_empty:
            stamped = self._in_key_order(records)
            for name, value in stamp.items():
                stamped = stamped.with_constant(name, value)
            rows = stamped.padded(rows.columns).union(rows)
        if not self.states and not table_creation.has_optional(self.tables, TABLE_RECORDS):
            table_creation.add_tables(self.tables, [TABLE_RECORDS])
        self.tables.writer.append(TABLE_RECORDS, self.evaluator.rows_to_append(rows))

    def _in_key_order(self, records: Relation) -> Relation:
        """Return records sorted by key, so that the statistics of files and pages show which can have a given key.

        Few cached records share one page, and stay as they are.
        """
        if records.is_cached and records.estimated_rows <= FEW_ROWS:
            return records.select(struct(row_decisions.RECORD))
        return self.evaluator.run_or_plan(_sorted(records.node, are_many=is_bulk(records.estimated_rows)))

    def discard(self, intended: State) -> None:
        """Delete the state and the records that a pass has stored for a write to the table that then did not happen."""
        self._delete(f"step = {intended.step}")

    def remove_all(self) -> None:
        """Delete all rows of the pair."""
        if self.states:
            self._delete("true")

    def copy_to(self, pair: str) -> None:
        """Copy all records and states to another pair in one commit, because the table has a new name.

        The latest states keep the original pair as their `announcer`, under which the table still announces held deletions.
        """
        own = self.stored.where(lambda column: column("pair").isin([self.pair, self.pair + BASE_SUFFIX]))
        states = (each.moved_from(self.pair) for each in self.states)
        stamp = {"pair": pair, "at": datetime.now(UTC)}
        updated = Relation.of((stamp | {"step": each.step, "state": stored_states.to_json(each)} for each in states), own.columns)
        copied = self.evaluator.run_or_plan(_with_pair(own.node, pair=Relation.of([stamp], "pair string").node))
        self.tables.writer.append(TABLE_RECORDS, self.evaluator.rows_to_append(copied.union(updated)))

    def _delete(self, condition: str) -> None:
        """Delete the pair's rows that meet an SQL condition, including the list of its base's batches (under `BASE_SUFFIX`)."""
        self.tables.writer.delete(TABLE_RECORDS, f"{in_list('pair', [self.pair, self.pair + BASE_SUFFIX])} AND ({condition})")

    def remove_obsolete(self, state: State) -> None:
        """Clean up the stored records after a pass has written `state`, if that is due.

        All are rewritten if most are superseded, if the base has become too costly, or if an earlier release left them unsorted.
        Otherwise the rows before `first_step` are deleted if there are any, or else the records of the last `MAX_WRITES` passes
        are merged. Nothing is done if another process has written a later state.
        """
        tally, last = state.tally, self.states[0] if self.states else state
        # The releases that did not sort their records did not count `table_rows` either.
        are_unsorted = last.tally.table_rows is None and last.first_step == state.first_step and tally.keys > UNMERGED_RECORDS
        is_base_spent = state.base is not None and state.base.is_spent
        rewrites_all = are_unsorted or is_base_spent or tally.stored - tally.keys > max(tally.keys, MIN_SUPERSEDED)
        has_earlier_steps = self.oldest_step is not None and self.oldest_step < state.first_step
        is_due = rewrites_all or tally.writes >= MAX_WRITES or has_earlier_steps
        if not is_due or (current := self.read_again(state)) is None:
            return
        if rewrites_all or has_earlier_steps:
            self._delete(f"step < {current._rewrite(state).first_step if rewrites_all else state.first_step}")
        else:
            self._delete(f"step > {state.merged_after} AND step < {current._merge_recent(state).step}")

    def store_implied(self, *, is_forced: bool = False, erasing: Relation = NO_KEYS) -> None:
        """Store the records that the last state's base implies, and delete all earlier ones, so that none needs its batches.

        Without a base, only the rows before its `first_step` are deleted, unless it `is_forced`. The records are then rewritten
        all the same, which removes every earlier state, with any row values that its notices quote. So they are if there are
        keys for `erasing`.
        """
        state = self.states[0]
        is_rewritten = state.base or is_forced or not erasing.is_empty
        self._delete(f"step < {(self._rewrite(state, erasing) if is_rewritten else state).first_step}")

    def _rewrite(self, state: State, erasing: Relation = NO_KEYS) -> State:
        """Append a copy of all current records, `erasing` some keys, and return the state from which only that copy counts."""
        rewritten, current = state.with_records_rewritten(), row_decisions.current_records(self.of_state(state).node)
        if not erasing.is_empty:
            rewritten, current = rewritten.with_erased_keys(), erased_keys.with_erased(current, keys=erasing.node)
        self.append(rewritten, self.evaluator.run_or_plan(current))
        return rewritten

    def _merge_recent(self, state: State) -> State:
        """Append a copy of the current records of the steps above `merged_after`, and return the state that has it."""
        recent = self.stored_in(state).where(lambda column: column("step") > state.merged_after).fetched()
        merged = self.evaluator.run(row_decisions.current_records(self._with_restored_keys(state, recent).node))
        following = state.with_recent_records_merged(merged.estimated_rows)
        self.append(following, merged)
        return following

    def read_again(self, state: State) -> Records | None:
        """Read the records again to include what was appended since, or return None if `state` is not the latest that counts."""
        current = read_records(self.tables, self.evaluator, self.pair)
        return current if current.states and current.states[0].step == state.step else None


def erased_among(rows: Relation) -> Relation:
    """Return the rows whose `key` is erased. They are neighbors, so Delta skips the files of other records."""
    return rows.where(lambda column: (column("key") >= erased_keys.FIRST) & (column("key") < erased_keys.END))


def restored(evaluator: Evaluator, rows: Relation, known: Relation) -> Relation:
    """Return rows with the plain forms of some materialized `erased_keys.KNOWN` keys. They stay materialized or lazy."""
    if known.is_empty:
        return rows
    result = erased_keys.restored(rows.node, known=known.node)
    return planned(evaluator, result, rows.estimated_rows) if rows.count is None else evaluator.run(result)


def read_records(tables: Tables, evaluator: Evaluator, pair: str) -> Records:
    """Return the `Records` of a pair. Only its last states are read now."""
    return read_all_records(tables, evaluator, [pair])[pair]


def read_all_records(tables: Tables, evaluator: Evaluator, pairs: Sequence[str]) -> dict[str, Records]:
    """Return the `Records` of each pair. Only their last states are read now, in one query for all pairs."""

    def query(snapshot: Snapshot) -> tuple[Relation, list[dict[str, Any]]]:
        """Return the whole of `table_records`, unread, and the last state rows of the pairs, newest first."""
        stored = snapshot.relation(TABLE_RECORDS, cache=True)
        states = _state_rows(stored, pairs)
        last = _last_states(states.select(struct("pair string, step bigint, state string, at timestamp")).fetched().node)
        rows = evaluator.collect(evaluator.run_few(last, max_rows=STEPS_READ * len(pairs)))
        return stored, rows.sort_by([("step", "descending")]).to_pylist()

    # `optimistically` skips the check that the table exists, and repeats the query with that check if it fails.
    stored, rows = tables.recent_snapshot().optimistically(query)
    found, written_at = defaultdict[str, list[State]](list), defaultdict[str, dict[int, datetime]](dict)
    for row in rows:
        found[row["pair"]].append(stored_states.from_json(row["state"]))
        written_at[row["pair"]][row["step"]] = row["at"]
    oldest = {row["pair"]: row["oldest_step"] for row in rows}
    return {
        pair: Records(tables, evaluator, pair, stored, _states_that_count(found[pair]), oldest.get(pair), written_at[pair])
        for pair in pairs
    }


def _state_rows(stored: Relation, pairs: Sequence[str]) -> Relation:
    # The rows of keys have no state. A comparison lets Delta skip their files by its statistics.
    return stored.where(lambda column: column("pair").isin([*pairs]) & (column("state") > ""))


def stored_pairs(tables: Tables, evaluator: Evaluator) -> set[str]:
    """Return the pairs that have records."""
    states = tables.recent_snapshot().relation(TABLE_RECORDS).where(lambda column: column("state") > "")
    pairs = _distinct_pairs(states.select(struct("pair string")).fetched().node)
    return {row["pair"].removesuffix(BASE_SUFFIX) for row in listed(evaluator, evaluator.run_few(pairs), "pair")}


@rule("pair string")
def _distinct_pairs(rows: DataFrame) -> DataFrame:
    return rows.select("pair").distinct()


def _states_that_count(states: Sequence[State]) -> list[State]:
    """Return the two newest valid states. One that confirms a step which no longer exists is not valid.

    That happens if a lease ends during a write to the table: a second process takes over and discards the intended step, and the
    first process then confirms it.
    """
    steps = {each.step for each in states}
    return [each for each in states if each.confirms in (None, *steps)][:2]


@rule("pair string, step bigint, state string, at timestamp, oldest_step bigint")
def _last_states(states: DataFrame) -> DataFrame:
    """Return the state of each of the last `STEPS_READ` steps of each pair, with the pair's `oldest_step`.

    A step can have several states. One that is not merely intended is preferred, and then the latest. `at` is the latest of all.
    """
    is_confirmed = F.get_json_object("state", "$.is_intended") == "false"
    preferred = F.max_by("state", F.struct(is_confirmed, "at")).alias("state")
    by_step = states.groupBy("pair", "step").agg(preferred, F.max("at").alias("at"))
    position = F.row_number().over(Window.partitionBy("pair").orderBy(F.desc("step")))
    oldest = F.min("step").over(Window.partitionBy("pair"))
    return by_step.withColumns({"position": position, "oldest_step": oldest}).where(f"position <= {STEPS_READ}").drop("position")


@rule(like="rows", inline=True)
def _with_pair(rows: DataFrame, *, pair: DataFrame) -> DataFrame:
    """Assign rows to the pair in the one-row DataFrame `pair`. Those that list the batches of a base keep their suffix."""
    renamed = F.concat("new_pair", F.when(F.col("pair").endswith(BASE_SUFFIX), BASE_SUFFIX).otherwise(""))
    return rows.crossJoin(F.broadcast(pair.toDF("new_pair"))).withColumn("pair", renamed).select(*rows.columns)


@rule(row_decisions.RECORD, adds=row_decisions.AS_STORED)
def _current_of(*keys: DataFrame, stored: DataFrame) -> DataFrame:
    """Return the latest of the `stored` records for each key that occurs in any of the `keys`."""
    wanted = union_all(*(each.select("key") for each in keys))
    return row_decisions.current_records(stored.join(wanted, "key", "left_semi"))


@rule(row_decisions.RECORD, inline=True)
def _sorted(records: DataFrame, *, are_many: bool) -> DataFrame:
    """Sort each partition by key. Many rows are first partitioned by range, or each task would write a file that spans all."""
    selected = records.select(*RECORD_COLUMNS)
    return (selected.repartitionByRange("key") if are_many else selected).sortWithinPartitions("key")
