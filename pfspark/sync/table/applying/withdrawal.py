"""End a fork of the table's own change sets, by withdrawing all branches but the first.

The table still has the edits that it has sent since its lake was restored. The recovery that follows sends them again, now that
it knows the first branch. What the table does not show is posted again under a new writer: the versions that have lost a
conflict, and any branch that another restore has undone.

An empty change set closes the branch that stays. Its number is above those of all, and it names the range in between as
`withdrawn`. Each table whose cursor lies in that range then takes all change sets again, because it may have applied the wrong
branch.
"""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from typing import NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules import row_versions
from pfspark.rules.change_sets import START
from pfspark.rules.row_versions import or_empty
from pfspark.sync.table.change_sets import batches, forks, generations, rewriting
from pfspark.sync.table.change_sets.forks import Fork
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.manifests import Link, Manifest
from pfspark.sync.table.delta.history import Match
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.remedies import Commands, keep_replicating
from pfspark.sync.table.state.parts import UnsentRebuild


def own_fork(observed: Observation) -> Fork | None:
    """Return a fork among the change sets that this table has sent, if there is one."""
    label = observed.state and observed.state.folder.writer
    own_forks = (each for each in observed.listing.forks if each.writer == label or each.sets[0].source == observed.source)
    return next(own_forks, None)


def describe_fork(fork: Fork, commands: Commands) -> Notice:
    """Return the notice for a table whose changes wait until a fork has ended."""
    store = generations.store_of(fork.writer)
    cause = f"the changes of site {store} must wait, because it was restored and has sent others before it could catch up"
    if_stuck = f"If that fails, choose the site whose table all others are to get, go there and {commands.reseed_there()}"
    merges = f"Once it has caught up, its next call that sends merges both. {keep_replicating(commands)}"
    return Notice(cause, f"{merges}. {if_stuck}")


class Withdrawal(NamedTuple):
    """How a `fork` ends: the branch that is `kept`, the `others`, and those of these that a restore has `undone` in the table."""

    fork: Fork
    kept: Sequence[Manifest]
    others: Sequence[Sequence[Manifest]]
    undone: Sequence[Sequence[Manifest]]


def plan_withdrawal(observed: Observation, fork: Fork) -> Withdrawal | None:
    """Choose the branch of a fork that stays, normally the oldest. Return None if change sets have yet to arrive."""
    branches = fork.branches
    # A branch that an earlier withdrawal has kept (`closed`) stays again. The others were then withdrawn already, or come from
    # this table, so none counts as undone.
    closed = [each for each in branches if any(above == fork.number for one in each for above, _ in one.withdrawn)]
    kept = min(closed or branches, key=lambda each: (each[-1].commit.micros, each[-1].number, each[-1].id))
    others = [each for each in branches if each != kept]
    undone = [] if closed else [each for each in others if not _is_in_table(observed, fork, each)]
    are_whole = others and all(observed.listing.is_whole(each, after=fork.number) for each in (kept, *undone))
    return Withdrawal(fork, kept, others, undone) if are_whole else None


def withdraw(observed: Observation, withdrawal: Withdrawal) -> None:
    """End a fork in one commit: close the kept branch, delete the others, and post again what only they have."""
    listing, (fork, kept, others, undone) = observed.listing, withdrawal
    withdrawn = [each for each in fork.sets if each not in kept]
    # The closing change set gets a number above the cursor and all branches, so that the withdrawn range includes them all.
    end = max(observed.cursors.get(fork.writer, START), *(each.number for each in fork.sets)) + 1
    closing = _closing_manifest(kept, end, {(fork.number, end), *(one for each in withdrawn for one in each.withdrawn)})
    posts = [batches.posts(listing.lookup.evaluator.spark.range(0), closing)]
    if merged := [each for each in withdrawn if each.previous < fork.number and each in listing.complete]:
        posts.append(_part_before(listing, merged, fork.number))
    for branch in others:
        posts += _under_new_writer(listing, fork, branch, only_losers=branch not in undone)
    _remember_overwrite(observed, [each for branch in others if branch not in undone for each in branch], kept)
    rewriting.post_instead(observed.request.store, listing, posts, withdrawn)


