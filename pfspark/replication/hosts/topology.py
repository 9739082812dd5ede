"""The hosts of an organization, as its directory entries declare them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from pfspark import cntext
from pfspark.errors import UsageError
from pfspark.spark.data.arrow_keys import TablesByName

Row = Mapping[str, Any]

REMOVED = "file:/dev/null/removed"
"""The recorded location of a removed host. Its stores stay in the directory, because their changes live on in other stores.

An earlier release finds no lake there, and ignores the host like any other that is retired and unreachable.
"""


@dataclass(frozen=True)
class Hosts:
    """The hosts of one organization, seen from one of them.

    Attributes:
        local: The name of this lake.
        lakes: The location of each host's lake, without the removed hosts.
        stores: The host of each store, which may be a removed one.
        retired: The retired stores.
        rejoined: Whether this lake replaces a lost one of the same name.
    """

    local: str
    lakes: Mapping[str, str]
    stores: Mapping[str, str]
    retired: frozenset[str]
    rejoined: bool

    @property
    def peers(self) -> list[str]:
        """The other hosts that have a store in service, sorted by name."""
        in_service = {host for store, host in self.stores.items() if store not in self.retired}
        return sorted(in_service.intersection(self.lakes) - {self.local})

    @property
    def retired_peers(self) -> list[str]:
        """The other hosts whose stores are all retired, and that have not been removed, sorted by name."""
        return sorted({*self.stores.values()}.intersection(self.lakes) - {self.local, *self.peers})

    @property
    def removed_stores(self) -> set[str]:
        """The stores of the removed hosts."""
        return {store for store, host in self.stores.items() if host not in self.lakes}

    def stores_of(self, host: str) -> list[str]:
        """Return the stores of a host, including retired ones, sorted by name."""
        return sorted(store for store, owner in self.stores.items() if owner == host)


def lakes_of(organization: Row) -> dict[str, str]:
    """Return the lake of each host in a row of `organizations`. The result is empty if the organization runs in one lake.

    A removed host has the location `REMOVED`.

    Raises:
        UsageError: If the columns `host` and `hosts` are invalid.
    """
    text, local = organization.get("hosts") or "{}", organization.get("host")
    try:
        lakes = json.loads(text)
    except (ValueError, RecursionError):
        lakes = None
    if not isinstance(lakes, dict) or not all(cntext.is_store_name(name) and isinstance(lakes[name], str) for name in lakes):
        raise UsageError(f"Hosts {text[:80]!r} are not a JSON object of host names and lake locations.")
    if (lakes or local) and lakes.get(local, REMOVED) == REMOVED:
        raise UsageError(f"This lake's host name, {local!r}, is not among the organization's hosts.")
    return lakes


def hosts_of(organization: Row, stores: Iterable[Row]) -> Hosts | None:
    """Return the hosts of an organization, or None if it runs in one lake. Stores of other organizations are ignored.

    Raises:
        UsageError: If the hosts are invalid, or a store names an unknown host.
    """
    if not (lakes := lakes_of(organization)):
        return None
    local, members = organization["host"], [row for row in stores if row["org"] == organization["org"]]
    placement = {row["store"]: row.get("host") or local for row in members}
    retired, present = frozenset(row["store"] for row in members if row["retired"]), without_removed(lakes)
    for store, host in sorted(placement.items()):
        if host not in (lakes if store in retired else present):
            raise UsageError(f"Store {store!r} has unknown host {host!r}.")
    return Hosts(local, present, placement, retired, bool(organization.get("rejoined")))


def without_removed(lakes: Mapping[str, str]) -> dict[str, str]:
    """Return the result of `lakes_of` without the removed hosts."""
    return {name: lake for name, lake in lakes.items() if lake != REMOVED}


def by_organization(entries: TablesByName) -> dict[str, Hosts]:
    """Return the hosts of each organization that has several. `policies_of` reports those with invalid entries."""
    found = {}
    for row in entries["organizations"].to_pylist():
        with suppress(UsageError):
            if row["hosts"] and (hosts := hosts_of(row, entries["stores"].to_pylist())):
                found[row["org"]] = hosts
    return found


def remote_stores(organizations: Mapping[str, Hosts]) -> list[dict[str, str]]:
    """Return the rows of the `remote` view: the stores of other hosts."""
    return [
        {"org": org, "store": store, "host": host}
        for org, hosts in sorted(organizations.items())
        for store, host in sorted(hosts.stores.items())
        if host != hosts.local
    ]
