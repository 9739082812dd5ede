"""The `Lake` method that waits until the other sites have this site's tables. `pfspark.sync.switchover` does the work."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING

from pfspark.lake.context import LakeContext
from pfspark.lake.wrappers.type_checks import ListOf
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import parse_wait, unknown_name

if TYPE_CHECKING:
    from pfspark.sync.switchover.sites import Sites


class Switchover:
    """The method of `Lake` that tells when writers can move to another site."""

    _context: LakeContext

    def wait_for_tables(
        self,
        tables: str | os.PathLike[str] | ListOf[str | os.PathLike[str]] | None = None,
        *,
        sites: str | ListOf[str] | None = None,
        at_most: timedelta | str = timedelta(hours=1),
        org: str | None = None,
        progress: Callable[[int, int], object] | None = None,
    ) -> list[JsonRecord]:
        """Wait until the tables of the other sites have every commit that this site's tables have now.

        This takes no lock and replicates nothing, so keep `replicate` running at all sites. See `pfspark docs switchover`.

        Args:
            tables: Names or paths of tables, as `pfspark tables` shows them. The last part is enough if it is unique. Defaults to
                all, including those of a replicated schema that no call has seen yet.
            sites: The sites to wait for, by the names of their stores or hosts. Defaults to all others that replicate a table.
            at_most: How long to wait, as a timedelta or a text such as `10m`. With zero, the sites are read once.
            org: Organization name. Optional if the lake has only one.
            progress: Called after each reading of the sites, with the completed and total number of pairs of a table and a site.

        Returns:
            A `table_arrival` record for each table and site, with the number of row versions that have lost a conflict there.

        Raises:
            NotArrivedError: If something is missing after `at_most`. It says what and why, for each table and site.
            UsageError: If a table or a site is unknown, or there is none to wait for.
            LakeError: If this lake or one of this site's tables cannot be read.
        """
        from pfspark.sync.switchover.waiting import wait_for_tables

        listed = [tables] if isinstance(tables, str | os.PathLike) else tables or ()
        named = [sites] if isinstance(sites, str) else list(sites or ())
        selected = sites_of(self._context, self._context.resolve_org(org), named)
        names = [os.fspath(each) for each in listed]
        return wait_for_tables(
            selected, names, parse_wait(at_most), progress or (lambda done, total: None), needs_all_sites=bool(named)
        )


def sites_of(context: LakeContext, org: str, names: Sequence[str] = ()) -> Sites:
    """Return the stores with these names or at these hosts, or by default all that are in service.

    Raises:
        UsageError: If a name is unknown.
    """
    from pfspark.sync.switchover.sites import Sites

    hosts, rows = context.hosts(org), [row for (owner, _), row in context.directory("stores").items() if owner == org]
    rows = [row for row in rows if not (hosts and row["store"] in hosts.removed_stores)]
    in_service = [row["store"] for row in rows if not row["retired"]]
    known = {host: [each for each in hosts.stores_of(host) if each in in_service] for host in hosts.lakes} if hosts else {}
    known = {host: stores for host, stores in known.items() if stores} | {row["store"]: [row["store"]] for row in rows}
    if unknown := [each for each in names if each not in known]:
        raise unknown_name("the site", unknown[0], known)
    stores = sorted({store for each in names for store in known[each]} or in_service)
    return Sites(context.tables, context.runner.materializer, org, hosts, stores)
