"""Gather the facts about a table as a whole, from which `life.next_action` decides. Rows are read only if it asks for that."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from pfspark.model.units import counted
from pfspark.rules import row_checks
from pfspark.rules.change_sets import START
from pfspark.rules.row_decisions import ROWS, Wait
from pfspark.sync.control.holds import Holds
from pfspark.sync.control.options import Options
from pfspark.sync.control.requests import Command
from pfspark.sync.records import digest
from pfspark.sync.table.delta.details import APPEND_ONLY
from pfspark.sync.table.life import (
    Action,
    Change,
    Facts,
    FolderChange,
    ListChange,
    Loss,
    Rivalry,
    column_lists,
    next_action,
    refusals,
    reseeding,
    verdicts,
)
from pfspark.sync.table.life.identity import RECREATED, Finding, find_change
from pfspark.sync.table.life.key_choice import key_for_reseed
from pfspark.sync.table.life.observation import Observation, Rebuild
from pfspark.sync.table.life.rivals import find_rivalry, rows_of_rival
from pfspark.sync.table.rows.sizing import lazy
from pfspark.sync.table.state import moves

_REDEFINED = (Change.REBUILT, Change.INCOMPATIBLE, Change.RECREATED)


@dataclass(frozen=True)
class Ruling:
    """What a pass does with a table, and why.

    Attributes:
        observed: The observation for which the action holds. Its state may have been carried into the folder's generation.
        basis: A digest of the versions of both sides. While it stays the same, a later pass need not count or compare again.
        loss: A description of the rows that the copies would lose, if these are too many.
    """

    action: Action
    observed: Observation
    finding: Finding
    facts: Facts
    basis: str
    loss: str = ""


def rule_on_table(
    observed: Observation, equals_replicated: Callable[[Observation], bool], holds: Holds | None = None, unequal_basis: str = ""
) -> Ruling:
    """Decide what the pass does with the table as a whole, such as exchanging edits, reseeding or holding a rebuild.

    The decision starts from the facts in the logs. Rows are counted or compared only if it depends on them, and not if an earlier
    pass has done so for the same data. `equals_replicated` makes that comparison, and `unequal_basis` identifies the data for
    which the last refusal found a difference. Without `holds`, no verdict counts. Nothing is changed.
    """
    list_change = column_lists.find_list_change(observed)
    observed = reseeding.after_interrupted_reseed(observed)
    finding = _find_table_change(observed)
    # A load only adds rows at the other sites (see `_only_feeds`), so it redefines nothing there, and has no rivals.
    is_load = finding.change in (Change.OVERWRITTEN, Change.REBUILT) and _only_feeds(observed, holds)
    if is_load and finding.rebuild:
        finding = Finding(Change.OVERWRITTEN, rebuild=replace(finding.rebuild, redefines=False))
    if finding.change is Change.NONE:
        observed = reseeding.in_extending_generation(observed) or observed
    facts, rebuilt_at = _known_facts(observed, finding, list_change, holds)
    if is_load:
        facts = replace(facts, rivalry=Rivalry.NONE, has_unapplied_rows=False)
    basis, loss = _basis(observed), ""
    while (action := next_action(facts)) in (Action.COUNT_ROWS, Action.COMPARE_ROWS):
        if action is Action.COMPARE_ROWS:
            facts = replace(facts, equals_replicated=basis != unequal_basis and equals_replicated(observed))
        elif holds and (held := holds.current.get(Wait.SEND)) and held.basis == basis and not holds.request:
            # An earlier pass has held this rebuild for the same data, and no verdict is pending, so reuse its result.
            facts, loss = replace(facts, loses_too_much=True), held.subject
        else:
            facts, loss = _with_loss(facts, observed)
    if action in (Action.SYNCHRONIZE, Action.RESEED):
        column_lists.require_listed_columns(observed, is_reseed=action is Action.RESEED)
    if rebuilt_at and facts.command is None:
        is_approved = bool(facts.loses_too_much) and facts.verdict is Command.APPROVE
        is_sendable = facts.may_send_new_rows or action is not Action.SYNCHRONIZE
        rebuild = Rebuild(rebuilt_at, finding.rebuild, is_sendable, facts.loses_too_much is not None, is_approved, is_load)
        observed = replace(observed, rebuild=rebuild)
    return Ruling(action, observed, finding, facts, basis, loss)


def _find_table_change(observed: Observation) -> Finding:
    """Return what has happened to the table as a whole since the last pass, such as a drop or a rebuild.

    If its records are missing, the only question is whether it was created again. A missing table is no change if some site's
    drop of it has been replicated.
    """
    table, state, generation = observed.table, observed.state, observed.listing.generation
    if state is None:
        is_dropped = generation is not None and generation.is_dropped
        is_new = _has_never_replicated(observed) if is_dropped else _was_rebuilt_without_records(observed)
        return RECREATED if is_new else Finding(Change.NONE)
    if table is None and reseeding.follows_drop(state, generation):
        return Finding(Change.NONE)
    return find_change(table, state, observed.new_commits)


def _only_feeds(observed: Observation, holds: Holds | None) -> bool:
    """Return whether the table only feeds the folder: it has never received rows, and its calls send rows but no deletions.

    Such a table is no copy of the replicated one. Its overwrite or rebuild is therefore a *load*, which only adds rows to the
    tables of the other sites, and is no rival of their rebuilds.
    """
    state, options, usual = observed.state, observed.options, observed.request.usual
    if state is None or state.folder.generation != observed.listing.generation:
        return False
    has_received = any(writer != state.folder.writer for writer in state.folder.cursors)
    # The overwrite was made under the `usual` options. "pull" is the stored name for only sending.
    may_do_more = options.receives or options.delete or usual.direction != "pull" or usual.delete
    return not (may_do_more or has_received or is_mirrored(observed, holds))


def is_mirrored(observed: Observation, holds: Holds | None) -> bool:
    """Return whether the table's unsent deletions were made while its deletions replicated, or are held.

    An overwrite that has begun to wait under such options goes on waiting, whatever options the later calls have.
    """
    if holds is not None and Wait.SEND in holds.health.holds:
        return True
    state = observed.state
    return bool(state and state.summary.sends_deletions and (observed.request.usual.delete or state.table.unsent_rebuild))


def _has_never_replicated(observed: Observation) -> bool:
    """Return whether a table without records has neither sent rows nor been written by a sync.

    A site that has lost its data may have lost the evidence too. There, the table counts as new only if it was created after the
    folder's generation began.
    """
    table, generation = observed.table, observed.listing.generation
    if table is None or generation is None:
        return False
    has_sent = any(each.manifest.source == observed.source for each in observed.listing.all_sets)
    if has_sent or any(each.marker for each in table.history.commits):
        return False
    first = table.history.commits[-1].commit
    return observed.incarnation == 1 or (first.version == 0 and first.micros > generation.micros)


def _is_redefined(observed: Observation, finding: Finding) -> bool:
    """Return whether the table was rebuilt here without the knowledge of the site that has started the folder's generation.

    The rebuild may be unsent, may have been sent as edits that this other site had not seen, or may be a reseed that has lost.
    """
    if finding.rebuild and finding.rebuild.redefines:
        return True
    state, generation = observed.state, observed.listing.generation
    if not (observed.table and state and generation) or state.folder.generation == generation:
        return False
    own = (each.manifest for each in observed.listing.all_sets if each.manifest.writer == state.folder.writer)
    unseen = (
        each.overwrite for each in own if each.overwrite and each.overwrite.number > generation.seen.get(each.writer, START)
    )
    return reseeding.has_lost_reseed(state, generation) or any(each.redefines for each in unseen)


def _was_rebuilt_without_records(observed: Observation) -> bool:
    """Return whether the table was recreated while this site's records were lost.

    The site has then sent rows before, but none from this table.
    """
    request, table, listing = observed.request, observed.table, observed.listing
    if table is None or table.is_unwritten or observed.incarnation == 1 or observed.options.reset:
        return False
    has_sent_rows = any(each.manifest.has_had_versions and each.manifest.store == request.store.name for each in listing.sets)
    # A manifest's `source` identifies the sending table, including its Delta ID.
    is_source = any(each.manifest.source == observed.source for each in listing.all_sets)
    has_received = any((each.marker or "").startswith(request.marker_prefix) for each in table.history.commits)
    return has_sent_rows and not (is_source or has_received or reseeding.is_unedited_copy(observed))


def _known_facts(
    observed: Observation, finding: Finding, list_change: ListChange, holds: Holds | None
) -> tuple[Facts, int | None]:
    """Return the facts about the table that the logs show without a scan, and the time of its last rebuild.

    The time is in microseconds. It is None unless the other sites may lack that rebuild.
    """
    request, state, change = observed.request, observed.state, finding.change
    folder = _folder_change(observed, change)
    rivalry, rebuilt_at = find_rivalry(observed, folder, _rebuilt_at(observed, finding))
    has_waiting_rows = bool(observed.tally.waiting.get(Wait.SEND)) or bool(state and state.summary.held)
    manifests = (each.manifest for each in observed.listing.sets)
    sent_by_others = [each for each in manifests if each.has_had_versions and each.store != request.store.name]
    has_changed = change is not Change.NONE or list_change is not ListChange.NONE
    facts = Facts(
        change=change,
        folder=folder,
        rivalry=rivalry,
        list_change=list_change,
        command=_command(observed.options),
        verdict=verdicts.on_table(observed, holds) if holds else None,
        sends=observed.options.allowed_to_send,
        never_deletes=not is_mirrored(observed, holds),
        has_key=bool(state and state.table.key),
        is_redefined=_is_redefined(observed, finding),
        # Without a state, other writers are assumed, because a lake that has lost its records may have lost their rows too.
        has_other_writers=bool(sent_by_others) or state is None or (has_changed and _has_local_rival(observed)),
        has_unsent_edits=any(each.operation for each in observed.user_commits) or has_waiting_rows,
        has_lost_inherited_rows=reseeding.has_lost_inherited_rows(observed),
        has_edits_unseen_by_reseed=reseeding.has_edits_unseen_by_reseed(observed),
        has_unapplied_rows=any(each.follows(observed.cursors) and not each.key for each in sent_by_others),
    )
    if change in (Change.REBUILT, Change.RECREATED) and not facts.has_other_writers:
        is_reusable = reseeding.has_reusable_records(observed) and _copies_accept_edits(observed)
        facts = replace(facts, has_same_definition=_has_same_definition(observed), has_reusable_records=is_reusable)
    return facts, rebuilt_at


def _has_local_rival(observed: Observation) -> bool:
    """Return whether another table of this store uses the folder too, and may have sent rows. It counts as another writer."""
    request, own = observed.request, observed.state and observed.state.folder.writer
    if not any(each.manifest.has_had_versions and each.manifest.writer != own for each in observed.listing.sets):
        return False
    return bool(moves.under_other_names(request, moves.syncs_of(request.store)))


def _command(options: Options) -> Command | None:
    """Return the repair that the user has asked for with --reset, --reseed or --refill, if any."""
    chosen = {Command.RESET: options.reset, Command.RESEED: options.reseed, Command.REFILL: options.refill}
    return next((each for each in chosen if chosen[each]), None)


def _folder_change(observed: Observation, change: Change) -> FolderChange:
    """Return what has happened to the replicated table: a drop, a reseed that makes this table outdated, or nothing.

    RESEEDED leads to the replacement of this table. It is not returned for a table that only looks outdated, because a user has
    defined it again after the reseed. That `change` is then handled like any other rebuild.
    """
    if observed.listing.generation and observed.listing.generation.is_dropped:
        return FolderChange.DROPPED
    # A redefined table counts as newer than the reseed in two cases:
    # - There is no state, because the site has lost its records. `change` then says that the folder has rows which this site sent
    #   from a former table. `is_outdated` cannot tell that, and suspects any table of a site that has lost its data.
    # - The reseed is this site's own, and its pass was interrupted before it stored the new generation in the state.
    is_newer = change in _REDEFINED and (observed.state is None or reseeding.is_founded_here(observed))
    return FolderChange.RESEEDED if reseeding.is_outdated(observed) and not is_newer else FolderChange.NONE


def _rebuilt_at(observed: Observation, finding: Finding) -> int | None:
    """Return when a user last rebuilt or overwrote the table, in microseconds, if no pass has sent that yet.

    If the history no longer has the rebuild's commit, the time that was noted with the rebuild is used. If no single commit is
    known as the rebuild, as for a table that was created again, the time of the latest commit stands in.
    """
    table = observed.table
    if not (table and observed.state):
        return None
    if finding.rebuild:
        version = finding.rebuild.version
        return (None if version is None else observed.time_of(version)) or finding.rebuild.micros
    return observed.time_of(table.commit.version) if finding.change in _REDEFINED else None


def _has_same_definition(observed: Observation) -> bool:
    """Return whether the rebuilt table has the same key, columns and layout (such as partitioning) as the replicated one.

    The other sites can then keep the definitions of their tables, and need only the rows that differ.
    """
    table, state, listing = observed.table, observed.state, observed.listing
    if not (table and state and listing.layout) or state.folder.generation != listing.generation:
        return False
    if table.schema != listing.schema(listing.complete) or key_for_reseed(observed) != state.table.key:
        return False
    # The layout must match both the source's latest one, which the folder has, and the one that older copies have inherited.
    layout, inherited = table.layout(), state.layout.inherited
    has_same_parts = layout.digests() == listing.layout.digests() and (inherited is None or layout.has_digests(inherited))
    return has_same_parts and layout.void_columns == listing.layout.void_columns


def _copies_accept_edits(observed: Observation) -> bool:
    """Return whether the other sites' tables can take updates and deletions. They cannot if the layout is append-only."""
    layout = observed.listing.layout
    return not (layout and layout.properties.get(APPEND_ONLY, "").lower() == "true")


