"""Write the table and the records, in an order that a later pass can complete or undo.

The records and the state are stored in another Delta table, so they cannot be committed together with the rows. A pass first
stores them as intended, then writes the user's table, and then confirms them. An intended state whose write has not committed is
*abandoned*.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from pfspark.storage import new_locations
from pfspark.sync.control.options import Reports
from pfspark.sync.store import Store
from pfspark.sync.table.applying.advice import advise_column_mapping, advise_omission
from pfspark.sync.table.applying.confirmation import confirm
from pfspark.sync.table.change_sets.batches import BatchReader, Digest, checksum_of, open_batches
from pfspark.sync.table.change_sets.listing import Position, list_change_sets, open_folder
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.replacement import Replacement
from pfspark.sync.table.comparing.values import rows_to_write
from pfspark.sync.table.delta import layout_changes, schema_changes
from pfspark.sync.table.delta.creation import create_filled
from pfspark.sync.table.delta.former_rows import FormerRows
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.delta.write_errors import TableChangedError
from pfspark.sync.table.delta.writes import Writes, rows_per_file
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.planning.plan import Plan, is_created_by_sync
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.checksums import Checksum
from pfspark.sync.table.rows.key_filter import ALL_KEYS, KeyFilter
from pfspark.sync.table.rows.packed_rows import PackedRows
from pfspark.sync.table.state.commit_notes import CommitNote
from pfspark.sync.table.state.parts import TablePosition
from pfspark.sync.table.state.pass_state import Intention, State
from pfspark.sync.table.state.records import Records

logger = logging.getLogger(__name__)


def require_current(observed: Observation, *, has_read_rows: bool = False) -> None:
    """Raise TableChangedError, which restarts the pass, if what it has observed is no longer valid.

    That is so if another process has written records for this sync. With `has_read_rows`, it is also so if the table was replaced
    meanwhile, because the rows that were read may then be those of another table.
    """
    table = observed.written_table
    if observed.records.is_outdated() or (table and has_read_rows and not table.is_unreplaced()):
        raise TableChangedError


def discard_abandoned_write(plan: Plan) -> None:
    """Delete the records of an interrupted pass whose write is not in the table's history, if there was one.

    In a recovery, where the records may lack earlier changes, the last state is first flagged as in doubt. The next pass then
    still recovers if this one is interrupted too.
    """
    observed = plan.observed
    if (abandoned := observed.progress.abandoned) is None:
        return
    if observed.state and plan.situation.is_recovery:  # the abandoned records may be the only sign that it is needed
        observed.records.append(observed.state.in_doubt())
    observed.records.discard(abandoned)


def confirm_interrupted_write(observed: Observation) -> None:
    """Confirm the records of a pass that was interrupted after it had written the table."""
    intended, table = observed.progress.unconfirmed, observed.table
    assert intended is not None and table is not None
    require_current(observed)
    if state := _append_confirmation(observed, table, intended, ALL_KEYS):
        observed.records.remove_obsolete(state)


def write(
    plan: Plan, decisions: Decisions, composed: PackedRows | None, replacement: Replacement | None, state: State,
    reports: Reports, former: FormerRows,
) -> State | None:  # fmt: skip
    """Apply the other sites' changes to the table, and store the records and the new `state`.

    The table first gets any columns that it lacks. If no row is to change, only the records are stored. Otherwise they are stored
    as intended, the rows are written in one commit, and that commit is checked and confirmed. With a `replacement`, the whole
    table is overwritten. `composed` has the values of rows that were looked up in earlier changes, and `former` the local
    values of those that come back.

    Returns:
        The state that then counts, or None if the write was not as intended, so that another pass must follow.

    Raises:
        TableChangedError: If a user has changed one of the rows, or the columns. The table's rows and the last state are
            unchanged.
        TableBusyError: Likewise, if other writers keep Delta from committing.
    """
    observed, totals = plan.observed, decisions.totals
    amount, request = totals.written + totals.removed, observed.request
    if replacement:
        state = _state_of_replaced_table(state, replacement)
    keeps_rows = replacement.keeps_rows if replacement else observed.table is not None and not amount
    table = replacement.table if replacement else observed.written_table
    if not (replacement and keeps_rows):
        table = _prepare_table(plan, table, has_writes=amount > 0)
    if table and observed.table:
        state = state.with_definition_of(table)
    # `shared` is set only in a large first copy, whose batches are stored instead of a record for each key.
    batches = _batches_of_first_copy(request.store, decisions.inputs.reader, state) if decisions.shared else None
    if batches:
        state = state.with_checksum(checksum_of(batches.values()))
    if keeps_rows:
        _append_records(observed.records, decisions, state, batches)
        return state
    marker, intention = request.marker(state.step, state.folder.generation), _intention(decisions, table)
    intended = state.intending(intention, marker)
    _append_records(observed.records, decisions, intended, batches)
    reports.progress(0, amount)
    tag = CommitNote.after(state, observed.written_table.commit.version if observed.written_table else -1).following(marker)
    rewritten = observed.tally.rows if totals.overwritten or totals.removed else 0
    rows, per_file = rows_to_write(decisions, composed), rows_per_file(decisions.inputs.reader.sizes(), rewritten)
    writes = Writes(rows, amount, plan.columns.schema, plan.columns.key, tag, decisions.inputs.keys, per_file, former.rows)
    if table and replacement:
        expected = replacement.comparison.checksum if replacement.comparison else None
        table.overwrite(writes, current=replacement.current, wanted=replacement.wanted, expected=expected)
    else:
        _write_rows(plan, decisions, table, writes)
    reports.progress(amount, amount)
    written = (
        table.with_latest_history() if table and observed.table else TableView.read(request.store.tables.spark, request.name)
    )
    written = written.with_history_from(state.table.commit.version if state.table.commit else intention.after)
    return _append_confirmation(observed, written, intended, decisions.inputs.keys)


def _state_of_replaced_table(state: State, replacement: Replacement) -> State:
    """Return the state to store for a table that is being replaced with the replicated one.

    If ALTER statements must follow, the state keeps the wanted layout, so that a later pass can finish after an interruption. If
    the table already has the right rows, no write follows, so the state points at its present version.
    """
    table, current, wanted = replacement.table, replacement.current, replacement.wanted
    # No ALTER is needed if the layout is already right, and is either untouched by an overwrite or the default one.
    is_complete = current == wanted and (replacement.keeps_rows or wanted == Layout())
    state = state.awaiting_layout(None if is_complete else wanted)
    return state.at_latest_commit(table) if replacement.keeps_rows else state


def finish_layout(observed: Observation, state: State) -> State:
    """Give a table whose rows were just replaced the layout that `state` has pending, by running ALTER statements.

    Warn about each part that cannot be set. Then store and return a state that has nothing pending. Raise TableChangedError if
    another table has taken the name meanwhile.
    """
    assert state.layout.pending_layout is not None
    table = read_written_table(observed, state.table)
    for each in layout_changes.apply_layout(table, state.layout.pending_layout, state.table.table_schema):
        advise_omission(table.name, each)
    return store_altered(observed, state.with_layout_finished())


def read_written_table(observed: Observation, position: TablePosition) -> TableView:
    """Read the table again after a write. Raise TableChangedError if its ID is no longer the one in `position`."""
    table = TableView.read(observed.request.store.tables.spark, observed.request.name)
    if table.detail.id != position.table_id:
        raise TableChangedError
    return table


def store_altered(observed: Observation, state: State) -> State:
    """Store and return the `state` after ALTER statements. It moves to the latest commit if only the layout has changed."""
    altered = TableView.read(observed.request.store.tables.spark, observed.request.name)
    altered = altered.with_history_from(state.table.commit.version) if state.table.commit else altered
    altered.sync_to_disk()
    finished = state.at_latest_commit(altered) if _has_only_new_layout(altered, state.table) else state
    observed.records.append(finished)
    return finished


def _has_only_new_layout(table: TableView, position: TablePosition) -> bool:
    """Return whether this is still the table of `position`, and no later commit has changed a value or the columns."""
    if not (position.commit and table.detail.id == position.table_id and table.history.has_exactly(position.commit)):
        return False
    commits = table.history.after(position.commit.version)
    may_have_retyped = any(each.operation.startswith("CHANGE COLUMN") for each in commits)
    if any(each.changes_rows for each in commits) or (may_have_retyped and table.padded_columns != position.padded_columns):
        return False
    return table.schema == position.table_schema  # a user may have added a column, which the next pass must announce


def prepare_creation(plan: Plan) -> None:
    """Prepare to create the table: create the directory for its path if necessary, and warn if it needs column mapping."""
    request = plan.observed.request
    if request.name.path and not request.inherits_access:
        new_locations.create_directory(request.store.tables.spark, request.name.path)
    if schema_changes.needs_column_mapping(plan.columns.schema):
        advise_column_mapping(request.name, plan.observed.listing.layout or Layout())


def _prepare_table(plan: Plan, table: TableView | None, *, has_writes: bool) -> TableView | None:
    """Give the table the properties, columns and types that the incoming rows need, and return it as it is then.

    Return None if it does not exist yet. Raise TableChangedError if a user has replaced it or changed its columns meanwhile.
    """
    needs = plan.columns
    writes_rows = has_writes or plan.observed.outdated_table is not None  # an outdated table is overwritten
    if table is None or not (plan.may_write and (needs.missing or (needs.preparations and writes_rows))):
        return table
    source = plan.observed.listing.layout or Layout()
    schema_changes.alter(table, [*needs.preparations, *schema_changes.statements_for(table, needs.missing, source)])
    altered = table.read_again()
    if altered.detail.id != table.detail.id or (needs.missing and columns.lacking(altered.schema, needs.schema)):
        raise TableChangedError
    altered.sync_to_disk()
    if altered.has_column_mapping and not table.has_column_mapping:
        advise_column_mapping(table.name, source)
    return altered


def _intention(decisions: Decisions, table: TableView | None) -> Intention:
    """Describe the coming write, so that it can be checked afterwards, even by a later pass.

    The result has the table version that the write follows (-1 for a new table), and checksums of the rows that it adds and
    removes. `removed` is None if it creates or replaces the table.
    """
    totals = decisions.totals
    removed = Checksum(rows=totals.overwritten + totals.removed, hashes=totals.removed_hashes)
    return Intention(
        after=table.commit.version if table else -1,
        added=Checksum(rows=totals.written, hashes=totals.added_hashes),
        removed=removed if decisions.subject.table else None,
    )


def _write_rows(plan: Plan, decisions: Decisions, table: TableView | None, writes: Writes) -> None:
    """Write the changes in one commit, by creating the table, appending to it or merging into it.

    An append is used if other writers abort each MERGE, for insertions into a table that has no key or takes no MERGE, and for
    the first rows of a table that the sync has created. Raise TableChangedError if another site's rebuild arrives for a table
    without a key that has just been overwritten here too, because that could double its rows.
    """
    only_inserts = not (decisions.totals.overwritten or decisions.totals.removed)
    if table is None:
        return create_filled(plan.observed.request.name, writes)
    if plan.receives_rebuild and not writes.key and table.has_been_overwritten():  # it may have the same rows already
        raise TableChangedError
    needs_no_merge = only_inserts and not (writes.key and table.can_be_merged)
    if plan.only_appends or needs_no_merge or (table.is_unwritten and is_created_by_sync(table)):
        return table.append(writes)
    return table.merge(writes)


def _append_confirmation(observed: Observation, table: TableView, intended: State, keys: KeyFilter) -> State | None:
    """Find the sync's write in the table's history by its marker, check it, and store the confirmed state.

    Return that state, or None if another pass must follow. That is so if the table has stored other values than intended, or if
    its history does not show the marker. In the latter case the state stays intended, but notes that the write was made.
    """
    records = observed.records
    if (commit := table.history.marked(intended.table.marker)) is None:
        logger.warning(
            "The history of table %s does not show the write of pfspark, so all rows are compared. To check the result, %s.",
            table.name.shown, observed.request.commands.repeat("--verify"),
        )  # fmt: skip
        records.append(intended.with_write_unmarked())
        return None
    table.sync_to_disk()
    confirmation = confirm(table, records, intended, commit, keys, observed.request.commands)
    records.append(confirmation.state, confirmation.altered)
    return None if confirmation.altered else confirmation.state


def _append_records(records: Records, decisions: Decisions, state: State, batches: Mapping[str, Digest] | None) -> None:
    """Store a state in one commit with the records that the decisions have changed.

    A large first copy stores the list of its `batches` instead, from which the record of each key can be derived.
    """
    if batches:
        records.append(state, batches=batches)
    elif decisions.totals.updated_records == decisions.totals.keys:
        records.append(state, decisions.rows)
    else:
        records.append(state, decisions.rows.where(lambda column: column("is_updated")))


def _batches_of_first_copy(store: Store, reader: BatchReader, state: State) -> dict[str, Digest]:
    """Return the batches that hold the rows of a large first copy, by ID, each with its row count and checksum.

    If the copy was received, the `reader` has them. If this pass has just sent it, the folder is listed again to find them. Raise
    TableChangedError if another site has replaced the replicated rows in between.
    """
    if reader.first_copy:
        return reader.digests()
    lookup = store.current()
    listing = list_change_sets(lookup, Position(open_folder(lookup, store.org, store.name, store.root, store.root_path)))
    if not (sent := [each for each in listing.complete if state.needs_only([each])]):  # a reseed has come between
        raise TableChangedError
    return open_batches(listing, sent[:1], reader.schema).digests()
