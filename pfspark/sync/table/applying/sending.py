"""Submit the table's edits to the folder, as one change set."""

from __future__ import annotations

import uuid
from collections.abc import Iterator

from pfspark.model.command_lines import run_sql
from pfspark.model.units import counted
from pfspark.rules.row_decisions import Wait
from pfspark.spark.execution.evaluator import FEW_ROWS
from pfspark.sync.table.change_sets import batches
from pfspark.sync.table.change_sets.manifests import HeldDeletions, Manifest, Overwrite, format_for
from pfspark.sync.table.change_sets.stubs import StubSet
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.deletion_limit import Held
from pfspark.sync.table.comparing.doubled_rows import may_have_updated
from pfspark.sync.table.comparing.oversized_rows import checking_sizes
from pfspark.sync.table.comparing.values import outgoing_versions
from pfspark.sync.table.delta import layouts
from pfspark.sync.table.delta.undo import restore_statements
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.notices import PassLog
from pfspark.sync.table.planning import layout_source
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows.sizing import is_bulk
from pfspark.sync.table.state.pass_state import State


def has_change_set(plan: Plan, decisions: Decisions, held: Held) -> bool:
    """Return whether the pass has anything to tell the other sites.

    That can be changed rows, new columns, a new layout, the start of a generation, or a new count of the deletions that are held
    here. A table that is missing or about to be replaced sends nothing.
    """
    has_news = (
        decisions.totals.sent or plan.must_announce or _held_deletions(plan.observed, held) != plan.observed.announced_deletions
    )
    return plan.observed.table is not None and bool(has_news or plan.new_layout)


def send(plan: Plan, decisions: Decisions, held: Held, state: State, stubs: StubSet | None, log: PassLog) -> bool:
    """Submit the table's changed rows and their manifest to the folder, from which they replicate to the other sites.

    Return False if there is nothing to send. `state` is the one that the pass is going to store. Any `stubs` are submitted in the
    same commit. After deletions, this also notes how to undo them. Raise OversizedRowError if a row is too large.
    """
    if not has_change_set(plan, decisions, held):
        if stubs:
            plan.observed.request.store.submit_rows(stubs.posts(decisions.evaluator.spark))
        return stubs is not None
    observed, writer, table = plan.observed, plan.writer, plan.observed.table
    assert table is not None
    generation, former_layout = observed.listing.generation, observed.former_layout
    if former_layout and table.name.columns is not None:  # it may describe columns that have just left the list
        former_layout = layouts.restricted(former_layout, table.schema, table.detail.local_columns)
    overwrite = _overwrite(plan, decisions.totals.sent)
    # Bounds stay in the lake for good. They are keys or other values of rows, which must be erasable.
    has_bounds, removed = observed.listing.folder.erase_within is False, decisions.inputs.removed
    has_updates = decisions.totals.sent_deletions > 0 and may_have_updated(observed, has_new_rows=decisions.totals.sent_rows > 0)
    manifest = Manifest(
        format=format_for(plan.columns.key, generation, table.name.listed, overwrite),
        id=uuid.uuid4().hex,
        writer=writer.label,
        previous=writer.previous,
        number=writer.number,
        versions=decisions.totals.sent,
        key=plan.columns.key,
        columns=table.schema.jsonValue(),
        source=observed.source,
        commit=table.commit,
        approved=((writer.floor, writer.number),) if held.sends_approved else (),
        generation=generation,
        held=_held_deletions(observed, held),
        layout=plan.new_layout,
        term=layout_source.next_term(observed) if plan.new_layout else 0,
        former_layout=former_layout.digests() if former_layout else None,
        overwrite=overwrite,
        rows=decisions.implied_rows,
        shared=decisions.shared if decisions.totals.sent else None,
        removed=None if removed is None or (removed and not has_bounds) else (*removed,),
        is_keyless=observed.request.is_keyless and not plan.columns.key,
        has_updates=None if plan.columns.key else has_updates,
        has_all_edits=state.has_sent_all_edits,
        chain=writer.chain,
        listed=table.name.listed,
    ).with_marks_erased(writer.number if plan.columns.key and decisions.totals.sent_erased_keys else None)
    # A hint for the submission: few versions are sent, and their rows are either already read or come from a small table.
    is_few = manifest.versions <= FEW_ROWS and (decisions.inputs.packed is not None or not is_bulk(table.estimated_rows))
    log.reports.progress(0, manifest.versions)
    with checking_sizes(batches.posts(outgoing_versions(decisions), manifest, has_bounds=has_bounds)) as posts:
        edits = posts.unionByName(stubs.posts(posts.sparkSession)) if stubs else posts
        observed.request.store.submit_rows(edits, expect_few=is_few and not stubs)
    log.reports.progress(manifest.versions, manifest.versions)
    if not (observed.rebuild and decisions.implied_rows):  # a rebuild that leaves rows is most likely no accident
        log.undo_advice += _undo_advice(observed, decisions.totals.sent_deletions)
    return True


def _overwrite(plan: Plan, versions: int) -> Overwrite | None:
    """Return the manifest's note that its row `versions` (a count) come from a rebuild or an overwrite, or None if they do not.

    The note has the time of the rebuild and the changes that the table had seen, by which other sites detect concurrent rebuilds.
    A reseed needs none, because its generation says the same.
    """
    observed = plan.observed
    if observed.rebuild is None or observed.rebuild.is_load or plan.starts_generation or not versions:
        return None
    own = {each.writer: each.number for each in plan.writer.change_sets}
    unsent, last = observed.rebuild.unsent, max(plan.writer.change_sets, key=lambda each: each.number, default=None)
    return Overwrite(
        micros=observed.rebuild.micros,
        number=plan.writer.number,
        seen={**observed.cursors, **own},
        redefines=bool(unsent and unsent.redefines),
        follows_omissions=bool(unsent and unsent.follows_edits and last and not last.has_all_edits),
    )


def _held_deletions(observed: Observation, held: Held) -> HeldDeletions | None:
    """Return the announcement that tells the other sites how many deletions this site holds back for approval.

    It is a new one, with the next sequence number, if the count has changed and this call sends deletions or resets the table.
    Otherwise it is the last one, or None if there has been none.
    """
    options, last = observed.options, observed.announced_deletions
    count = hold.deletions if (hold := held.by_direction.get(Wait.SEND)) else 0
    if not (options.sends and (options.delete or options.reset)) or count == (last.count if last else 0):
        return last
    return HeldDeletions(sync=observed.announcer, sequence=last.sequence + 1 if last else 1, count=count)


def _undo_advice(observed: Observation, deletions: int) -> Iterator[str]:
    """Yield the statement that brings back the rows which a user has deleted since the last pass.

    `deletions` is the number that this pass has sent. Nothing is yielded if the last pass held outgoing deletions, because its
    version of the table already lacks the held rows.
    """
    state, table = observed.state, observed.table
    if deletions and table and state and state.table.commit and Wait.SEND not in state.summary.held and observed.user_commits:
        yield (
            f"Deleted {counted(deletions, 'row')}. To undo all changes since the last pass, including those that arrive from "
            f"other sites, {run_sql(restore_statements(table, state.table.commit))}."
        )
