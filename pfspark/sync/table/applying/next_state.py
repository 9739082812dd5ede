"""Compute the state that holds once the decisions of a pass are carried out."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pfspark.rules import row_decisions, row_totals
from pfspark.rules.change_sets import START
from pfspark.rules.row_decisions import Allowed, Wait
from pfspark.sync.table.applying import removed_edits
from pfspark.sync.table.applying.sending import has_change_set
from pfspark.sync.table.change_sets.listing import latest_announcement
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.deletion_limit import Held
from pfspark.sync.table.delta.layouts import is_followed
from pfspark.sync.table.life.observation import Observation, Rebuild
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.checksums import Checksum
from pfspark.sync.table.state.parts import FolderPosition, LayoutProgress, PassSummary, TablePosition, Tally, UnsentRebuild
from pfspark.sync.table.state.pass_state import State, next_step


def next_state(plan: Plan, decisions: Decisions, held: Held, notices: Sequence[Notice]) -> State:
    """Return the checkpoint to store once the decisions are carried out. Nothing is written here.

    It says which version of the table and which change sets have been processed, and has the new counts and the held deletions.
    It also keeps the `notices` for the user, which later passes repeat for as long as nothing changes.
    """
    totals, observed = decisions.totals, plan.observed
    tally = _tally(decisions, *_sums_before(observed))
    state = State(
        table=_table_position(plan, decisions, held, tally),
        folder=_folder_position(plan, _cursors(plan, has_change_set(plan, decisions, held))),
        layout=_layout_progress(plan),
        summary=_summary(plan, decisions, held, tally, notices),
        tally=tally,
        step=next_step(max((each.step for each in observed.records.states), default=0)),
    )
    if plan.alteration:
        state = state.about_to_alter(plan.alteration.inherited, plan.alteration.changes)
    state = state.continuing(decisions.inputs.state, totals.updated_records)
    if plan.receives_erased_keys:
        state = state.with_erased_keys()
    # `shared` is the one version that all rows of a large first copy have. That copy, received or sent, becomes the base.
    if decisions.shared is None:
        return state
    if received := decisions.inputs.reader.first_copy:
        return state.with_first_copy(received.writer, received.number, decisions.shared, received.columns)
    return state.with_first_copy(plan.writer.label, plan.writer.number, decisions.shared, state.table.columns)


def _table_position(plan: Plan, decisions: Decisions, held: Held, tally: Tally) -> TablePosition:
    """Return the part of the next state that describes the table: the version that the pass has read, and what stays unsent."""
    last, table = plan.observed.state, plan.observed.table
    position = TablePosition(
        columns=plan.columns.schema.jsonValue(),
        key=plan.columns.key,
        listed=plan.observed.request.name.listed,
        unsent_columns=_unsent_columns(plan),
        marker=last.table.marker if last else None,
        removed_edits=removed_edits.after_pass(plan, decisions),
        has_lost_rows=held.has_lost_rows and tally.waiting[Wait.SEND] > 0,
        unsent_rebuild=_unsent_rebuild(plan.observed.rebuild, held, tally),
    )
    return position.as_read(table) if table else position


def _unsent_columns(plan: Plan) -> tuple[str, ...]:
    """Return the table's columns that the folder lacks, and that the pass does not send."""
    listing = plan.observed.listing
    if plan.observed.options.sends:
        return ()
    replicated = listing.schema(listing.complete)
    return tuple(name for name in plan.columns.schema.names if not columns.field_named(replicated, name))


def _folder_position(plan: Plan, cursors: dict[str, int]) -> FolderPosition:
    """Return the part of the next state that describes the folder, given the new `cursors`."""
    observed, listing, last = plan.observed, plan.observed.listing, plan.observed.state
    return FolderPosition(
        writer=plan.writer.label,
        incarnation=observed.incarnation,
        cursors=cursors,
        tokens=_tokens(plan, cursors),
        superseding=_superseding(plan, cursors),
        generation=listing.generation,
        id=listing.folder.id,
        announcer=None if observed.announcer == observed.request.pair else observed.announcer,
        settled_ranges=[*listing.settled],
        summaries={**listing.summaries},
        past_gaps=[each.id for each in plan.arrivals.past_gaps] if plan.reads_others or not last else last.folder.past_gaps,
    )


