"""Explanations: why a change is missing, how it travelled, and what changed between rounds."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cntext
from pfspark.errors import LakeError, UsageError
from pfspark.lake.context import LakeContext, When
from pfspark.lake.queries import to_dataframe
from pfspark.lake.reading.snapshots import check_org_exists, check_queryable, open_reader
from pfspark.lake.record_queries import check_if_empty, query_records
from pfspark.model.constants import HIERARCHY, ReplicaStatus
from pfspark.model.output_schemas import RECORD_SCHEMAS, JsonRecord
from pfspark.model.units import unknown_name
from pfspark.query.folders import folder_refs
from pfspark.query.json_records import of_row
from pfspark.query.lookup import Lookup
from pfspark.query.reader import SnapshotReader
from pfspark.replication.state import organizations, times
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error

if TYPE_CHECKING:
    from pfspark.query.reporting.event_log import EventLog
    from pfspark.query.reporting.html_report import Page

logger = logging.getLogger(__name__)


class Diagnostics:
    """The `Lake` methods that explain the state of replication."""

    _context: LakeContext

    def why(
        self,
        item: str | None = None,
        *,
        folder: str | None = None,
        store: str | None = None,
        as_of: When = None,
        org: str | None = None,
    ) -> DataFrame:
        """Explain whether changes have reached a store, why not, and what happens next.

        For a store of another host, the result shows what this lake has sent to it and what it last reported.

        Args:
            item: Item name, change number (`PFS1:7`), CNSet or `@EDIT_ID`. Requires `folder`. Defaults to all missing
                changes.
            folder: Limit the result to this folder path or ID.
            store: Limit the result to this store.
            as_of: Round number or time to query. Defaults to the current state.
            org: Limit the result to this organization. Required with other filters if the lake has several.

        Returns:
            A DataFrame with one row per replica and range of changes that share an explanation.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        from pfspark.query.explain.reasons import SORT

        return _sorted_plan("why", SORT, *_why(self._context, item, folder, store, as_of, org))

    def trace(self, item: str, *, folder: str, store: str | None = None, as_of: When = None, org: str | None = None) -> DataFrame:
        """Trace an item's changes as they are numbered, sent, delivered, lost, requested and applied.

        A host lists only the events at its own stores, including the reports that they received about other hosts.

        Args:
            item: Item name, change number (`PFS1:7`), CNSet or `@EDIT_ID`.
            folder: Folder path or ID.
            store: Limit the result to this store.
            as_of: Round number or time to query. Defaults to the current state.
            org: Organization name. Optional if the lake has only one.

        Returns:
            A DataFrame with one row per event.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        return to_dataframe(
            self._context, "hop", trace_records(self._context, item, folder=folder, store=store, as_of=as_of, org=org)
        )

    def report(self, as_of: When = None, *, org: str | None = None) -> Page:
        """Build an offline HTML report of replica state, gaps and activity.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            org: Organization name. Optional if the lake has only one.

        Returns:
            A page that renders in a notebook. Its `html` attribute contains the document.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        from pfspark.query.reporting.html_report import page

        org = self._context.resolve_org(org)
        return page(check_org_exists(open_reader(self._context, as_of, org), org), org)

    def diff(self, before: When, after: When = None, *, org: str | None = None) -> DataFrame:
        """Compare hierarchies, replica lists, replica status, applied changes and gaps between two rounds.

        Args:
            before: Earlier round number or time.
            after: Later round number or time. Defaults to the current state.
            org: Limit the result to this organization.

        Returns:
            A DataFrame with one row per difference.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        from pfspark.query.state.diff import SORT

        return _sorted_plan("diff", SORT, *_diff(self._context, before, after, None, None, org))


def why_records(
    context: LakeContext,
    item: str | None = None,
    *,
    folder: str | None = None,
    store: str | None = None,
    as_of: When = None,
    org: str | None = None,
) -> Iterator[JsonRecord]:
    """Return the result of `Lake.why` as JSON records, one per replica and range of changes."""
    from pfspark.query.explain import lake_queries

    return lake_queries.why_records(*_why(context, item, folder, store, as_of, org))


def describe_unlisted(context: LakeContext, store: str, folder: str, *, as_of: When = None, org: str | None = None) -> str | None:
    """Return why a store misses nothing of a folder if it is on none of this lake's copies of its replica list, or else None."""
    lists = [each["replicas"] for each in query_records(context, "folders", as_of, org=org, folder=folder)]
    listed = sorted({peer for each in lists for peer, status in each.items() if status == ReplicaStatus.ACTIVE})
    if not listed or store in listed:
        return None
    return (
        f"{store} gets nothing of {folder}, because it is not on its replica list ({', '.join(listed)}). For a table, that "
        f"follows from `sites` in the organization's file, and from what the calls of {store} leave out."
    )


def trace_records(
    context: LakeContext, item: str, *, folder: str, store: str | None = None, as_of: When = None, org: str | None = None
) -> Iterator[JsonRecord]:
    """Return the result of `Lake.trace` as JSON records, in chronological order."""
    from pfspark.query.explain import lake_queries
    from pfspark.query.explain.hops import involves_store

    org = context.resolve_org(org, store)
    hops = lake_queries.trace_item(open_reader(context, as_of, org), org, folder, item, partial(_candidate_sources, context, org))
    return (record for record in hops if involves_store(record, store))