def _basis(observed: Observation) -> str:
    """Return a digest of all that a count or a comparison depends on: the versions of both sides, the limit, key and list."""
    table, request = observed.table, observed.request
    settings = observed.options.limit, request.key, *(request.name.listed or ())
    return digest(table and (table.detail.id, table.commit.version), observed.listing.digest, *settings)


def _with_loss(facts: Facts, observed: Observation) -> tuple[Facts, str]:
    """Count how many rows the other sites would lose if their tables became this rebuilt one.

    Rows whose key is null or not unique count as lost, because they are not sent. Return the facts with `loses_too_much` and
    `has_invalid_keys` filled in, and a description of the loss for the user.
    """
    table, evaluator = observed.table, observed.lookup.evaluator
    assert table is not None
    column_lists.require_listed_columns(observed, is_reseed=True)
    is_sent_as_edits = facts.change is Change.REBUILT and facts.has_other_writers
    # Edits keep the replicated key. Only a reseed can give the table another one.
    key = observed.listing.key if is_sent_as_edits else key_for_reseed(observed)
    if key:
        refusals.require_key_after_rebuild(observed.request, table, key)
        counts = row_checks.count_valid_rows(lazy(table.hashed_rows(key), ROWS, table.estimated_rows).node)
        [(rows, valid)] = (each.values() for each in evaluator.collect(evaluator.run_few(counts)).to_pylist())
    else:
        rows = valid = table.count_rows()
    before = max(observed.tally.rows, 0 if facts.rivalry is Rivalry.NONE else rows_of_rival(observed))
    loss = Loss(before - valid, before)
    description = f"a rebuild that has lost {loss.rows:,} of {counted(loss.before, 'row')}"
    if rows > valid:
        description += f", because the key ({', '.join(key or ())}) of {counted(rows - valid, 'row')} is null or not unique"
    # After files were lost, any loss needs an approval, because it may be damage.
    loses_too_much = loss.exceeds(observed.options.limit) or (observed.is_repaired and loss.rows > 0)
    if not loses_too_much and observed.has_stray_commits:
        loses_too_much, description = True, "a rebuild with changes from a time when this site was no writer"
    return replace(facts, loses_too_much=loses_too_much, has_invalid_keys=rows > valid), description
