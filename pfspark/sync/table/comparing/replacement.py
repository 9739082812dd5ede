"""Prepare the replacement of a table with the replicated one. It is held if it would discard rows that only this site has.

The source's rows and layout replace this table's. The *former state* is this table's last one before the replacement.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import RefusedError
from pfspark.model.command_lines import run_sql
from pfspark.model.units import counted
from pfspark.rules import row_checks, row_decisions
from pfspark.rules.row_decisions import ROWS, Wait
from pfspark.rules.row_instances import Candidates
from pfspark.rules.row_versions import VERSIONS
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.control.holds import HELD, Holds
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.comparing.comparison import Comparison, compare, written_rows
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.reviews import Review, Write, review
from pfspark.sync.table.delta import layouts, schema_changes
from pfspark.sync.table.delta.details import APPEND_ONLY
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.history import LoggedCommit
from pfspark.sync.table.delta.keyless import NewKeys, read_multiset
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Action, Change, Loss, verdicts
from pfspark.sync.table.life.identity import find_change, overwriting_commits
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.life.reseeding import follows_drop, has_lost_reseed, is_unedited_copy
from pfspark.sync.table.planning.plan import is_created_by_sync
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.checksums import sized_checksums
from pfspark.sync.table.rows.row_identity import is_usable_key
from pfspark.sync.table.rows.sizing import lazy
from pfspark.sync.table.state.pass_state import State


@dataclass(frozen=True)
class Replacement:
    """What a replacement does to a table.

    Attributes:
        table: The table as it is now, with the `current` layout. It also shows the columns that go because they are unlisted now.
        wanted: The layout that it gets.
        omitted: Descriptions of the parts of the source's layout that it may not get.
        comparison: How its rows differ from the replicated ones, or None if a refill cannot read them.
        keeps_rows: Whether it has the replicated rows and columns already, so that they are not written.
    """

    table: TableView
    current: Layout
    wanted: Layout
    omitted: list[str]
    comparison: Comparison | None
    keeps_rows: bool

    @property
    def partitioned_table(self) -> TableView:
        """The table with the partitioning that it gets."""
        detail = self.table.detail.model_copy(update={"partition_columns": [*self.wanted.partition_columns]})
        return replace(self.table, detail=detail)


def plan_replacement(observed: Observation, decisions: Decisions) -> Replacement:
    """Prepare to overwrite the local table with the replicated one: compare their rows, and choose the new layout.

    The layout combines the source's with the settings that local users have made. If the table already has the right rows and
    shape, they are kept, except in a refill. Nothing is changed here. Raise RefusedError if rows must be overwritten, but local
    users have made the table append-only.
    """
    table, schema = observed.outdated_table, decisions.subject.schema
    assert table is not None
    if leaving := _leaving_columns(observed, table):  # they are replaced like the listed ones, instead of being kept
        table = table.with_columns([*(table.name.columns or ()), *leaving])
    if observed.action is Action.REFILL:
        comparison = try_read(lambda: compare(table, decisions, by_key=False), f"Cannot read the rows of {table.name.shown}")
    else:
        comparison = compare(table, decisions, by_key=True)
    current = table.layout()
    if observed.action is Action.ADOPT:  # it equals the replicated table already, and keeps its own layout
        return Replacement(table, current, current, [], comparison, keeps_rows=True)
    source, omitted = layouts.trusted(observed.listing.layout or current, schema)
    wanted = _interrupted_layout(observed) or layouts.merged(current, _inherited(observed, table, current), source, schema)
    if leaving:
        wanted = layouts.restricted(wanted, schema, leaving)
    if not table.has_collations and (binary := wanted.without_collations()) != wanted:
        wanted, omitted = binary, [*omitted, "its collations (the table lacks the feature for them)"]
    # A refill also repairs what the hashes cannot show.
    is_equal = observed.action is Action.REPLACE and comparison is not None and comparison.is_equal
    keeps_rows = is_equal and table.has_shape(current, wanted, schema)
    if table.is_append_only and not (keeps_rows or _is_inherited_append_only(observed, table, current, source)):
        raise RefusedError(
            f"Table {table.name.shown} cannot be replaced with the replicated one, because its users have made it append-only. "
            f"Nothing was changed. To allow that, {run_sql(schema_changes.set_statement(table, APPEND_ONLY, 'false'))}."
        )
    return Replacement(table, current, wanted, omitted, comparison, keeps_rows)


def _leaving_columns(observed: Observation, table: TableView) -> list[str]:
    """Return the columns that go from a table because they have left the list, and only a sync has written them.

    A table that users have filled or rebuilt keeps them all as local columns, like the source.
    """
    state = observed.former_state
    if state is None or observed.action is Action.ADOPT:
        return []
    replicated = {*map(str.lower, state.table.table_schema.names)} - {*map(str.lower, state.table.unsent_columns)}
    unlisted = [each for each in table.detail.local_columns if each.lower() in replicated]
    if not (unlisted and _is_filled_by_sync(table)) or _is_redefined(observed, table):
        return []
    if (written := table.columns_written_by_users(unlisted, state.table.key)) is not None:
        return [each for each in unlisted if each not in written]
    has_later_edits = any(each.changes_rows and not each.marker for each in _commits_since(state, table))
    return (
        [] if state.folder.has_sent(observed.request.store.name) or has_later_edits or not state.has_sent_all_edits else unlisted
    )


def _commits_since(state: State, table: TableView) -> list[LoggedCommit]:
    assert state.table.commit is not None
    return table.history.after(state.table.commit.version)


def _is_filled_by_sync(table: TableView) -> bool:
    """Return whether a sync has created the table, or has written its first rows."""
    if is_created_by_sync(table):
        return True
    commits = table.with_history_from(0).history.commits[::-1]
    first_write = next((each for each in commits if each.changes_rows and each.operation != "CREATE TABLE"), None)
    return commits[0].commit.version == 0 and first_write is not None and first_write.marker is not None


def _is_inherited_append_only(observed: Observation, table: TableView, current: Layout, source: Layout) -> bool:
    """Return whether the table's append-only setting came from the source, now or earlier, rather than from a local user.

    Only then may the sync lift it to replace the rows.
    """
    part = f"property {APPEND_ONLY}"
    return current.digests()[part] in (_inherited(observed, table, current).get(part), source.digests().get(part))


def _interrupted_layout(observed: Observation) -> Layout | None:
    """Return the layout that an interrupted replacement in this generation had chosen, or None if there was none.

    That replacement may have removed restrictions from the table for its write, so the table's present layout cannot be used to
    choose again.
    """
    abandoned = observed.progress.abandoned
    return abandoned.layout.pending_layout if abandoned and abandoned.folder.generation == observed.listing.generation else None


def _inherited(observed: Observation, table: TableView, current: Layout) -> dict[str, str]:
    """Return a digest of each part of the layout that the table once got from the source, by the name of the part.

    A part that differs from its digest was changed by a local user. A table that users have rebuilt has inherited nothing. If the
    former state lacks the digests, those that the reseeding site has sent are used.
    """
    state = observed.former_state
    if state and _is_redefined(observed, table):
        return {}
    if state and (inherited := state.layout.inherited_by(current)) is not None:
        return inherited
    return next((each.former_layout for each in observed.listing.complete if each.former_layout is not None), {})


def _is_redefined(observed: Observation, table: TableView) -> bool:
    """Return whether the table was created again or replaced, as with CREATE OR REPLACE, since it was last synchronized."""
    state = observed.former_state
    assert state is not None
    commits = _commits_since(state, table)
    is_other = find_change(table, state, commits).change in (Change.RECREATED, Change.UNFILLED, Change.OCCUPIED)
    return is_other or any(each.replaces_table for each in overwriting_commits(table, state.table, commits))


def review_replacement(observed: Observation, decisions: Decisions, replacement: Replacement, holds: Holds) -> Review | None:
    """Hold a replacement that would discard changes which only this site has. Return None if the table may be replaced."""
    return review(observed, Write.REPLACEMENT, *_held_entries(observed, decisions, replacement), holds)


def _held_entries(observed: Observation, decisions: Decisions, replacement: Replacement) -> tuple[Relation, str]:
    """Return what an administrator must approve before the table is replaced, and a phrase that describes it.

    Usually there is one entry per row that would be lost. There is one for the whole table if it is the leftover of a dropped
    table, or if it loses no row but its own reseed has lost to a concurrent one. There are none for a refill, or for a table that
    equals the replicated one and is no such leftover.
    """
    table, comparison = replacement.table, replacement.comparison
    state, generation = observed.former_state, observed.listing.generation
    source, held_id = _replacing_store(observed), generation.id if generation else ""

    has_other_list = state is not None and state.table.listed != observed.request.name.listed

    def whole_table(name: str) -> Relation:
        """Return one entry for the whole table. Its ID identifies the rows, so an approval excludes later edits."""
        # With another list, the checksum may cover columns that are local now.
        rows = verdicts.id_of_rows(table) if has_other_list else comparison and comparison.checksum
        return verdicts.single_entry(observed, Wait.WRITE, f"{held_id} {table.detail.id} {rows}", name)

    if observed.action is not Action.REPLACE or _is_merged_copy(observed):
        return Relation.empty(struct(HELD)), ""
    if follows_drop(state, generation) and not _is_redefined(observed, table):
        return whole_table("the former table"), f"the replacement of a dropped table with the new one of {source}"
    if comparison and comparison.is_equal:
        return Relation.empty(struct(HELD)), ""
    if state and has_other_list:
        former = state.table.table_schema
        if entering := [each for each in table.schema.names if not columns.field_named(former, each)]:
            effect = f"would discard the values of its own columns ({', '.join(entering)}), because they are not local now"
            return whole_table("the whole table"), f"its replacement with the table of {source}, which {effect}"
        # The records are of the former columns. Edited rows are not listed, because their hashes may cover columns now local.
        if not _equals_records(observed, table := table.with_columns(former.names)):
            return whole_table("the whole table"), f"its replacement with the table of {source}, which lacks changes made here"
    if (loss := _loss_of_local_values(replacement)).exceeds(observed.options.limit):
        values = f"the values of its local columns in {loss.rows:,} of {counted(loss.before, 'row')}"
        return whole_table("the whole table"), f"its replacement with the table of {source}, which would discard {values}"
    changed = _lost_rows(observed, decisions, table, held_id)
    if changed.is_empty and has_lost_reseed(state, generation):
        return whole_table("the reseeded table"), f"its replacement with the later reseed of {source}"
    rows = counted(changed.estimated_rows, "row")
    return changed, f"its replacement with the table of {source}, which has not seen the changes of {rows} here"


def _loss_of_local_values(replacement: Replacement) -> Loss:
    """Return how many of the table's rows lose their local values, because no new row has their key."""
    comparison = replacement.comparison
    return (
        Loss(comparison.removed, comparison.checksum.rows)
        if comparison and replacement.table.detail.local_columns
        else Loss(0, 0)
    )


