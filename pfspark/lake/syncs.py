"""Inspect the syncs of a lake, and decide about the deletions that they hold."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from pfspark.errors import RefusedError, UsageError
from pfspark.lake import Lake
from pfspark.lake.switchover import sites_of
from pfspark.model.command_lines import run
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.json_records import format_time
from pfspark.query.syncs import sync_health, table_overview, table_status
from pfspark.query.syncs.sync_health import Health
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.scratch.scopes import scoped
from pfspark.sync.control import holds, requests
from pfspark.sync.control.health import forget
from pfspark.sync.control.requests import Command
from pfspark.sync.records import digest


class Syncs:
    """The syncs that have run in a lake. Only `peers` needs access to their targets, and only `forget` needs them stopped."""

    def __init__(self, lake: Lake, *, org: str | None = None) -> None:
        """Select the syncs of one organization, or by default of all."""
        context = self._context = lake._context
        self._orgs = context.organizations if org is None else [context.resolve_org(org)]
        self._tables, self._evaluator = context.tables, Evaluator(context.tables.session, context.runner.materializer)
        self._snapshot = context.tables.recent_snapshot()  # no round pins the tables of syncs, so it stays current

    @property
    def where(self) -> str:
        """The location of the lake."""
        return self._tables.where

    @scoped
    def status(self) -> list[JsonRecord]:
        """Return a `sync_status` record for each sync, with its ID and its problems, and for a table its rows and its lag."""
        head = self._context.head()
        return [record for org in self._orgs for record in table_status.records(head.snapshot, head.state.copy(), org)]

    @scoped
    def tables(self) -> list[JsonRecord]:
        """Return a `table_status` record for each replicated table: its key, rows, lag, conflicts and problems."""
        head = self._context.head()
        return [record for org in self._orgs for record in table_overview.records(head.snapshot, head.state.copy(), org)]

    @scoped
    def peers(self) -> list[JsonRecord]:
        """Return a `table_arrival` record for each table and other site, with the age of the oldest change that the site lacks.

        Unlike the other methods, this reads the lakes of the other sites and the logs of this site's tables.
        """
        from pfspark.sync.switchover.waiting import compare_once

        return [record for org in self._orgs for record in compare_once(sites_of(self._context, org))]

    @scoped
    def held(self) -> Iterator[JsonRecord]:
        """Yield a `held_deletion` record for each held deletion. Those of one sync share a `list` ID."""
        for health in self._all():
            rows = holds.stored(self._snapshot, self._evaluator, health)
            if counts := self._counts_by_time(rows):
                shared = {"kind": "held_deletion", "org": health.org, "store": health.store, "target": health.target}
                shared["list"] = _list_id(health, max(counts))
                for row in self._evaluator.records(rows, ["direction", "path", "name", "deletion"]):
                    hold = health.holds.get(row["direction"])
                    described = {"subject": hold.subject, "effects": holds.effects_of(row["direction"], hold)} if hold else {}
                    yield shared | {name: text for name, text in described.items() if text} | {
                        "direction": row["direction"], "folder": row["path"], "name": row["name"], "since": format_time(row["at"])
                    }  # fmt: skip

    @scoped
    def approve(self, list_id: str) -> int:
        """Let the sync's next pass carry out what a list holds. The `effects` of its records from `held` say what that does.

        Args:
            list_id: The `list` of the records from `held`. Deletions that were held since then stay held.

        Returns:
            The number of approved deletions.

        Raises:
            UsageError: If the list is unknown or out of date.
        """
        return self._decide(list_id, Command.APPROVE)

    @scoped
    def reject(self, list_id: str) -> int:
        """Reject what a list holds. That undoes deletions, but for a held replacement it replaces the other sites' tables.

        The `effects` of the list's records say what it does. The argument, result and errors are those of `approve`.
        """
        return self._decide(list_id, Command.REJECT)

    def subject_of(self, list_id: str) -> str | None:
        """Return what a list holds of a table as a whole, such as its drop, or None if it holds single deletions."""
        of_sync = (each for health in self._all() if list_id.startswith(health.id) for each in health.holds.values())
        return next((each.subject for each in of_sync if each.subject), None)

    @scoped
    def forget(self, sync: str) -> None:
        """Stop reporting a retired sync, and the tables of a schema. Its records of entries stay, so it can be started again.

        Args:
            sync: The `sync` of a record from `status`.

        Raises:
            UsageError: If the sync is unknown.
            RefusedError: If it is watching.
        """
        syncs = self._all()
        health = next((each for each in syncs if each.id == sync), None)
        if health is None:
            raise UsageError(f"Unknown sync {sync!r}. To see the IDs, {run('syncs', 'list', '--lake', self.where)}.")
        if sync_health.is_watching(self._snapshot, health):
            raise RefusedError(f"The sync of {health.target} is running (process {health.process}). Stop it first.")
        requests.discard(self._snapshot, health)
        forget(self._tables, health, *(each for each in syncs if each.parent == sync))
        self._tables.sidecars.forget_sync(health.id)

    def _all(self) -> list[Health]:
        return [each for each in sync_health.read(self._snapshot) if each.org in self._orgs]

    def _counts_by_time(self, rows: Relation) -> dict[datetime, int]:
        return {row["at"]: row["count"] for row in self._evaluator.records(holds.by_time(rows.node), ["at"])}

    def _decide(self, list_id: str, command: Command) -> int:
        """Submit the approval or rejection of the deletions that `held` listed as `list_id`, and return their number.

        The ID combines the sync's ID with a hash of the time of the newest listed deletion. Later deletions stay held, because
        the user has not seen them.
        """
        for health in (each for each in self._all() if list_id.startswith(each.id)):
            counts = self._counts_by_time(holds.stored(self._snapshot, self._evaluator, health))
            if listed_at := next((at for at in counts if _list_id(health, at) == list_id), None):
                requests.submit(self._snapshot, health, command, listed_at)
                return sum(count for at, count in counts.items() if at <= listed_at)
        listing = run("syncs", "held", "--lake", self.where)
        raise UsageError(f"The list {list_id!r} is unknown or out of date. To see the current IDs, {listing}.")


def _list_id(health: Health, at: datetime) -> str:
    """Return the ID of a sync's list of held deletions up to `at`.

    The time is hashed, so that a mistyped ID cannot stand for a longer list.
    """
    return f"{health.id}-{digest(at.timestamp())[:8]}"
