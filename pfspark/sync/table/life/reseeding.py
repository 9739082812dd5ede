"""Relate a table's records to the generations of its folder, and move a pass into the generation in which it works.

A *difference* is what a reseed sends instead of all rows if its generation extends the last one: the rows that differ from the
records.
"""

from __future__ import annotations

from dataclasses import replace

from pfspark.errors import RefusedError, UsageError
from pfspark.rules import row_checks, row_decisions
from pfspark.rules.change_sets import START
from pfspark.rules.row_decisions import Wait
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.life import Action, key_choice
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.state.pass_state import State

MAX_INHERITED_WRITERS = 8
"""The most writers that a generation inherits. Their change sets are never merged, so the next rebuild sends all rows."""


def with_state(observed: Observation, state: State | None) -> Observation:
    """Return the observation with another state of the records. Nothing is stored."""
    return replace(observed, progress=replace(observed.progress, state=state))


def is_founded_here(observed: Observation) -> bool:
    """Return whether the folder's current generation was started by this site, with a reseed or a drop."""
    generation = observed.listing.generation
    return generation is not None and generations.store_of(generation.founder) == observed.request.store.name


def has_lost_inherited_rows(observed: Observation) -> bool:
    """Return whether this site has sent a rebuild as a difference to earlier rows, which the folder no longer has.

    A concurrent reseed, drop or pruning at another site deletes those rows, even if it then loses to this site's rebuild. No
    other site can take the table until it is sent again in full.
    """
    generation, state = observed.listing.generation, observed.state
    is_own = bool(generation and state and state.folder.generation == generation and is_founded_here(observed))
    return is_own and not observed.listing.has_inherited_rows


def follows_drop(state: State | None, generation: Generation | None) -> bool:
    """Return whether the table that `state` describes has since been dropped at some site.

    If so, the folder's `generation` does not continue that table: any rows in it belong to a new table of the same name.
    """
    # A retired state was stored after a drop. Otherwise compare generation numbers: `last_drop` is that of the latest earlier
    # generation that was a drop (0 if none), and `order_of(...)[0]` is that of the state's generation.
    return state is not None and (
        state.is_retired or bool(generation and generation.last_drop > generations.order_of(state.folder.generation)[0])
    )


def has_lost_reseed(state: State | None, generation: Generation | None) -> bool:
    """Return whether this table's reseed has lost to the folder's `generation`, whose founder had not heard of it."""
    if not (state and state.folder.generation and generation) or state.folder.generation == generation:
        return False
    # A generation's `seen` has the writers that its founder had heard from.
    return state.folder.generation.founder == state.folder.writer and state.folder.writer not in generation.seen


def has_edits_unseen_by_reseed(observed: Observation) -> bool:
    """Return whether another site's reseed has discarded edits that this table had sent, because it had not seen them.

    The result is False if these edits include an overwrite, because that was only a rival of the other site's rebuild.
    """
    state, generation = observed.state, observed.listing.generation
    if state is None or generation is None or state.folder.generation == generation or is_founded_here(observed):
        return False
    own = (each.manifest for each in observed.listing.all_sets if each.manifest.writer == state.folder.writer)
    unseen = [each for each in own if each.has_had_versions and each.follows(generation.seen)]
    return bool(unseen) and not any(each.overwrite for each in unseen)


def after_interrupted_reseed(observed: Observation) -> Observation:
    """Correct the observed state if a pass has sent a reseed of this table, but was interrupted before it recorded that.

    The state then describes the version of the table that was sent, so that the same rebuild is not detected again. In any other
    case the observation is returned unchanged. Nothing is stored.
    """
    table, state, generation = observed.table, observed.state, observed.listing.generation
    if not (table and state and generation and is_founded_here(observed)):
        return observed
    if generation == state.folder.generation or generation.is_dropped:  # the reseed is recorded, or it is a drop
        return observed
    sent = [each for each in observed.listing.complete if each.writer == generation.founder and each.source == observed.source]
    if not sent:
        return observed
    last = max(sent, key=lambda each: each.number)
    state = state.after_unrecorded_reseed(table, last)
    # If the reseed has sent only the rows that differ from the records, and nothing since, these records are still those of the
    # new generation. Otherwise the state stays in the former one, and the pass rebuilds the records from the folder.
    has_sent_only_reseed = last.previous == START
    if has_sent_only_reseed and generation.extends(state.folder.generation, state.folder.cursors):
        state = state.in_generation(generation, generation.founder)
    # The pass looks for edits since the state's commit, which has changed, so the history must reach that one.
    return with_state(replace(observed, table=table.with_history_of(last.commit)), state)


