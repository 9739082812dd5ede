"""Simulate changes and outages from the current state of a lake, without modifying it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.config.files.documents import Document
from pfspark.errors import RefusedError, UsageError
from pfspark.lake.context import LakeContext, When, time_of
from pfspark.lake.queries import to_dataframe
from pfspark.lake.reading.holdings import Holdings, drain_at_host, pending_edits
from pfspark.lake.reading.snapshots import check_org_exists, open_reader
from pfspark.model.constants import HIERARCHY, MAX_TIME
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.folders import folder_refs
from pfspark.query.folders.paths import folder_paths, with_paths
from pfspark.query.reader import SnapshotReader
from pfspark.query.state import store_state
from pfspark.replication.head import Head
from pfspark.replication.state import organizations
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

if TYPE_CHECKING:
    from pfspark.sim.whatif import Progress

WITH_STEPS = "with the steps"
"""The name of the variant that the `steps` argument defines."""


class WhatIf:
    """The simulation methods of `Lake`."""

    _context: LakeContext

    def whatif(
        self,
        steps: Document | None = None,
        *,
        variants: Mapping[str, Document] | None = None,
        until: When | timedelta,
        as_of: When = None,
        org: str | None = None,
    ) -> DataFrame:
        """Simulate changes or outages without modifying the lake.

        Args:
            steps: Path or mapping in scenario syntax (`steps`, `faults`, `links`, `policy`, `profile`). Times are relative
                to the last round.
            variants: Additional alternatives by name, each in the format of `steps`.
            until: End time, or a timedelta after the last round.
            as_of: Round number or time to query. Defaults to the current state.
            org: Organization name. Optional if the lake has only one.

        Returns:
            A DataFrame with one row for the baseline and one per alternative.

        Raises:
            ScenarioError: If the steps are invalid.
            UsageError: If `until` is not after the last round, a variant uses the baseline's name, or the organization
                cannot run.
            RefusedError: If the organization has stores at other hosts.
        """
        return to_dataframe(
            self._context, "whatif", whatif_records(self._context, steps, variants=variants, until=until, as_of=as_of, org=org)
        )

    def drain(
        self,
        store: str,
        *,
        until: When | timedelta = timedelta(days=7),
        as_of: When = None,
        org: str | None = None,
        progress: Callable[[timedelta, timedelta], object] = lambda done, total: None,
    ) -> JsonRecord:
        """Simulate removing all replicas from a store, without modifying the lake.

        A host simulates nothing. It reads the lakes of its peers, and counts only the copies that it finds there.

        Args:
            store: Store name.
            until: End time, or a timedelta after the last round.
            as_of: Round number or time to query. Defaults to the current state.
            org: Organization name. Optional if the lake has only one.
            progress: Called with the completed and total simulated time.

        Returns:
            A `drain` record. `empty` is the time the store becomes empty, or None if that does not happen by `until` or
            more folders are `coming`. `lost_now` and `waiting` describe the changes and edits that an immediate shutdown
            would lose. At a host, `unread` names the hosts that could not be read, and `reported` has the part of `lost_now`
            that they last reported having.

        Raises:
            UsageError: If the store is unknown or `until` is not after the last round.
            RefusedError: If the store is retired and still has replicas.
        """
        from pfspark.lake.reading import whatif_baseline

        context = self._context
        org = context.resolve_org(org, store)
        reader = check_org_exists(open_reader(context, as_of, org), org)
        if (topology := reader.hosts.get(org)) and (topology.peers or topology.stores[store] != topology.local):
            return drain_at_host(reader, org, store, _end_time(context, reader, org, until))
        holdings = Holdings(reader.replication.restricted(organizations([org])), org, store, reader.folder_names[org])
        removal_steps = [
            {"at": "0m", "remove_replica": {"store": store, "folder": row["folder"], "replica": store}}
            for row in holdings.replicas
            if row["is_listed"] and row["has_peer"]
        ]
        end = _end_time(context, reader, org, until)
        released = whatif_baseline.released_replicas(
            reader, org, end, removal_steps, head=_head(context, as_of), progress=progress
        )
        return holdings.record(reader.at[org], end, [each for each in released if each["store"] == store])


def whatif_records(
    context: LakeContext,
    steps: Document | None = None,
    *,
    variants: Mapping[str, Document] | None = None,
    until: When | timedelta,
    as_of: When = None,
    org: str | None = None,
    label: str = "steps",
    progress: Progress = lambda done, total: None,
) -> Iterator[JsonRecord]:
    """Return the result of `Lake.whatif` as JSON records.

    `label` names a mapping in error messages. `progress` is called with the completed and total simulated time.
    """
    org = context.resolve_org(org)
    reader = open_reader(context, as_of, org)
    if org in reader.hosts and (peers := reader.hosts[org].peers):
        raise RefusedError(
            f"Cannot simulate organization {org!r}: a simulation needs all stores in one lake, and some are at "
            f"{', '.join(peers)}. Describe the change in a scenario file and run `pfspark play`."
        )
    end = _end_time(context, reader, org, until)
    from pfspark.lake.reading import whatif_baseline

    documents = {**({} if steps is None else {WITH_STEPS: steps}), **(variants or {})}
    return whatif_baseline.simulate(reader, org, end, documents, label=label, head=_head(context, as_of), progress=progress)


def _head(context: LakeContext, as_of: When) -> Head | None:
    return context.runner.head() if as_of is None else None


def _end_time(context: LakeContext, reader: SnapshotReader, org: str, until: When | timedelta) -> datetime:
    """Return the end time of a simulation. A duration counts from the organization's last round.

    Raise UsageError if the end is not after that round or the organization cannot run.
    """
    if org not in reader.policies:
        raise UsageError(context.config_errors.get(org, f"Organization {org!r} cannot run. Run `pfspark status` for details."))
    now = start = reader.at[org]
    if not reader.has_run[org]:  # as in `run`, a duration then counts from the last edit
        start = max(now, pending_edits(reader.replication, organizations([org]))["latest"] or now)
    end = min(start + until, MAX_TIME) if isinstance(until, timedelta) else time_of(until)
    if end is None or end <= now:
        raise UsageError(
            f"Invalid end time {until}. Use a positive duration or a time after the last round ({now:%Y-%m-%dT%H:%M:%SZ})."
        )
    return end


def editing_stores(
    context: LakeContext, org: str | None = None, as_of: When = None, *, folders: Collection[str] | None = None
) -> dict[str, str]:
    """Map folder paths and IDs to a store that has a replica, at which to edit the replica list. `folders` defaults to all."""
    name = context.resolve_org(org)
    state = check_org_exists(open_reader(context, as_of, name), name).replication.restricted(organizations([name]))
    editors = state.evaluator.run(_first_stores(with_paths(store_state.replicas(state), paths=folder_paths(state))))
    if folders is not None:
        names = Relation.of(({"name": folder_refs.normalize(each)} for each in folders), "name string")
        editors = state.evaluator.matching(editors, names)
    return {row["name"]: row["store"] for row in state.evaluator.records(editors, ["name"])}


@rule("name string, store string")
def _first_stores(replicas: DataFrame) -> DataFrame:
    named = replicas.where(F.col("folder") != HIERARCHY).select("store", F.explode(F.array("folder", "path")).alias("name"))
    return named.groupBy("name").agg(F.min("store").alias("store"))