def _equals_records(observed: Observation, table: TableView) -> bool:
    """Return whether a table has the rows of its former state, according to their checksums."""
    evaluator, records = observed.lookup.evaluator, observed.records.of_state(observed.former_state)
    recorded = evaluator.run(row_checks.written_rows(row_decisions.current_records(records.node)))
    present, former = sized_checksums(evaluator, [table.hashes(), recorded.frame(table.spark)], table.estimated_rows)
    return present == former


def _replacing_store(observed: Observation) -> str:
    """Return the name of the site whose reseed or rebuild replaces this table, for messages, or else "another site"."""
    state, generation = observed.former_state, observed.listing.generation
    # A generation that is new to this table means a reseed, by its `founder`. Otherwise a rebuild was sent as edits.
    if generation and not (state and state.folder.generation == generation):
        return generations.store_of(generation.founder)
    return next((each.store for each in reversed(observed.listing.complete) if each.overwrite), "another site")


def _is_merged_copy(observed: Observation) -> bool:
    """Return whether the table is an unedited copy from a superseded folder, all of whose senders now write to this folder.

    Such a table has no rows of its own to lose, so its replacement needs no approval.
    """
    copied = observed.attempt.unedited_copy
    return (
        copied is not None and is_unedited_copy(observed) and copied.stores <= {each.store for each in observed.listing.complete}
    )