def diff_records(
    context: LakeContext,
    before: When,
    after: When = None,
    *,
    store: str | None = None,
    folder: str | None = None,
    org: str | None = None,
) -> Iterator[JsonRecord]:
    """Return the result of `Lake.diff` as JSON records, ordered by organization, store and folder.

    `store` and `folder` limit the result. `folder` is an ID, or the folder's path at either time.
    """
    from pfspark.query.state import diff

    reader, differences = _diff(context, before, after, store, folder, org)
    return check_if_empty(
        context, (of_row("diff", row) for row in reader.replication.evaluator.records(differences, diff.SORT)), store, after, org
    )


def event_logs(context: LakeContext, as_of: When = None, *, org: str | None = None) -> Iterator[EventLog]:
    """Return an Exchange-style replication event log for each organization."""
    from pfspark.query.reporting import event_source

    return event_source.logs(open_reader(context, as_of, org))


def _why(
    context: LakeContext, item: str | None, folder: str | None, store: str | None, as_of: When, org: str | None
) -> tuple[SnapshotReader, DataFrame]:
    """Check the arguments of `Lake.why`, and return the snapshot's reader with the graph node of the explanations."""
    from pfspark.query.explain import lake_queries

    if item is not None and folder is None:
        raise UsageError(f"Item {item!r} requires a folder. Specify it with --folder (folder= in Python).")
    if {store, folder} != {None}:
        org = context.resolve_org(org, store)
    reader = open_reader(context, as_of, org)
    if org is not None:
        check_org_exists(reader, org)
    return reader, lake_queries.why(reader, org, store, folder, item)


def _candidate_sources(context: LakeContext, org: str, number: int, requests: Sequence[JsonRecord]) -> list[JsonRecord]:
    """Return the sources considered for a round's backfill requests, or none if maintenance removed that round's state."""
    from pfspark.query.explain import lake_queries

    try:
        return lake_queries.candidate_sources(open_reader(context, number, org), requests)
    except (LakeError, *SPARK_ERRORS) as error:
        if isinstance(error, LakeError) or as_damage_error(error):
            logger.info("The state of round %d is no longer available: %r", number, error)
            return []
        raise


def _diff(
    context: LakeContext, before: When, after: When, store: str | None, folder: str | None, org: str | None
) -> tuple[SnapshotReader, DataFrame]:
    """Return the reader of the state at `after`, and the graph node of its differences from the state at `before`."""
    from pfspark.query.folders.paths import folder_paths
    from pfspark.query.state import diff

    check_queryable(context, store, org)
    old, new = open_reader(context, before, org), open_reader(context, after, org)
    at, evaluator = {**old.at, **new.at}, new.replication.evaluator
    earlier, later = (reader.replication.restricted(organizations(at)) for reader in (old, new))
    if folder is None:
        differences = evaluator.run(diff.changed(earlier, later))
    else:
        folder_ids = Relation.of(({"folder": each} for each in _matching_folders((new, old), folder)), "folder string")
        # `restricted` does not filter the `stores` table, from which the hierarchy's replica list is derived.
        differences = evaluator.matching(
            evaluator.run(diff.changed(earlier.restricted(folder_ids), later.restricted(folder_ids))), folder_ids
        )
    if store is not None:
        differences = evaluator.matching(differences, Relation.of([{"store": store}], "store string"))
    return new, diff.describe(
        differences.node, paths=folder_paths(later), earlier_paths=folder_paths(earlier), times=times(at).node
    )


def _sorted_plan(kind: str, order: Sequence[str], reader: SnapshotReader, node: DataFrame) -> DataFrame:
    """Build the DataFrame for the graph `node`, sorted by `order`, with the columns of `kind` records."""
    rows = reader.replication.evaluator.user_dataframe(node)
    return rows.orderBy(*map(F.asc_nulls_last, order)).select(*struct(RECORD_SCHEMAS[kind].ddl).names)


def _matching_folders(readers: Sequence[SnapshotReader], folder: str) -> set[str]:
    """Return the folders that have the given path or ID at any store in any of the snapshots.

    Raises:
        UsageError: If there is none.
    """
    if folder == HIERARCHY:
        return {folder}
    lookups = [(Lookup.of(reader.replication), reader.folder_names) for reader in readers]
    viewers = [(lookup, org, store) for lookup, orgs in lookups for org in orgs for store in folder_refs.stores_of(lookup, org)]
    if cntext.is_number(folder):
        folder_ids = {folder for lookup, _ in lookups if lookup.exists("folder_properties", folder=folder)}
    else:
        folder_ids = {each for viewer in viewers for each in folder_refs.folders_at_path(*viewer, folder)}
    if not folder_ids:
        raise unknown_name(
            "the folder", folder, sorted({path for viewer in viewers for path in folder_refs.similar_paths(*viewer, folder)})
        )
    return folder_ids
