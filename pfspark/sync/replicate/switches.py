"""Keep a table's commits from before a switch of its writers apart from those after it, with a pass that ends at the switch.

A former writer sends its last commits that way. After a failure, they may exist only there. A site that has become a writer finds
its stray edits that way, if no change feed tells them from the later ones.
"""

from __future__ import annotations

from dataclasses import replace

from pfspark.rules.row_decisions import Wait
from pfspark.sync.control.holds import Holds
from pfspark.sync.table.comparing.reviews import Write
from pfspark.sync.table.life.commit_times import true_times
from pfspark.sync.table.life.observation import Observation, observe
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.supervisor import Supervisor
from pfspark.sync.table.table_pass import run_pass


def version_at_switch(observed: Observation, holds: Holds) -> int | None:
    """Return the table's version at the last switch, if a pass that ends there is due.

    None is due if the table is to be replaced. The review of that replacement then finds its unsent edits.
    """
    request, state = observed.request, observed.state
    if not (observed.table and request.stray_periods) or observed.options.is_repair:
        return None
    if state and (state.folder.generation != observed.listing.generation or state.table.listed != request.name.listed):
        return None
    return _last_stray_version(observed) if request.is_writer else _last_version_as_writer(observed, holds)


def pass_until(version: int, observed: Observation, supervisor: Supervisor) -> Observation | None:
    """Make a pass that only sends, and ends at a version of the table.

    Return the observation for the table's usual pass, or None if that must wait, because it would mix the edits of both sides.
    """
    attempt, request, holds = observed.attempt, observed.request, supervisor.holds
    if not request.commands.options.sends:
        send = request.commands.with_direction("both").repeat()
        cause = "it has unsent commits from when this site was a writer, and this call only receives. Nothing was changed"
        supervisor.log.report(Notice(cause, f"To send them, {send}"))
        return None
    sending = attempt.going("send")
    as_writer = replace(request, options=sending.options, is_writer=True, asked=None)
    run_pass(replace(sending, request=as_writer, last_version=version), replace(supervisor, holds=holds.of_sending()))
    if _holds_edits(holds) or observed.options.dry_run or request.store.is_rolled_back():
        return None
    with request.store.new_pass():
        return observe(attempt, request.store.current())


def _last_version_as_writer(observed: Observation, holds: Holds) -> int | None:
    """Return the version at which the site's writing has ended, if edits up to it are unsent or held."""
    earlier, state = _versions_before(observed, observed.request.stray_periods[-1].start), observed.state
    edits = {each.commit.version for each in observed.user_commits if not each.marker} & earlier
    if state is None:
        return max(earlier) if edits and max(edits) > _last_version_in_use(observed) else None
    if edits or (state.table.commit and observed.has_all_commits and _holds_edits(holds)):
        return max(earlier, default=state.table.commit.version if state.table.commit else None)
    return None


def _last_version_in_use(observed: Observation) -> float:
    """For a table whose records are lost, return the last version that it has sent.

    That is infinite if it has never sent, or if a pass has written it since the switch, and so has had the chance to send.
    """
    sent = [each.manifest.commit.version for each in observed.listing.sets if each.manifest.source == observed.source]
    earlier = _versions_before(observed, observed.request.stray_periods[-1].start)
    is_written_since = any(each.marker and each.commit.version not in earlier for each in observed.new_commits)
    return max(sent) if sent and not is_written_since else float("inf")


def _last_stray_version(observed: Observation) -> int | None:
    """Return the version at which the site has become a writer, if only a pass that ends there can find its stray edits."""
    table, state, end = observed.table, observed.state, observed.request.stray_periods[-1].end
    assert table is not None and end is not None
    if not (state and observed.options.sends and observed.has_stray_commits) or (state.table.key and table.has_feed):
        return None
    version = max(_versions_before(observed, end), default=table.commit.version)
    return version if version < table.commit.version and observed.has_all_commits else None


def _versions_before(observed: Observation, micros: int) -> set[int]:
    assert observed.table is not None
    times = true_times(observed.table, observed.new_commits, observed.state)
    return {version for version, each in times.items() if each < micros}


def _holds_edits(holds: Holds) -> bool:
    return Wait.SEND in holds.health.holds or Write.STRAY_EDITS.is_held(holds)
