"""The phase that enters gaps in the backfill array and requests them from the best source."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from pyspark.sql import DataFrame

from pfspark.model.round_data import RoundInputs
from pfspark.replication.phases.delivery import Delivery, Inbox, Tasks
from pfspark.replication.phases.ingestion import Edits
from pfspark.replication.phases.state_update import DirtyState
from pfspark.rules import backfill, source_ranking
from pfspark.rules.dataframe_ops import in_folders, union_all
from pfspark.spark.graph.dag import phase


@dataclass(frozen=True, kw_only=True)
class Gaps:
    """The missing ranges and the requests for them."""

    timed_gaps: DataFrame
    """The gaps that a peer can supply, each with the time at which its request is due."""
    requests: DataFrame
    """The ranges that are requested in this round, each with its source."""
    backfill_array: DataFrame
    """The backfill array after these requests."""
    events: DataFrame
    """New rows of `backfill`: the detected gaps and the requests."""


@phase
def request_backfill(
    inputs: RoundInputs, delivery: Delivery, tasks: Tasks, inbox: Inbox, dirty_state: DirtyState, edits: Edits, clock: DataFrame
) -> Gaps:
    """Enter new gaps in the backfill array, and request each due gap from its best source.

    If the policy says so, a replica whose status request is answered requests its gaps before they are due. So does one for which
    the status of a peer was read, because another host is unreachable.
    """
    detected, timed_gaps = detect_gaps(dirty_state.coverage, replicas=edits.replicas, clock=clock)
    answering = backfill.answering_peers(
        timed_gaps, inquiries=tasks.inquiries, current=inbox.current, replicas=edits.replicas, clock=clock
    )
    read = backfill.read_peers(timed_gaps, current=inbox.current)
    choose = partial(
        choose_sources, gaps=timed_gaps, contacts=delivery.contacts, stores=inputs.stores, links=inputs.links, clock=clock
    )
    chosen = union_all(
        choose(backfill.due_now(timed_gaps), source_ranges=backfill.preferring(dirty_state.source_ranges, peers=read)),
        choose(
            backfill.due_early(timed_gaps, answering=answering, read=read),
            source_ranges=backfill.reported_by(dirty_state.source_ranges, peers=union_all(answering, read)),
        ),
    )
    requests = backfill.with_retry_time(backfill.unless_suspended(chosen, lists=dirty_state.lists, clock=clock), clock=clock)
    events = backfill.events(detected, requested=requests, clock=clock)
    return Gaps(
        timed_gaps=timed_gaps,
        requests=requests,
        backfill_array=backfill.record_requests(detected, requested=requests),
        events=events,
    )


def detect_gaps(coverage: DataFrame, *, replicas: DataFrame, clock: DataFrame) -> tuple[DataFrame, DataFrame]:
    """Return all gaps, and those that a peer can supply, each with the time at which its request is due."""
    detected = backfill.record_gaps(backfill.missing(coverage), replicas=replicas, clock=clock)
    return detected, backfill.with_due_time(detected, clock=clock)


def choose_sources(
    wanted: DataFrame,
    *,
    gaps: DataFrame,
    source_ranges: DataFrame,
    contacts: DataFrame,
    stores: DataFrame,
    links: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Assign each `wanted` gap to its best source. The ranking considers all `gaps` of the replica, whether wanted or not."""
    offers = source_ranking.offered_ranges(in_folders(source_ranges, wanted))
    ranked = source_ranking.rank(
        in_folders(gaps, wanted), offers=offers, contacts=contacts, stores=stores, links=links, clock=clock
    )
    return source_ranking.choose(wanted, ranked=ranked, offers=offers)