def _remember_overwrite(observed: Observation, withdrawn: Sequence[Manifest], kept: Sequence[Manifest]) -> None:
    """Mark a withdrawn overwrite of a table without a key as unsent, if the kept branch has an overwrite too.

    The next pass then treats it as an overwrite again. As plain insertions, its rows would be added to those of the other one.
    """
    state, overwrites = observed.state, [each.overwrite for each in withdrawn if each.overwrite and not each.key]
    is_stored = state in observed.records.states
    if state and is_stored and not state.table.unsent_rebuild and overwrites and any(each.overwrite for each in kept):
        observed.records.append(state.with_unsent(UnsentRebuild(micros=max(each.micros for each in overwrites))))


def _is_in_table(observed: Observation, fork: Fork, branch: Sequence[Manifest]) -> bool:
    """Return whether the table has the edits of a branch, according to its state or else to its history."""
    table, token, last = observed.table, observed.state and observed.state.folder.tokens.get(fork.writer), branch[-1].commit
    if token in {link.token for each in branch for link in fork.links_of(each)}:
        return True
    return table is not None and table.with_history_of(last).history.match(last) is Match.SAME


def _under_new_writer(listing: Listing, fork: Fork, branch: Sequence[Manifest], *, only_losers: bool) -> list[DataFrame]:
    """Return the posts that save the versions of a withdrawn branch, as a change set of a new writer, or none if it has none.

    Superseded versions are left out. With `only_losers`, only those that have lost a conflict are saved, because the table still
    has the others, and sends them again.
    """
    evaluator, sets = listing.lookup.evaluator, [each for each in branch if each in listing.complete]
    of_others = [each for each in listing.complete if each.writer != fork.writer]
    if not sets or (only_losers and not of_others):
        return []
    schema = listing.schema([*sets, *of_others])
    versions = batches.open_batches(listing, [*sets, *of_others], schema).versions()
    heads = evaluator.run(row_versions.conflicts(versions.node) if only_losers else row_versions.undominated(versions.node))
    wanted = heads.frame(evaluator.spark).where((F.col("origin") == fork.writer) & (F.col("cn") > fork.number))
    if not (count := wanted.count()):
        return []
    last = sets[-1]
    manifest = Manifest(
        **last.model_dump(include={"number", "key", "commit", "generation", "listed"}), format=last.format, id=uuid.uuid4().hex,
        writer=generations.new_writer(last.store), previous=START, versions=count, columns=schema.jsonValue(), source=last.id,
        is_mixed=any(each.is_mixed or each.table_schema != schema for each in sets), approved=((START, last.number),),
    )  # fmt: skip
    rows = batches.open_batches(listing, sets, schema).with_values().join(wanted, [*row_versions.IDENTITY], "left_semi")
    # A version supersedes the earlier ones of its own writer implicitly. Under a new writer, it must list them as predecessors.
    before_fork = F.struct(F.lit(fork.writer).alias("origin"), F.lit(fork.number).cast("bigint").alias("cn"))
    rows = rows.withColumn("predecessors", F.array_append(or_empty(F.col("predecessors")), before_fork))
    return [batches.posts(rows, manifest.with_marks_erased(*(each.erased_up_to for each in sets)))]


def _closing_manifest(kept: Sequence[Manifest], number: int, withdrawn: set[tuple[int, int]]) -> Manifest:
    """Return the manifest of the empty change set that ends the `kept` branch, and announces the `withdrawn` ranges."""
    last = kept[-1]
    # It repeats the chain of the kept branch, so that a withdrawn change set which arrives later still shows as a fork.
    chain = forks.joined_chain(kept) or (Link(last.number, ""),)
    same = last.model_dump(include={"writer", "key", "columns", "source", "commit", "generation", "held", "has_all_edits"})
    return Manifest(
        **same, format=4 if last.listed is None else last.format, listed=last.listed, id=uuid.uuid4().hex,
        previous=last.number, number=number, versions=0,
        chain=(*chain, Link(number, forks.new_token())), withdrawn=tuple(sorted(withdrawn)),
    )  # fmt: skip


def _part_before(listing: Listing, merged: Sequence[Manifest], number: int) -> DataFrame:
    """Return the posts that save the versions up to the fork's `number`, which compaction has `merged` into withdrawn sets."""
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
