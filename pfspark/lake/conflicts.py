"""The `Lake` methods that list and settle the conflicts of a replicated table. `pfspark.sync.table` does the work."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.context import LakeContext

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

    from pfspark.query.syncs.sync_health import Health


class TableConflicts:
    """The methods of `Lake` for the rows that two sites have changed at once."""

    _context: LakeContext

    def table_conflicts(self, table: str | os.PathLike[str], *, org: str | None = None, winners: bool = False) -> DataFrame:
        """Return the versions of a replicated table's rows that have lost a conflict, until it is settled.

        Args:
            table: Name or path of the table, as `pfspark tables` shows it. Its last part is enough if that is unique.
            org: Organization name. Needed only if several organizations have a table of that name.
            winners: Add the struct `_winner`, which has the same columns for the winning version, and `_differs`, the names of
                the columns in which the two differ. That is empty if either is a deletion.

        Returns:
            The table's columns, followed by `_store` (the site at which the version was made), `_at` (the time of its commit) and
            `_deleted`. A deletion has only its key columns. So has a loser that a later change or a reseed has superseded. While
            there is one, two more columns follow, which are null for the others: `_superseded_key` (its key as text) and
            `_table_version` (the version of the table at `_store` that has its values). Its `_winner` and
            `_differs` are null.

        Raises:
            UsageError: If no replicated table has that name, or several do.
        """
        found, _ = _find_table(self._context, table, org)
        assert found.table is not None
        with self._context.pinned():
            return list_conflicts(self._context, found.org, found.store, found.table.folder, found.folder, winners=winners)

    def settle_conflicts(
        self, table: str | os.PathLike[str], keep: str = "winner", where: str | None = None, *, org: str | None = None
    ) -> int:
        """End the conflicts of a replicated table at all sites. The next call of `replicate` at each site carries that out.

        Args:
            table: Name or path of the table, as `pfspark tables` shows it. Its last part is enough if that is unique.
            keep: `"winner"` changes no table, and discards the losing versions. `"loser"` writes these, including deletions.
            where: An SQL condition on the columns of `table_conflicts`. Only the rows with a loser that meets it are settled.
            org: Organization name. Needed only if several organizations have a table of that name.

        Returns:
            The number of rows whose conflicts were settled.

        Raises:
            UsageError: If no replicated table has that name, several do, or a value is invalid.
            RefusedError: If losers are to be kept and one is superseded or a row has several, or if this site does not send the
                table.
            OtherWriterError: If the table's conflicts are being settled in this lake.
        """
        from pfspark.lake.editing.sync_store import open_recorded_store
        from pfspark.query.syncs.table_overview import name_of
        from pfspark.rules.row_conflicts import Side
        from pfspark.sync.control.exclusion import exclusive
        from pfspark.sync.table.conflicts import read_conflicts
        from pfspark.sync.table.settlement import settle
        from pfspark.sync.table.table_sync import reporting_failures

        if keep not in [*Side]:
            raise UsageError(f"Cannot keep {keep!r}. Use winner or loser.")
        if where is not None and not where.strip():
            raise UsageError("The condition is empty. Nothing was changed. Give one, or omit it to settle all conflicts.")
        found, schema = _find_table(self._context, table, org)
        if obstacle := _obstacle(self._context, found, schema):
            raise RefusedError(obstacle)
        store = open_recorded_store(self._context, found)
        scope = {"org": store.org, "store": store.name, "endpoint": f"conflicts of {found.target}"}
        with exclusive(store.tables, scope), reporting_failures(f"The conflicts of table {name_of(found)} cannot be settled"):
            with store.new_pass():
                conflicts = read_conflicts(store.current(), store.org, store.name, store.root, store.root_path)
            return settle(store, conflicts, Side(keep), where)


def list_conflicts(context: LakeContext, org: str, store: str, folder: str, path: str, *, winners: bool = False) -> DataFrame:
    """Return the `Lake.table_conflicts` of a folder, given its ID and, for messages, its `path`."""
    from pfspark.sync.table.conflicts import read_conflicts
    from pfspark.sync.table.table_sync import reporting_failures

    with reporting_failures(f"The conflicts of folder {path} cannot be listed"):
        return read_conflicts(context.lookup(None, org), org, store, folder, path).listed(with_winners=winners)


def obstacle_to_settling(context: LakeContext, table: str, org: str | None) -> str | None:
    """Return why this site may not settle a table's conflicts, and where to do that, or None if it may."""
    return _obstacle(context, *_find_table(context, table, org))


def _obstacle(context: LakeContext, table: Health, schema: Health | None) -> str | None:
    from pfspark.lake.editing.sync_store import open_recorded_store
    from pfspark.query.syncs.table_overview import grant_of, name_of

    if grant_of(table, schema).direction == "push":
        return f"This site only receives table {name_of(table)}. Settle its conflicts at a site that sends."
    store = open_recorded_store(context, table)
    name, spec = store.declared_table()
    if not spec.of(name).has_writer(store.name):
        return f"This site is not a writer of table {name_of(table)}. Settle its conflicts at one that is."
    return None


def _find_table(context: LakeContext, table: str | os.PathLike[str], org: str | None) -> tuple[Health, Health | None]:
    """Return the health of a table that has been replicated, and that of its schema if it has one."""
    from pfspark.query.syncs import sync_health, table_overview

    snapshot = context.tables.recent_snapshot()
    syncs = sync_health.read(snapshot, **({} if org is None else {"org": context.resolve_org(org)}))
    found = table_overview.find(snapshot, syncs, os.fspath(table))
    assert found.table is not None
    if found.table.passed_at is None:
        raise UsageError(f"Table {table_overview.name_of(found)} has not been replicated yet, so it has no conflicts.")
    return found, next((each for each in syncs if each.id == found.parent), None)
