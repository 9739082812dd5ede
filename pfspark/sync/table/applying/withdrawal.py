"""End a fork of the table's own change sets, by withdrawing the branch that it has sent since its lake was restored.

The table still has the edits of that branch. The recovery that follows sends them again, now that it knows the other branch.

An empty change set closes the branch that stays. Its number is above those of both, and it names the range in between as
`withdrawn`. Each table whose cursor lies in that range then takes all change sets again, because it may have applied the wrong
branch.
"""

from __future__ import annotations

import uuid
from collections.abc import Sequence

from pyspark.sql import DataFrame

from pfspark.rules.change_sets import START
from pfspark.sync.table.change_sets import batches, forks, generations, rewriting
from pfspark.sync.table.change_sets.forks import Fork
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.manifests import Link, Manifest
from pfspark.sync.table.delta.history import Match
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.remedies import Commands, keep_replicating
from pfspark.sync.table.state.pass_state import UnsentRebuild


def own_fork(observed: Observation) -> Fork | None:
    """Return a fork among the change sets that this table has sent, if there is one."""
    label = observed.state and observed.state.writer
    is_own = (each for each in observed.listing.forks if each.writer == label or each.sets[0].source == observed.source)
    return next(is_own, None)


def describe_fork(fork: Fork, commands: Commands) -> Notice:
    """Return the notice for a table whose changes wait until a fork has ended."""
    store = generations.store_of(fork.writer)
    cause = f"the changes of site {store} must wait, because it was restored and has sent others before it could catch up"
    if_stuck = f"If that fails, choose the site whose table all others are to get, go there and {commands.reseed()}"
    merges = f"Once it has caught up, its next call that sends merges both. {keep_replicating(commands)}"
    return Notice(cause, f"{merges}. {if_stuck}")


def withdraw(observed: Observation, fork: Fork) -> bool:
    """Withdraw the table's branch of a fork in one commit. Return False if that is unknown, or the rest has not all arrived."""
    listing = observed.listing
    withdrawn = _branch_to_withdraw(observed, fork)
    kept = sorted((each for each in fork.sets if each not in withdrawn), key=lambda each: each.number)
    if not (withdrawn and _is_one_history(listing, fork, kept)):
        return False
    end = max(observed.cursors.get(fork.writer, START), *(each.number for each in fork.sets)) + 1
    closing = _closing_manifest(kept, end, {(fork.number, end), *(one for each in withdrawn for one in each.withdrawn)})
    posts = [batches.posts(listing.lookup.evaluator.spark.range(0), closing)]
    if merged := [each for each in withdrawn if each.previous < fork.number and each in listing.complete]:
        posts.append(_part_before(listing, merged, fork.number))
    _remember_overwrite(observed, withdrawn, kept)
    rewriting.post_instead(observed.request.store, listing, posts, withdrawn)
    return True


def _remember_overwrite(observed: Observation, withdrawn: Sequence[Manifest], kept: Sequence[Manifest]) -> None:
    """Store a withdrawn overwrite as unsent if the other branch has a rival, to whose rows it must not be added."""
    state, overwrites = observed.state, [each.overwrite for each in withdrawn if each.overwrite and not each.key]
    is_stored = state in observed.records.states
    if state and is_stored and not state.unsent_rebuild and overwrites and any(each.overwrite for each in kept):
        observed.records.append(state.with_unsent(UnsentRebuild(micros=max(each.micros for each in overwrites))))


def _branch_to_withdraw(observed: Observation, fork: Fork) -> list[Manifest]:
    """Return the change sets whose edits the table can send again, or none.

    A branch that an earlier withdrawal has kept stays. Otherwise the state names the table's branch. Without one, it is the
    latest that ends with a commit of the table.
    """
    branches = fork.branches
    for branch in branches:
        if any(above == fork.number for each in branch for above, _ in each.withdrawn):
            return [each for each in fork.sets if each not in branch]
    token = observed.state.tokens.get(fork.writer) if observed.state else None
    recorded = [branch for branch in branches if token in {link.token for each in branch for link in fork.links_of(each)}]
    candidates = recorded or [each for each in branches if _is_from_table(observed, each[-1])]
    return max(candidates, key=lambda each: each[-1].commit.version, default=[])


def _is_from_table(observed: Observation, manifest: Manifest) -> bool:
    table = observed.table
    return table is not None and table.with_history_of(manifest.commit).history.match(manifest.commit) is Match.SAME


def _is_one_history(listing: Listing, fork: Fork, sets: Sequence[Manifest]) -> bool:
    """Return whether some change sets agree, and continue the writer's from the fork without a gap."""
    reached = fork.number
    for each in sorted((each for each in sets if each in listing.complete), key=lambda each: each.previous):
        reached = max(reached, each.number) if each.previous <= reached else reached
    return bool(sets) and reached == sets[-1].number and not forks.find_forks(sets)


def _closing_manifest(kept: Sequence[Manifest], number: int, withdrawn: set[tuple[int, int]]) -> Manifest:
    """Describe the empty change set that follows those which are `kept`. Its chain has theirs, to disagree with the withdrawn."""
    last = kept[-1]
    chain = forks.joined_chain(kept) or (Link(last.number, ""),)
    same = last.model_dump(include={"writer", "key", "columns", "source", "commit", "generation", "held", "has_all_edits"})
    return Manifest(
        **same, format=4, id=uuid.uuid4().hex, previous=last.number, number=number, versions=0,
        chain=(*chain, Link(number, forks.new_token())), withdrawn=tuple(sorted(withdrawn)),
    )  # fmt: skip


def _part_before(listing: Listing, merged: Sequence[Manifest], number: int) -> DataFrame:
    """Return the posts of the versions up to a `number`, which a compaction has `merged` with those of the withdrawn branch."""
    versions = batches.open_batches(listing, merged, listing.schema(merged)).with_values().where(f"cn <= {number}")
    whole = rewriting.rewritten_manifest(listing, merged, versions.count(), {})
    update = {
        "number": number,
        "has_all_edits": False,
        "chain": tuple(each for each in whole.chain if each.number <= number),
        "approved": tuple(each for each in whole.approved if each[1] <= number),
        "withdrawn": tuple(each for each in whole.withdrawn if each[1] <= number),
        "overwrite": whole.overwrite if whole.overwrite and whole.overwrite.number <= number else None,
    }
    return batches.posts(versions, whole.model_copy(update=update))
