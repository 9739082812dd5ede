"""Choose the organizations that take part in the next round, and their round times."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from pfspark.model.constants import MAX_TIME, MIN_TIME
from pfspark.model.units import TICK
from pfspark.replication.head import Head

QUIET_HORIZON = timedelta(days=90)
"""How far ahead `run` goes when no end time is given. It exceeds every timeout, including retries."""


class PeerWork(NamedTuple):
    """What the peers of a host mean for its schedule.

    Attributes:
        unread: The organizations that have something to pull, each with the preferred time of the round.
        waiting: The organizations in which a peer is unreachable or has not pulled all messages.
    """

    unread: Mapping[str, datetime]
    waiting: frozenset[str]


def round_times_at(head: Head, peers: PeerWork, now: datetime, advance_clock: bool) -> dict[str, datetime]:
    """Return the round time of each organization that has work due by `now`, or something to pull.

    With `advance_clock`, an organization whose clock has already reached `now` also advances to its next due cycle, unless only
    the nightly expiry is pending.
    """
    round_times = {}
    for org, due in (head.due_times() | {org: head.time_of(org) for org in peers.unread}).items():
        is_due = due <= now or org in head.reconfigured or org in peers.unread
        if org not in head.last_round_at or head.last_round_at[org] < now:
            if is_due:
                round_times[org] = now
        elif is_due or (advance_clock and not head.is_quiet(org)):
            round_times[org] = head.next_cycle(org, due)
    return {org: at for org, at in round_times.items() if at <= MAX_TIME}


def round_times_of_flush(head: Head, peers: PeerWork, *, is_first: bool) -> dict[str, datetime]:
    """Return the system time for each organization that has work due, something to pull or, at first, unsent changes.

    A clock that is already ahead of the system time advances by the smallest step.
    """
    now, due_times = datetime.now(UTC), head.due_times()
    times = {org: max(now, head.last_round_at.get(org, MIN_TIME) + TICK) for org in head.policies}
    return {
        org: at
        for org, at in times.items()
        if at <= MAX_TIME
        and (
            due_times.get(org, MAX_TIME) <= at
            or org in head.reconfigured
            or org in peers.unread
            or (is_first and head.has_unsent(org))
        )
    }


def round_times_on_grid(
    head: Head, peers: PeerWork, until: datetime | None, until_quiet: bool, now: datetime | None, deadlines: dict[str, datetime]
) -> dict[str, datetime]:
    """Return each organization's next round time: the first cycle after its last round at which it has work due.

    With `now`, work that is due by then runs no later than `now`. `deadlines` keeps each organization's end time across calls.
    With `until_quiet`, no timeout expires while a peer may still reply: it would request again what is only on its way.
    """
    due_times = head.due_times(peers.waiting if until_quiet else ())
    for org, preferred in peers.unread.items():
        end = now or (until and until - head.policies[org].policy.interval)
        due_times[org] = min(each for each in (preferred, due_times.get(org), end) if each)
    round_times = {}
    for org, due in due_times.items():
        if until_quiet and head.is_quiet(org) and org not in peers.unread:
            continue
        at, last_round_at = head.next_cycle(org, due), head.last_round_at.get(org)
        if now:  # an organization whose clock has reached `now` may run one more cycle, for the work that is already due
            is_clock_ahead = last_round_at is not None and last_round_at >= now
            end = deadlines.setdefault(org, head.next_cycle(org, now) if is_clock_ahead else now)
            at = now if due <= now < at and not is_clock_ahead else at
        else:  # do not skip ahead to work that is far beyond both the system time and the organization's clock
            clock = max(datetime.now(UTC), last_round_at or head.policies[org].row["start"])
            end = until or deadlines.setdefault(org, min(at, clock) + QUIET_HORIZON)
        if at <= min(end, MAX_TIME):
            round_times[org] = at
    return round_times
