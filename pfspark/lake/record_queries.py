"""Queries of a lake that return JSON records."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from itertools import chain
from typing import Any

from pfspark.errors import UsageError
from pfspark.lake.context import LakeContext, When
from pfspark.lake.reading.snapshots import check_exists, check_queryable, open_reader, record_filter
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import did_you_mean
from pfspark.query.folders import folder_refs
from pfspark.query.json_records import RecordFilter
from pfspark.query.reader import SnapshotReader
from pfspark.replication.directory import directory, policies_of
from pfspark.spark.scratch.scopes import scoped


def _events(reader: SnapshotReader) -> Iterator[JsonRecord]:
    from pfspark.query.reporting import event_source  # imported lazily, because most commands do not need it

    return event_source.event_records(reader)


FILTERED_QUERIES: dict[str, Callable[[SnapshotReader, RecordFilter], Iterator[dict[str, Any]]]] = {
    "state": SnapshotReader.state,
    "items": SnapshotReader.items,
    "replicas": SnapshotReader.replicas,
    "folders": SnapshotReader.folders,
    "gaps": SnapshotReader.gaps,
    "referrals": lambda reader, record_filter: reader.referrals(asked=record_filter),
}
"""The record kinds whose queries push down the store and folder filter."""
UNFILTERED_QUERIES: dict[str, Callable[[SnapshotReader], Iterator[dict[str, Any]]]] = {
    "messages": SnapshotReader.messages,
    "stores": SnapshotReader.stores,
    "events": _events,
    "rounds": SnapshotReader.rounds,
    "links": SnapshotReader.links,
    "options": SnapshotReader.options,
    "edits": SnapshotReader.edits,
}
"""The record kinds that are filtered on the driver."""
KINDS = (*FILTERED_QUERIES, *UNFILTERED_QUERIES)
LOCAL_KINDS = (*FILTERED_QUERIES, "events")
"""The record kinds that a lake has only for the stores that it runs."""


class RecordQueries:
    """The `Lake` methods that return JSON records and overdue work."""

    _context: LakeContext

    def overdue(self, age: timedelta = timedelta(0), *, as_of: When = None, org: str | None = None) -> list[str]:
        """List overdue work, the problems of syncs, and organizations that cannot run.

        Args:
            age: How long work may be missing, pending or due. Measured against the system time, or the organization's clock
                with `as_of`.
            as_of: Round number or time to query. Defaults to the current state.
            org: Limit the result to this organization.

        Returns:
            One message per problem.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        reader = open_reader(self._context, as_of, org)
        _, invalid = policies_of(**directory(reader.snapshot))
        return [reason for name, reason in sorted(invalid.items()) if org in (None, name)] + list(
            reader.overdue(age, None if as_of is not None else datetime.now(UTC))
        )

    def lines(
        self, kind: str, as_of: When = None, *, org: str | None = None, store: str | None = None, folder: str | None = None
    ) -> Iterator[JsonRecord]:
        """Query the lake as JSON records.

        Args:
            kind: One of `state`, `replicas`, `items`, `folders`, `gaps`, `messages`, `events`, `referrals`, `stores`,
                `links`, `options`, `edits` and `rounds`.
            as_of: Round number or time to query. Defaults to the current state.
            org: Limit the result to this organization.
            store: Limit the result to this store. For messages, matches senders and recipients.
            folder: Limit the result to this folder path or ID.

        Returns:
            An iterator of dictionaries.

        Raises:
            RefusedError: If another host runs the store, except for `messages` and `stores`.
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        return query_records(self._context, kind, as_of, org=org, store=store, folder=folder)


@scoped
def status_records(context: LakeContext, as_of: When = None, *, org: str | None = None) -> Iterator[JsonRecord]:
    """Return one `status` record per organization. An organization is not `equal` before its first round."""
    return open_reader(context, as_of, org).status(None if as_of is not None else datetime.now(UTC))


def query_records(
    context: LakeContext,
    kind: str,
    as_of: When = None,
    *,
    org: str | None = None,
    store: str | None = None,
    folder: str | None = None,
) -> Iterator[JsonRecord]:
    """Return the JSON records of one kind; see `Lake.lines`."""
    if kind not in KINDS:
        raise UsageError(f"Unknown record kind {kind!r}. Valid values: {', '.join(KINDS)}.{did_you_mean(kind, KINDS)}")
    if kind in LOCAL_KINDS:
        check_queryable(context, store, org)
    reader = open_reader(context, as_of, org)
    selector = record_filter(reader, store, folder)
    if kind in FILTERED_QUERIES:
        return check_if_empty(context, FILTERED_QUERIES[kind](reader, selector), store, as_of, org, folder)
    records: Iterable[JsonRecord] = UNFILTERED_QUERIES[kind](reader)
    if kind == "rounds" and org is not None:
        records = (record for record in records if org in record["turns"])
    return check_if_empty(context, filter(selector.matches, records), store, as_of, org, folder, local=kind == "edits")


def latest_edits(
    context: LakeContext, limit: int, as_of: When = None, *, org: str | None = None, store: str | None = None,
    folder: str | None = None, outcome: str | None = None,
) -> Iterator[JsonRecord]:  # fmt: skip
    """Return the records of the last `limit` edits of each organization, optionally with one `outcome`, such as `"refused"`."""
    reader = open_reader(context, as_of, org)
    selector = record_filter(reader, store, folder)
    records = reader.last_edits(lambda record: selector.matches(record) and outcome in (None, record["outcome"]), limit)
    return check_if_empty(context, records, store, as_of, org, folder, local=True)


def referral_records(
    context: LakeContext,
    store: str | None = None,
    folder: str | None = None,
    as_of: When = None,
    *,
    site: str | None = None,
    org: str | None = None,
) -> Iterator[JsonRecord]:
    """Yield the replicas to which each store refers clients, by folder. `site` selects the stores in one site."""
    if {store, folder, site} != {None}:
        org = context.resolve_org(org, store)
    check_queryable(context, store, org)
    reader = open_reader(context, as_of, org)
    sites = {(row["org"], row["store"]): row["site"] for row in reader.stores()}
    if site is not None and site not in sites.values():
        raise UsageError(f"Unknown site {site!r}.{did_you_mean(site, sorted(set(sites.values())))}")
    if hosts := reader.hosts.get(str(org)):
        selected = sorted(name for (_, name), each in sites.items() if each == site)
        if selected and not {*selected} & {*hosts.stores_of(hosts.local)}:
            context.check_local(str(org), selected[0])
    folder_ids = folder_refs.resolve_query_folders(reader.replication, str(org), store, folder) if folder is not None else None
    for record in reader.referrals(folder_ids, asked=RecordFilter(store)):
        if site in (None, sites[record["org"], record["store"]]):
            yield record


def check_if_empty(
    context: LakeContext, records: Iterator[JsonRecord], store: str | None, as_of: When, org: str | None,
    folder: str | None = None, *, local: bool = False,
) -> Iterator[JsonRecord]:  # fmt: skip
    """Return the records. If there are none, first check the store and folder; see `check_exists`."""
    if (first := next(records, None)) is None:
        check_exists(context, store, folder, as_of, org=org, local=local)
        return iter(())
    return chain([first], records)
