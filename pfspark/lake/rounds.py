"""Running replication rounds and reporting their results."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import UsageError
from pfspark.lake.context import LakeContext, When, time_of
from pfspark.lake.editing.deletion_warnings import warn_about_lost_posts
from pfspark.lake.publishing import RoundPublisher
from pfspark.lake.reading.display import progress_display
from pfspark.lake.reading.snapshots import open_reader
from pfspark.lake.wrappers.type_checks import ListOf
from pfspark.model.constants import MAX_TIME
from pfspark.model.keys import STORE_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import NOW, counted
from pfspark.query import json_records
from pfspark.query.state import status, store_state
from pfspark.replication.round_result import RoundResult
from pfspark.replication.round_times import last_round_times
from pfspark.spark.graph.dag import rule
from pfspark.spark.jobs import round_progress
from pfspark.spark.scratch.scopes import scope
from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)


class Rounds:
    """The `Lake` methods that run rounds."""

    _context: LakeContext

    def round(self, now: When = None, dry_run: bool = False, disconnected: ListOf[str] = ()) -> RoundResult:
        """Run one replication round for all organizations that have work due.

        An idle round commits nothing. An organization whose clock is ahead of `now` runs at its next due time.
        A host first pulls from its peers, and logs a warning for each one that it cannot read. A warning is also logged
        for each folder whose deletion discarded local posts or modifications that the deleting store had not seen.
        A long round shows its phase in a terminal or notebook, unless `PFSPARK_PROGRESS` is `off`.

        Args:
            now: Time of the round. Defaults to the system time.
            dry_run: Compute the round without committing it.
            disconnected: Stores that neither send nor receive.

        Returns:
            The result, with the `round` number (None if idle or a dry run), the `turns` (time per organization) and new row
            `counts` per table.

        Raises:
            UsageError: If a time is invalid.
            OtherWriterError: If another writer holds the lake.
            ViolationError: If a round would violate an invariant.
        """
        context = self._context
        with _disconnecting(context, disconnected), round_progress.reporting(progress_display()):
            result = context.runner.round(context.checked_time(now), dry_run=dry_run)
        warn_about_lost_posts(context, result)
        return result

    def explain_round(self, now: When = None, disconnected: ListOf[str] = ()) -> list[JsonRecord]:
        """Return the Spark plans of gap detection and source ranking for the round that would run. Commits nothing.

        Args:
            now: Time of the round. Defaults to the system time.
            disconnected: Stores that neither send nor receive.

        Returns:
            One `query_plan` record for each step, with its row counts and its physical plan in `plan`. A step that has no
            input in this round is planned on placeholders.

        Raises:
            UsageError: If `now` is invalid.
        """
        from pfspark.query.explain import round_plans  # imports every rule, which short commands do not need

        return self._context.runner.preview(self._context.checked_time(now), frozenset(disconnected), round_plans.explain)

    def run(
        self,
        until: When | timedelta = None,
        until_quiet: bool = False,
        progress: Callable[[RoundResult], object] | None = None,
        disconnected: ListOf[str] = (),
        on_idle: Callable[[Mapping[str, datetime]], object] = lambda due: None,
        *,
        flush: bool = False,
        publish: str | os.PathLike[str] | None = None,
    ) -> int:
        """Run replication rounds.

        Without `until`, `until_quiet` or `flush`, runs in real time until interrupted. Long rounds show their progress as in
        `round`.

        Args:
            until: Run without waiting up to a time, for a timedelta after the last round, or through all work due by
                `"now"`.
            until_quiet: Run without waiting until no work is pending. May advance the organization's clock past the system
                time. A host stops earlier if only timeouts remain and a peer is unreachable or has not pulled its messages.
            progress: Called with the result of each round.
            disconnected: Stores that neither send nor receive.
            on_idle: Called with each organization's next due time when waiting in real time.
            flush: Run at the system time: ingest the pending edits, send all unsent changes without waiting for their cycle,
                hierarchy first, and deliver what links without a delay allow. A warning is logged if suspension or a closed
                schedule holds changes back.
            publish: A target to which `Lake.publish` writes after each round, or once if none is due. A failure is logged, and
                the next publication repairs it.

        Returns:
            The number of rounds run.

        Raises:
            UsageError: If a time is invalid, or `flush` is combined with an option that advances the clock. Also if the clock
                of a host would move more than a day past the system time, unless the lake was opened with `ahead`.
            OtherWriterError: If another writer holds the lake.
            ViolationError: If a round would violate an invariant.
            RefusedError: After the last round, if the target of `publish` is refused.
        """
        context, until_now = self._context, until == NOW
        if flush and (until_quiet or not (until is None or until_now)):
            raise UsageError("A flush runs at the system time. Omit --until and --until-quiet, or --flush.")
        offline = frozenset(disconnected)
        end = _after_last_round(context, until) if isinstance(until, timedelta) else None if until_now else time_of(until)
        count, publisher = 0, RoundPublisher(context, publish)

        def when_idle(due: Mapping[str, datetime]) -> None:
            publisher.when_idle()
            on_idle(due)

        if flush:
            context.runner.exchange.reset()
            results = context.runner.flush()
        else:
            results = context.runner.run(end, until_quiet, by_now=until_now, ahead=context.allow_ahead, on_idle=when_idle)
        display, may_wait = progress_display(), not (end or until_quiet or until_now or flush)
        while True:
            with _disconnecting(context, offline), round_progress.reporting(display, may_wait=may_wait):
                result = next(results, None)
            if result is None:
                if flush:
                    _warn_about_unsent(context)
                publisher.finish()
                return count
            count += 1
            with scope():
                warn_about_lost_posts(context, result)
                if progress:
                    progress(result)
                publisher.after_round()

    def status(self, org: str | None = None) -> dict[str, Any]:
        """Summarize the state of the lake.

        Args:
            org: Limit the result to this organization.

        Returns:
            A dictionary with the keys `lake`, `round`, `at`, `next_due`, `converged`, `missing`, `edits` and `in_flight`.
            `converged` is false while edits are pending or an organization has not run or is invalid. At a host, it is
            also false unless every peer can be read and has equal replicas; the other values describe this lake.

        Raises:
            UsageError: If the named organization is unknown or its policy is invalid.
        """
        context = self._context
        reader = open_reader(context, org=org)
        summaries = reader.summary().values()
        missing, waiting, in_flight = (sum(row[name] for row in summaries) for name in ("missing", "waiting", "in_flight"))
        due = {name: json_records.format_time(due) for name, due in reader.next_due.items() if name in reader.folder_names}
        has_invalid = any(org in (None, name) for name in context.config_errors)
        converged = (
            all(row["converged"] for row in summaries) and not waiting and all(reader.has_run.values()) and not has_invalid
        )
        converged = converged and all(map(reader.equal_everywhere, reader.hosts))
        return {
            "lake": context.where, "round": reader.snapshot.row.round,
            "at": {name: json_records.format_time(at) for name, at in reader.at.items()}, "next_due": due,
            "converged": converged, "missing": missing, "edits": waiting, "in_flight": in_flight,
        }  # fmt: skip


@contextmanager
def _disconnecting(context: LakeContext, stores: Iterable[str]) -> Iterator[None]:
    """Disconnect some stores in the rounds of a block. Syncs share the runner, and would lose their messages afterwards."""
    earlier, context.runner.disconnected = context.runner.disconnected, frozenset(stores)
    try:
        yield
    finally:
        context.runner.disconnected = earlier


def _warn_about_unsent(context: LakeContext) -> None:
    """Warn about the changes that a flush has left unsent."""
    with context.pinned(context.runner.last_head()):  # the flush has just checked the lake
        lookup, orgs, stores = context.current(), context.directory("organizations"), context.directory("stores")
    may_hold_back = any(row["suspended"] for row in orgs.values()) or any(row["schedule"] is not None for row in stores.values())
    if may_hold_back or lookup.exists("folder_properties", property="schedule"):  # otherwise Spark need not be started
        for row in lookup.evaluator.records(_folders_per_store(store_state.unsent(lookup.state)), STORE_KEY):
            cause = (
                "content replication is suspended. Run `pfspark resume`"
                if orgs[row["org"],]["suspended"]
                else "the schedule is closed. Run `pfspark why` to see when they are sent"
            )
            logger.warning(
                "Store %s has not sent its changes to %s, because %s.", row["store"], counted(row["folders"], "folder"), cause
            )


@rule("org string, store string, folders bigint")
def _folders_per_store(ranges: DataFrame) -> DataFrame:
    return ranges.groupBy(*STORE_KEY).agg(F.count_distinct("folder").alias("folders"))


def _after_last_round(context: LakeContext, span: timedelta) -> datetime:
    """Add a duration to the time of the last round or, before the first round, to the latest edit or start time."""
    latest = context.tables.snapshot().latest_round_time
    if latest is None:
        starts = [row["start"] for row in context.directory("organizations").values()]
        times = (at for at in (*starts, status.last_pending_edit(context.state())) if at is not None)
        latest = max(times, default=None)
    if latest is None:
        raise UsageError(
            f"The lake at {context.where} has no organization with a start time. Create one with Lake.organization()."
        )
    return min(latest + span, MAX_TIME)


def clocks_ahead(context: LakeContext, snapshot: Snapshot | None = None) -> dict[str, timedelta]:
    """Return the offset of each organization whose clock is ahead of the system time, by default in the latest round.

    These clocks never move backward, so new edits wait for the organization's next cycle.
    """
    snapshot, now = snapshot or context.tables.snapshot(), datetime.now(UTC)
    if snapshot.latest_round_time is None or snapshot.latest_round_time <= now:
        return {}
    return {org: at - now for org, at in sorted(last_round_times(snapshot).items()) if at > now}


def time_before_last_round(context: LakeContext, at: datetime, store: str, *, org: str | None = None) -> timedelta:
    """Return how far a time precedes the last round of a store's organization, or zero if it does not."""
    name, snapshot = context.resolve_org(org, store), context.tables.snapshot()
    if snapshot.latest_round_time is None or at >= snapshot.latest_round_time:
        return timedelta(0)
    return max(last_round_times(snapshot).get(name, at) - at, timedelta(0))


def round_records(context: LakeContext, result: RoundResult) -> Iterator[JsonRecord]:
    """Yield the refusals of a round or restore, then its messages. At a host, these include the messages that it pulled."""
    if result.state is not None and "receipts" in result.outputs:  # a restore neither refuses nor sends
        yield from json_records.refusals(
            result.state, result.outputs["receipts"], lambda: context.tables.snapshot().relation("edits", cache=True)
        )
        yield from json_records.messages(result.state, result.outputs["messages"])