def _lost_rows(observed: Observation, decisions: Decisions, table: TableView, held_id: str) -> Relation:
    """Return one held entry for each row that the replacement would remove, although the source has never seen its last change.

    The deletions of this site's users that it would undo count too. `held_id` is the ID of the generation, which starts the ID of
    each entry.
    """
    evaluator, new_key = decisions.evaluator, decisions.subject.key
    state, generation, store = observed.former_state, observed.listing.generation, observed.request.store
    # Use the former key if the table's columns still suit it, or else the new key, or else none.
    key = next((each for each in (state.table.key if state else new_key, new_key) if is_usable_key(table.schema, each)), ())
    are_records_usable = state is not None and state.table.key == key and not follows_drop(state, generation)
    keyed = lazy(table.hashed_rows(key), ROWS, table.estimated_rows).node if key else None
    records = row_decisions.current_records(observed.records.of_state(state if are_records_usable else None, rows=keyed).node)
    if keyed is not None:
        rows = keyed
    else:  # the keys must not change until the verdict is carried out
        multiset = read_multiset(evaluator, table, NewKeys(generation.founder if generation else "", 0))
        rows = multiset.keyed_hashes(records, Relation.empty(struct(VERSIONS)).node, among=Candidates.PRESENT)
    seen = seen_by_source(state, generation, store.name)
    lost = row_checks.lost_by_replacement(
        rows, records=records, seen=seen.node, written=written_rows(decisions), store=store.name
    )
    return evaluator.run(_as_held(lost, generation=held_id, path=store.root_path, name=table.identity(key).name))


