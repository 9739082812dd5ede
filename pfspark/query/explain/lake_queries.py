"""`why` and `trace` on a snapshot of a lake."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import timedelta
from functools import cache

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import UsageError
from pfspark.model.command_lines import run
from pfspark.model.constants import Hop, RoundKind
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import TICK, did_you_mean
from pfspark.query import json_records
from pfspark.query.explain import hops, hosts, reasons, remote_stores, source_candidates, subjects, trace, why_queries
from pfspark.query.folders import folder_refs
from pfspark.query.folders.remote_paths import paths_at_all_stores
from pfspark.query.reader import SnapshotReader
from pfspark.query.state import store_state
from pfspark.replication import state_rebuild
from pfspark.replication.restore_history import last_restores
from pfspark.replication.state import ReplicationState, organizations
from pfspark.rules import scope
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

FIRST_ROUNDS, LAST_ROUNDS = 2, 4
"""How many of the earliest and latest backfill rounds list candidate sources in a trace. Each one loads a snapshot."""


def why(
    reader: SnapshotReader, org: str | None = None, store: str | None = None, folder: str | None = None, item: str | None = None
) -> DataFrame:
    """Return a `reasons.describe` node for the replicas that match the filters. `folder` requires `org`.

    Raises:
        UsageError: If the folder or item is unknown.
    """
    orgs = [each for each in reader.folder_names if org in (None, each)]
    context, statuses = _context(reader, orgs), hosts.read_statuses(reader)
    with hosts.mentioning_hosts(statuses):
        questions = context.state.evaluator.run(_questions(context.state, orgs, org, store, folder, item))
        findings = why_queries.compute_findings(context, questions)
        described = reasons.describe(findings.node)
        if statuses:
            findings = _at_host(context, questions, described, hosts.relation(statuses))
            described = findings.node
        if findings.is_empty and folder is not None and item is not None:
            raise _unknown_item(reader, questions.node, folder, item)
    if findings.is_empty:  # "nothing is missing" has no row that could carry these caveats
        hosts.warn_if_behind(statuses)
        hosts.warn_if_reported(statuses, org, store)
    return described


def _at_host(context: why_queries.Context, questions: Relation, described: DataFrame, statuses: Relation) -> Relation:
    """Combine the `described` findings about local stores with those about the stores of other hosts."""
    state = context.state
    local = hosts.at_local_stores(described, lists=store_state.replica_lists(state), statuses=statuses.node)
    remote = remote_stores.explain(context, questions, statuses=statuses, paths=paths_at_all_stores(state))
    return state.evaluator.run(union_all(local, remote.node))


def _questions(
    state: ReplicationState, orgs: Sequence[str], org: str | None, store: str | None, folder: str | None, item: str | None
) -> DataFrame:
    """Expand the filters of `why` to one row of `subjects.QUESTIONS` for each store and folder to explain."""
    stores = state.node("stores")
    expected = subjects.expected_replicas(store_state.replicas(state), store_state.replica_lists(state), stores=stores)
    if org is None or folder is None:
        questions = subjects.every_folder(subjects.relation((each, store, None, None) for each in orgs).node, expected=expected)
    else:
        questions = subjects.relation(
            (org, store, each, item) for each in folder_refs.resolve_query_folders(state, org, None, folder)
        ).node
        if store is None:
            questions = subjects.every_store(questions, expected=expected, stores=stores)
    return questions


def why_records(reader: SnapshotReader, described: DataFrame) -> Iterator[JsonRecord]:
    """Stream the result of `why` as JSON records."""
    return (json_records.of_row("why", row) for row in reader.replication.evaluator.records(described, reasons.SORT))


def _context(reader: SnapshotReader, orgs: Sequence[str]) -> why_queries.Context:
    """Collect the inputs of `why` for these organizations from a snapshot. History tables are read on first use."""
    state = reader.replication.restricted(organizations(orgs))
    state.replace("conditions", ())  # an outage lasts for one round

    @cache
    def history(name: str) -> Relation:
        if name != "state":
            return reader.snapshot.relation(name, cache=True)
        return state.evaluator.run_or_plan(
            state_rebuild.since_erased(_since_restored(reader, name), replicas=_since_restored(reader, "replicas"))
        )

    # The first round of an organization runs at its start time.
    now = {org: reader.at[org] if reader.has_run[org] else reader.at[org] - TICK for org in reader.folder_names}
    rounds = round_times(history("rounds").node)
    return why_queries.Context(state, history, rounds, reader.clock(now), {org: reader.grid(org) for org in orgs}, reader.at)


def _since_restored(reader: SnapshotReader, name: str) -> DataFrame:
    return state_rebuild.since_restored(
        reader.snapshot.relation(name, cache=True).node, restored=last_restores(reader.snapshot).node
    )


@rule(why_queries.ROUNDS)
def round_times(ledger: DataFrame) -> DataFrame:
    """Return the first round that each organization ran at each time."""
    times = ledger.where(F.col("kind") == RoundKind.PLAYED).select("round", F.inline("turns"))
    return times.groupBy("org", "now").agg(F.min("round").alias("round"))


def _unknown_item(reader: SnapshotReader, questions: DataFrame, folder: str, item: str) -> UsageError:
    state = reader.replication
    names = state.evaluator.collect(subjects.similar_names(questions, changes=state.node("changes")))["name"].to_pylist()
    problem = f"Unknown item or change number {item!r} in {folder}.{did_you_mean(item, names)}"
    listing = run("items", "--folder", folder, "--lake", reader.snapshot.tables.where)
    return UsageError(f"{problem} To list the items, {listing}.")


def trace_item(
    reader: SnapshotReader, org: str, folder: str, item: str, sources: Callable[[int, Sequence[JsonRecord]], Iterable[JsonRecord]]
) -> Iterator[JsonRecord]:
    """Return the `hop` records of an item.

    `sources` takes a round number and its backfill requests, and returns their `candidate_sources`.

    Raises:
        UsageError: If the folder or item is unknown, or if there are too many events.
    """
    state, evaluator, statuses = reader.replication, reader.replication.evaluator, hosts.read_statuses(reader)
    with hosts.mentioning_hosts(statuses):
        folder_ids = folder_refs.resolve_query_folders(state, org, None, folder)
    questions = subjects.relation((org, "", each, item) for each in folder_ids).node
    folders = evaluator.run(scope.distinct_folders(questions))
    tables = {name: reader.snapshot.relation(name, cache=True) for name in trace.SOURCE_TABLES}
    committed_rows = {
        name: (rows if name == "rounds" else evaluator.matching(rows, folders)).node for name, rows in tables.items()
    }
    ranges = subjects.item_ranges(questions, changes=committed_rows["changes"])
    traced = trace.trace_ranges(ranges, *committed_rows.values())
    host_inputs = {name: committed_rows[name] for name in ("messages", "state", "rounds")}
    hop_rows = evaluator.run(trace.at_host(traced, ranges=ranges, remote=state.node("remote"), **host_inputs))
    if hop_rows.is_empty:
        with hosts.mentioning_hosts(statuses):
            raise _unknown_item(reader, questions, folder, item)
    if hop_rows.estimated_rows > limits.MAX_ROWS:
        raise UsageError(f"The trace of {item!r} has more than {limits.MAX_ROWS:,} events. Specify fewer change numbers.")
    rows = evaluator.collect(hop_rows).to_pylist()
    timestamps = Relation.of(({"org": org, "now": at} for at in {row["at"] for row in rows}), "org string, now timestamp")
    rounds = evaluator.collect(evaluator.matching(evaluator.run(round_times(committed_rows["rounds"])), timestamps))
    round_at = {(org, row["now"]): row["round"] for row in rounds.to_pylist()}
    requests, candidates = defaultdict(list), defaultdict(list)
    for row in rows:
        if row["what"] == Hop.ASKED and (round_number := round_at.get((org, row["at"]))):
            requests[round_number].append(row)
    for round_number in first_and_last(requests):
        for source in sources(round_number, requests[round_number]):
            candidates[round_number, source["store"], source["folder"]].append(source)
    hosts.warn_if_behind(statuses)
    return hosts.label_hops(hops.to_records(rows, reader.folder_names, round_at, candidates, _send_intervals(reader)), statuses)


def first_and_last(rounds: Iterable[int]) -> set[int]:
    """Return the first `FIRST_ROUNDS` and the last `LAST_ROUNDS` of the round numbers."""
    ordered = sorted(rounds)
    return {*ordered[:FIRST_ROUNDS], *ordered[-LAST_ROUNDS:]}


def _send_intervals(reader: SnapshotReader) -> dict[tuple[str, str], timedelta]:
    """Return each store's send interval: its own setting, or else that of its organization's policy."""
    return {
        (row["org"], row["store"]): timedelta(seconds=row["interval_s"]) if row["interval_s"] else policy.interval
        for row in reader.replication.evaluator.collect(reader.replication.relation("stores")).to_pylist()
        if (policy := reader.policies.get(row["org"]))
    }  # fmt: skip


def candidate_sources(reader: SnapshotReader, requests: Sequence[JsonRecord]) -> list[JsonRecord]:
    """Return the sources that were considered for backfill requests of the snapshot's round, best first."""
    evaluator, requested = reader.replication.evaluator, Relation.of(requests, INTERMEDIATE_SCHEMAS["ranges"].ddl).node
    events = reader.snapshot.relation("backfill", cache=True).where(lambda column: column("round") != reader.snapshot.row.round)
    earlier_events = state_rebuild.since_restored(events.node, restored=last_restores(reader.snapshot).node)
    candidates = source_candidates.candidates(
        requested,
        reader.replication.restricted(evaluator.run(scope.distinct_folders(requested))),
        contacts=state_rebuild.contacts(reader.snapshot.relation("receipts", cache=True).node, earlier_events),
        clock=Relation.of(reader.clock(reader.at), schema_of("clock")).node,
    )
    return list(evaluator.collect(candidates).sort_by("rank").to_pylist())