def in_extending_generation(observed: Observation) -> Observation | None:
    """Move this table into a new generation without replacing it, if the reseed has sent only a difference that fits it.

    Return the observation with its state in that generation, so that the difference is applied like ordinary edits. Return None
    if there is no such generation, its rows have not all arrived, the table has unsent edits or was dropped, or the call does not
    receive deletions.
    """
    state, listing, generation, options = observed.state, observed.listing, observed.listing.generation, observed.options
    if not (state and generation and generation.extends(state.folder.generation, state.folder.cursors) and listing.is_seeded):
        return None
    if has_unsent_edits(observed) or follows_drop(state, generation) or not (options.receives and options.delete):
        return None
    return with_state(observed, state.in_generation(generation, generations.new_writer(observed.request.store.name)))


def has_unsent_edits(observed: Observation) -> bool:
    """Return whether users may have changed rows that no pass has sent. That is assumed if the log does not show all edits."""
    return bool(observed.user_commits or observed.tally.waiting.get(Wait.SEND)) or not observed.shows_all_edits


def is_outdated(observed: Observation) -> bool:
    """Return whether the table has rows from before the latest reseed, so that it must be replaced instead of merged.

    Sending them would bring back what the reseed has removed. If the state does not show the current generation, the markers in
    the table's history and the change sets that it has sent are the evidence. A table that was never synchronized is not
    outdated, unless it is an unedited copy of a superseded folder.
    """
    request, table, listing, state = observed.request, observed.table, observed.listing, observed.state
    if table is None or observed.options.reset or (state and state.folder.generation == listing.generation):
        return False
    if table.is_unwritten and state is None:
        return False
    if is_unedited_copy(observed) and state is None and listing.complete:
        return True
    if listing.generation is None:
        return False
    markers = [each.marker for each in table.history.commits if (each.marker or "").startswith(request.marker_prefix)]
    sent_in = [each.manifest.generation for each in listing.all_sets if each.manifest.source == observed.source]
    if listing.generation in sent_in or any(request.is_own_marker(each, listing.generation) for each in markers):
        return False
    # Any trace of an earlier sync makes the table outdated. A site that has lost its data may have lost these traces too.
    return bool(state or markers or sent_in or observed.incarnation > 1)


def is_unedited_copy(observed: Observation) -> bool:
    """Return whether the table was filled from a folder that another one has superseded, and has had no commit since.

    Such a table is replaced instead of merged, because the sites that wrote its rows send them to the new folder.
    """
    copied, table = observed.attempt.unedited_copy, observed.written_table
    return bool(copied and table and table.commit == copied.commit)


def has_reusable_records(observed: Observation) -> bool:
    """Return whether a rebuilt table can be sent as a difference to its records, instead of in full.

    The records must be reliable and have exactly the versions that the folder has, with none left to write here. Only then do
    they describe what the other sites have. The new generation must also not inherit too many writers.
    """
    state, listing = observed.state, observed.listing
    if state is None or state.is_in_doubt or observed.progress.abandoned or state.folder.incarnation != observed.incarnation:
        return False
    inherited, has_all = _inheritable(observed), not any(each.manifest.follows(state.folder.cursors) for each in listing.sets)
    is_settled = has_all and listing.has_all_versions(inherited) and not state.tally.waiting.get(Wait.WRITE)
    # Records with keys need writers to inherit, and the reverse. Otherwise the records and the folder disagree.
    return is_settled and len(inherited) <= MAX_INHERITED_WRITERS and bool(inherited) == bool(state.tally.keys)


def _inheritable(observed: Observation) -> dict[str, int]:
    """Return the cursor of each writer that has sent rows. A new generation that sends only a difference inherits these."""
    writers = {each.manifest.writer for each in observed.listing.sets if each.manifest.versions}
    return {writer: number for writer, number in observed.cursors.items() if writer in writers}


