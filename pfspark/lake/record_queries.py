"""Queries of a lake that return JSON records."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from itertools import chain
from typing import Any

from pfspark.errors import UsageError
from pfspark.lake.context import When
from pfspark.lake.snapshots import Snapshots
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import did_you_mean
from pfspark.query.json_records import RecordFilter
from pfspark.query.reader import SnapshotReader
from pfspark.replication.directory import directory, policies_of


def _events(reader: SnapshotReader) -> Iterator[JsonRecord]:
    from pfspark.query import event_source  # imported lazily, because most commands do not need it

    return event_source.event_records(reader)


RECORD_QUERIES: dict[str, Callable[[SnapshotReader], Iterator[dict[str, Any]]]] = {
    "state": SnapshotReader.state,
    "items": SnapshotReader.items,
    "folders": SnapshotReader.folders,
    "gaps": SnapshotReader.gaps,
    "messages": SnapshotReader.messages,
    "stores": SnapshotReader.stores,
    "replicas": SnapshotReader.replicas,
    "events": _events,
    "referrals": SnapshotReader.referrals,
    "rounds": SnapshotReader.rounds,
    "links": SnapshotReader.links,
    "options": SnapshotReader.options,
    "edits": SnapshotReader.edits,
}
"""The query for each kind of record."""
FILTERED_QUERIES: dict[str, Callable[[SnapshotReader, RecordFilter], Iterator[dict[str, Any]]]] = {
    "state": SnapshotReader.state,
    "items": SnapshotReader.items,
    "replicas": SnapshotReader.replicas,
    "folders": SnapshotReader.folders,
    "gaps": SnapshotReader.gaps,
    "referrals": lambda reader, record_filter: reader.referrals(asked=record_filter),
}
"""The record kinds whose queries push down the store and folder filter."""
LOCAL_KINDS = (*FILTERED_QUERIES, "events")
"""The record kinds that a lake has only for the stores that it runs."""


class RecordQueries(Snapshots):
    """Queries that return JSON records."""

    def status_lines(self, as_of: When = None, *, org: str | None = None) -> Iterator[JsonRecord]:
        """Report convergence and pending work.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            org: Limit the result to this organization.

        Returns:
            One record per organization. An organization is not `equal` before its first round.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        return self.answers(as_of, org).status(None if as_of is not None else datetime.now(UTC))

    def overdue(self, age: timedelta = timedelta(0), *, as_of: When = None, org: str | None = None) -> list[str]:
        """List overdue work and organizations that cannot run.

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
        reader = self.answers(as_of, org)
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
        if kind not in RECORD_QUERIES:
            raise UsageError(
                f"Unknown record kind {kind!r}. Valid values: {', '.join(RECORD_QUERIES)}.{did_you_mean(kind, RECORD_QUERIES)}"
            )
        if kind in LOCAL_KINDS:
            self._check_queryable(store, org)
        reader = self.answers(as_of, org)
        selector = self._record_filter(reader, store, folder)
        if kind in FILTERED_QUERIES and (store, folder) != (None, None):
            return self._check_if_empty(FILTERED_QUERIES[kind](reader, selector), store, as_of, org, folder)
        found: Iterable[JsonRecord] = RECORD_QUERIES[kind](reader)
        if kind == "rounds" and org is not None:
            found = (record for record in found if org in record["turns"])
        return self._check_if_empty(filter(selector.matches, found), store, as_of, org, folder, local=kind == "edits")

    def last_edits(
        self, most: int, as_of: When = None, *, org: str | None = None, store: str | None = None, folder: str | None = None,
        outcome: str | None = None,
    ) -> Iterator[JsonRecord]:  # fmt: skip
        """List the most recent edits.

        Args:
            most: Maximum number of edits per organization.
            as_of: Round number or time to query. Defaults to the current state.
            org: Limit the result to this organization.
            store: Limit the result to this store.
            folder: Limit the result to this folder path or ID.
            outcome: Limit the result to this outcome, such as `"refused"`.

        Returns:
            One record per edit.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        reader = self.answers(as_of, org)
        selector = self._record_filter(reader, store, folder)
        found = reader.last_edits(lambda record: selector.matches(record) and outcome in (None, record["outcome"]), most)
        return self._check_if_empty(found, store, as_of, org, folder, local=True)

    def _check_if_empty(
        self, records: Iterator[JsonRecord], store: str | None, as_of: When, org: str | None, folder: str | None = None, *,
        local: bool = False,
    ) -> Iterator[JsonRecord]:  # fmt: skip
        """Return the records. If there are none, first check the store and folder; see `expect`."""
        if (nonempty := _nonempty(records)) is None:
            self.expect(store, folder, as_of, org=org, local=local)
        return nonempty or iter(())


def _nonempty(records: Iterator[JsonRecord]) -> Iterator[JsonRecord] | None:
    """Return an iterator over the same records, or None if there are none."""
    first = next(records, None)
    return None if first is None else chain([first], records)