def _layout_progress(plan: Plan) -> LayoutProgress:
    """Return the part of the next state that says what layout the table has inherited, and whether its own is still unsent."""
    last = plan.observed.state
    return LayoutProgress(
        inherited=_inherited(plan),
        altering=last.layout.altering if last else {},
        is_copy=plan.is_copy,
        has_unsent_layout=(plan.postpones_layout or plan.unsent_layout != plan.new_layout) if plan.observed.table else None,
    )


def _summary(plan: Plan, decisions: Decisions, held: Held, tally: Tally, notices: Sequence[Notice]) -> PassSummary:
    """Return the part of the next state that tells the next pass this one's options, holds and notices."""
    observed, totals = plan.observed, decisions.totals
    has_sent_deletions = any(each.summary.sends_deletions for each in (observed.state, observed.former_state) if each)
    rows_before_hold = _rows_before_hold(plan, held, tally)
    last, awaits_verdict = observed.state.summary if observed.state else PassSummary(), Wait.SEND in rows_before_hold
    return PassSummary(
        options=plan.options_digest,
        searched_sets=observed.listing.digest if totals.unavailable else "",
        held=[*held.by_direction],
        rows_before_hold=rows_before_hold,
        has_held_own_deletions=awaits_verdict and (last.has_held_own_deletions or Wait.SEND in held.by_direction),
        needless_deletions=last.needless_deletions + totals.needless_deletions if awaits_verdict else 0,
        blocked=totals.blocked,
        sends_deletions=has_sent_deletions or observed.options.allowed_to_send is Allowed.ROWS_AND_DELETIONS,
        known=decisions.known_rows + totals.shown_edits + totals.written,
        unmet_requirement=_unmet_requirement(observed),
        notices=[Notice(each.text, rows=each.rows, kind=each.kind) for each in notices],  # in their stored form
    )


def _unmet_requirement(observed: Observation) -> str:
    """Return the notice for a table whose local columns would refuse new rows. It is stored whoever may write at present."""
    if observed.table is None or (unmet := observed.table.local_requirement()) is None:
        return ""
    return Notice(f"it would refuse the new rows of other sites, because {unmet.cause}", unmet.remedy).text


def _inherited(plan: Plan) -> dict[str, str] | None:
    """Return a digest of each part of the layout that the replicated table had when this table joined its generation.

    A later replacement uses them to tell the settings that came from the source from those that local users have made. They are
    carried from state to state, and are None while the layout is unknown. What the source announces with ALTER statements counts
    as inherited there too, so that it can follow another source later.
    """
    last, listing = plan.observed.state, plan.observed.listing
    if last is None or last.layout.inherited is None:
        layout = listing.layout or plan.new_layout
        return layout.digests() if layout else None
    latest = latest_announcement(listing.complete)
    if (own := plan.new_layout or (latest.layout if latest and latest.writer == plan.writer.label else None)) is None:
        return last.layout.inherited
    return {part: each for part, each in last.layout.inherited.items() if not is_followed(part)} | own.followed().digests()


def _rows_before_hold(plan: Plan, held: Held, tally: Tally) -> dict[Wait, int]:
    """Return the size of the affected table at the start of each hold.

    If this call leaves out the deletions of a direction, the earlier size is kept, so that new rows do not dilute the loss.
    """
    last, is_reviewed = plan.observed.state, plan.may_write and plan.observed.options.delete
    earlier = last.summary.rows_before_hold.get(Wait.WRITE) if last and not is_reviewed else None
    hold = held.by_direction.get(Wait.WRITE)
    sizes = {Wait.SEND: held.rows_before, Wait.WRITE: hold.rows_before if hold else earlier}
    return {direction: rows for direction, rows in sizes.items() if rows is not None and tally.waiting[direction]}


def _unsent_rebuild(rebuild: Rebuild | None, held: Held, tally: Tally) -> UnsentRebuild | None:
    """Return the rebuild or overwrite that the next pass must still treat as unsent, or None. `tally` is that after this pass.

    It stays unsent if some keys still wait to be sent, and it is held, may not be sent by this pass, or has left the table empty.
    In the last case, the rows that users insert next belong to it, and must not be added to the former rows.
    """
    waits = rebuild is not None and (held.withholds_rows or not rebuild.is_sendable or not tally.table_rows)
    return rebuild.unsent if rebuild and waits and tally.waiting[Wait.SEND] else None