def enter_generation(observed: Observation, action: Action) -> Observation:
    """Return the observation, adjusted so that the later steps carry out `action`.

    A pass that reseeds starts a new generation. One that exchanges edits keeps its state, unless that belongs to another
    generation. One that replaces the table treats it as missing and never synchronized, so that all replicated rows are written.
    The real table and state then move to `outdated_table` and `former_state`.

    Raises:
        UsageError: If the table to reseed from does not exist.
        RefusedError: If it is damaged, or lacks the key on which the call insists.
    """
    observed, state = replace(observed, action=action), observed.state
    if action in (Action.RESEED, Action.SEND_DIFFERENCE):
        return _start_generation(observed)
    if action is Action.SYNCHRONIZE and (state is None or state.folder.generation == observed.listing.generation):
        return observed
    forgotten = replace(with_state(observed, None), former_state=state)
    if action is Action.SYNCHRONIZE:
        return forgotten
    # What remains is REPLACE, which keeps the limits of the call, and REFILL and ADOPT, which take all rows regardless of them.
    attempt = observed.attempt if action is Action.REPLACE else observed.attempt.taking_all()
    return replace(forgotten, attempt=attempt, table=None, outdated_table=observed.table, rebuild=None)


def _start_generation(observed: Observation) -> Observation:
    """Return the observation for a pass that reseeds, as if its new generation already existed. Nothing is sent yet.

    A full reseed sets the state aside, so that every row is sent. One that sends only the difference keeps the records, and
    compares all rows with them. Raise UsageError if the table does not exist, and RefusedError if it is damaged.
    """
    state, generation = observed.state, next_generation(observed)
    if observed.table is None:
        raise UsageError(
            f"Table {observed.request.name.shown} does not exist. Nothing was changed. Create it with the rows to send."
        )
    if state and observed.is_repaired and observed.options.reseed:
        commands = observed.request.commands
        raise RefusedError(
            f"Table {observed.request.name.shown} was not reseeded, because it has lost rows that the other sites still have. "
            f"Nothing was changed. To give these up, replicate it as usual and approve their deletion first. To discard this "
            f"table's rows, and take the replicated ones, {commands.repeat('--refill')}."
        )
    key_choice.check_new_key(observed, key := key_choice.key_for_reseed(observed))
    if observed.rebuild:
        generation = generation.model_copy(update={"micros": observed.rebuild.micros})
    if observed.action is Action.RESEED:
        started = replace(with_state(observed, None), former_state=state, former_layout=observed.listing.layout)
    else:
        assert state is not None
        generation = generation.model_copy(
            update={"full_copy": generations.full_copy_of(state.folder.generation), "inherits": _inheritable(observed)}
        )
        started = with_state(observed, state.before_any_commit().in_generation(generation, generation.founder))
    return replace(started, new_key=key, listing=observed.listing.at_least(generation))


def next_generation(observed: Observation) -> Generation:
    """Return the generation that a reseed or a drop at this site starts. Nothing is stored.

    It says which changes of each writer this table has had, so that the other sites can tell which of theirs would be discarded.
    """
    own = observed.state.folder.generation if observed.state else None
    return generations.next_generation(observed.request.store.name, observed.listing.generation, own, _applied_versions(observed))


def _applied_versions(observed: Observation) -> dict[str, int]:
    """Return, for each writer, the number up to which the table has applied its versions.

    That is the writer's cursor, but lower if a received version still waits to be written. Everything that this site has sent
    counts as applied.
    """
    applied, evaluator = dict(observed.cursors), observed.lookup.evaluator
    if observed.tally.has_waiting_keys:
        records = row_decisions.current_records(observed.records.stored_in(observed.state).node)
        # Each row has a writer (`origin`) and the number (`cn`) of its first version that is not written here.
        for row in evaluator.collect(row_checks.first_unwritten(records)).to_pylist():
            applied[row["origin"]] = min(applied.get(row["origin"], 0), row["cn"] - 1)
    for each in sorted((each.manifest for each in observed.listing.all_sets), key=lambda each: each.number):
        if each.store == observed.request.store.name:  # these came from this table, or from the one that it has replaced
            applied[each.writer] = each.number
    return applied
