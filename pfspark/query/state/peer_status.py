"""Descriptions of a host's peers, from `host` and `status` records. Commands import this module before Spark starts."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from pfspark.model.command_lines import run
from pfspark.model.units import counted, show_span

SYNC_UNKNOWN = "sync with other hosts unknown"


def is_sync_unknown(status: Mapping[str, Any]) -> bool:
    """Return whether the hosts that could be read agree, but another one could not be read."""
    return status.get("equal_everywhere", False) is None


def is_current(peer: Mapping[str, Any], *, is_in_sync: bool = False) -> bool:
    """Return whether this lake has pulled all of a peer's messages, and the peer needs none of this lake's."""
    return peer["lag_rounds"] == 0 and (is_in_sync or not peer["awaited"])


def describe(peer: Mapping[str, Any], *, is_in_sync: bool = False) -> str:
    """Describe how far this lake and a peer have read each other, from a record that was just made.

    The lag is known only if the peer's ledger was read for that record, so what the peer has pulled is dated with the system
    time. `is_in_sync` says that the replicas of all hosts are equal. Messages that the peer has yet to pull then bring it no
    change.
    """
    if peer["lag_rounds"] is None:
        problem = {False: "unreachable", True: "refused", None: "not contacted"}[peer["reachable"]]
        if not peer["read_until"]:
            return f"{problem}, never read"
        return f"{problem}, last read as of {peer['read_until'][:16].replace('T', ' ')}"
    lag = f"{counted(peer['lag_rounds'], 'round')} unread for {_span(peer['lag_s'])}"
    progress = "had received every change" if is_in_sync else "had not pulled the latest messages"
    outgoing = f"{progress} as of {datetime.now(UTC):%Y-%m-%d %H:%M}"
    return ", ".join([lag] * bool(peer["lag_rounds"]) + [outgoing] * bool(peer["awaited"])) or "no lag"


def overdue(peer: Mapping[str, Any], age: timedelta, lake: str) -> Iterator[str]:
    """Yield the error of a `lake`'s `host` record, and a message for each direction in which messages have waited for `age`."""
    host = peer["host"]
    if peer["error"]:
        yield peer["error"]
    if peer["lag_rounds"] and peer["lag_s"] >= age.total_seconds():
        rounds = counted(peer["lag_rounds"], "round")
        remedy = f"Check the schedule of `replicate` here, or {run('run', '--until', 'now', '--lake', lake)}."
        yield f"Host {host} has {rounds} that this lake has not pulled for {_span(peer['lag_s'])}. {remedy}"
    if peer["awaited"] and not peer["error"] and peer["awaited_s"] >= age.total_seconds():
        remedy = "Check the schedule of `replicate` or `run` there."
        yield f"Host {host} has not pulled this lake's messages for {_span(peer['awaited_s'])}. {remedy}"


def _span(seconds: int) -> str:
    return show_span(timedelta(seconds=seconds))