def _cursors(plan: Plan, sends: bool) -> dict[str, int]:
    """Return the number up to which each writer's versions are processed after the pass.

    That includes this table's own change set if the pass `sends` one. A change set that was applied although earlier ones are
    missing does not advance its cursor, so that those are still applied if they arrive.
    """
    cursors = dict(plan.observed.cursors)
    for each in plan.incoming:
        # `past_gaps` are the change sets that follow missing ones.
        if each not in plan.arrivals.past_gaps:
            cursors[each.writer] = max(each.number, cursors.get(each.writer, each.number))
    if sends:
        cursors[plan.writer.label] = plan.writer.number
    return cursors


def _superseding(plan: Plan, cursors: Mapping[str, int]) -> dict[str, int]:
    """Return, by writer, the number that the table must still reach to get the successors of rows that were pruned.

    An applied change set may lack a version because a later one supersedes it. Until that arrives, the table has neither.
    """
    last, listing = plan.observed.state, plan.observed.listing
    numbers = [*(last.folder.superseding.items() if last else ())]
    numbers += (item for each in plan.incoming for item in (each.superseded_by or {}).items())
    return {writer: cn for writer, cn in listing.still_arriving(numbers).items() if cursors.get(writer, START) < cn}


def _tokens(plan: Plan, cursors: Mapping[str, int]) -> dict[str, str]:
    """Return, by writer, the random token of the pass at its new cursor, if known. It tells the branches of a fork apart."""
    observed, writer = plan.observed, plan.writer
    earlier = observed.state.folder.tokens if observed.state else {}
    known = {(each, observed.cursors.get(each)): token for each, token in earlier.items()}
    known |= {(each.writer, each.number): each.token for each in plan.incoming}
    known[writer.label, writer.number] = writer.chain[-1].token if writer.chain else ""
    return {each: token for each, number in cursors.items() if (token := known.get((each, number)))}


def _tally(decisions: Decisions, conflicts: int, checksum: Checksum) -> Tally:
    """Return the running counts of keys, rows and records after the pass, given the `conflicts` and the `checksum` before it."""
    before, totals = decisions.subject.tally, decisions.totals
    # `stored` counts all records. `writes` and `recent` count the passes and the records that later merges still cover.
    # `unchecked` counts the row versions since the last search for superseded ones.
    # `waited_to_*` counts the compared keys that waited before the pass, and `wait_to_*` those that wait after it.
    return Tally(
        keys=before.keys + totals.new_keys,
        rows=decisions.untouched_rows + totals.rows_after,
        stored=before.stored + totals.updated_records,
        writes=before.writes + 1,
        recent=before.recent + totals.updated_records,
        waiting_rows=decisions.untouched_waiting_rows + totals.waiting_rows,
        table_rows=decisions.implied_rows + totals.written - totals.overwritten - totals.removed,
        unchecked=before.unchecked + totals.sent + decisions.inputs.reader.count,
        conflicts=conflicts + totals.new_conflicts - totals.ended_conflicts,
        checksum=checksum + Checksum(rows=totals.counted_rows, hashes=totals.counted_hashes),
        waiting={
            Wait.SEND: before.waiting.get(Wait.SEND, 0) - totals.waited_to_send + totals.wait_to_send,
            Wait.WRITE: before.waiting.get(Wait.WRITE, 0) - totals.waited_to_write + totals.wait_to_write,
        },
    )


def _sums_before(observed: Observation) -> tuple[int, Checksum]:
    """Return how many row versions had lost a conflict before this pass, and the checksum of the table.

    The state normally has both. If an earlier release has stored it without them, the records are scanned.
    """
    evaluator, tally = observed.lookup.evaluator, observed.tally
    if not tally.keys or (tally.conflicts is not None and tally.checksum is not None):
        return tally.conflicts or 0, tally.checksum or Checksum()
    records = row_decisions.current_records(observed.records.of_state(observed.state).node)
    [sums] = evaluator.collect(evaluator.run_few(row_totals.count_records(records))).to_pylist()
    return sums["conflicts"], Checksum(rows=sums["rows"], hashes=int(sums["hashes"]))
