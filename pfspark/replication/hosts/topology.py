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


@dataclass(frozen=True)
class Hosts:
    """The hosts of one organization, seen from one of them.

    Attributes:
        local: The name of this lake.
        lakes: The location of each host's lake.
        stores: The host of each store.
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
        return sorted({host for store, host in self.stores.items() if store not in self.retired} - {self.local})

    @property
    def retired_peers(self) -> list[str]:
        """The other hosts whose stores are all retired, sorted by name."""
        return sorted({*self.stores.values()} - {self.local, *self.peers})

    def stores_of(self, host: str) -> list[str]:
        """Return the stores of a host, including retired ones, sorted by name."""
        return sorted(store for store, owner in self.stores.items() if owner == host)


def lakes_of(organization: Row) -> dict[str, str]:
    """Return the lake of each host in a row of `organizations`. The result is empty if the organization runs in one lake.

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
    if (lakes or local) and local not in lakes:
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
    for store, host in sorted(placement.items()):
        if host not in lakes:
            raise UsageError(f"Store {store!r} has unknown host {host!r}.")
    retired = frozenset(row["store"] for row in members if row["retired"])
    return Hosts(local, lakes, placement, retired, bool(organization.get("rejoined")))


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