def seen_by_source(state: State | None, generation: Generation | None, store: str) -> Relation:
    """Return, by `origin`, the `cn` up to which the replacing table had seen the row versions. Later ones would be lost.

    `state` is this table's former state, `generation` the one that replaces it, and `store` this site.
    """
    numbers = _seen_numbers(state, generation, store)
    return Relation.of(({"origin": writer, "cn": number} for writer, number in numbers.items()), "origin string, cn bigint")


def _seen_numbers(state: State | None, generation: Generation | None, store: str) -> Mapping[str, int]:
    if state is None or generation is None or state.folder.generation == generation:
        # Within one generation, the replicated rows include all that this table has had.
        return state.folder.cursors if state else {}
    if generation.number <= generations.order_of(state.folder.generation)[0] + 1:
        return generation.seen
    # This table has missed a reseed. `seen` omits the old writers of the sites that have written since, so their versions count
    # as seen. Only a writer that is new to this table shows such a site, because `seen` also carries older entries over.
    known = {*state.folder.cursors, *(state.folder.generation.seen if state.folder.generation else ())}
    active_stores = {generations.store_of(writer) for writer in generation.seen if writer not in known} - {store}
    implied = {writer: cn for writer, cn in state.folder.cursors.items() if generations.store_of(writer) in active_stores}
    return implied | generation.seen


@rule(HELD)
def _as_held(changed: DataFrame, *, generation: str, path: str, name: str) -> DataFrame:
    """Turn each local change that a replacement would discard into an entry for `pfspark syncs held`.

    The entry's ID, in the column `deletion`, includes the row's hash, so an approval excludes later edits. `name` is the SQL
    expression that describes the row to the user.
    """
    return changed.select(
        F.concat_ws(" ", F.lit(generation), "key", "hash").alias("deletion"),
        F.lit(str(Wait.WRITE)).alias("direction"),
        F.lit(path).alias("path"),
        F.expr(name).alias("name"),
    )
