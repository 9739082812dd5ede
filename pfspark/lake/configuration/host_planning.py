"""Plan an organization's hosts from a declaration: which host this lake is, and which host runs each store."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pfspark.config import presence
from pfspark.config.policy import DEFAULT_PROFILE, HOSTS_PROFILE
from pfspark.errors import RefusedError, UsageError
from pfspark.model.units import did_you_mean
from pfspark.replication.hosts.topology import REMOVED, Hosts, lakes_of, without_removed
from pfspark.storage import locations

if TYPE_CHECKING:
    from pfspark.config.files.documents import Document
    from pfspark.config.files.organization import OrganizationSpec

Row = Mapping[str, Any]


@dataclass(frozen=True)
class Hosting:
    """The hosts that an organization has after a plan. The default is an organization in one lake.

    Attributes:
        hosts: The hosts as a round will see them.
        before: The location of each host's lake before the plan.
        skips_folders: Why the declared folders are not edited in this lake, or None if they are.
        peer_profile: The profile of the peers, if this lake joins an organization that they already run.
        removal_notes: For each retired host that the plan prunes, why it is kept, or what its removal leaves behind.
    """

    hosts: Hosts | None = None
    before: Mapping[str, str] = field(default_factory=dict)
    skips_folders: str | None = None
    peer_profile: str | None = None
    removal_notes: Mapping[str, str] = field(default_factory=dict)

    @property
    def default_profile(self) -> str:
        """The profile of a new organization that declares none."""
        return self.peer_profile or (HOSTS_PROFILE if self.hosts else DEFAULT_PROFILE)

    def columns(self) -> dict[str, Any]:
        """Return the host columns of the organization's directory row."""
        if (hosts := self.hosts) is None:
            return {"host": None, "hosts": None, "rejoined": None}
        lakes = {**dict.fromkeys(hosts.stores.values(), REMOVED), **hosts.lakes}
        return {"host": hosts.local, "hosts": json.dumps(lakes, sort_keys=True), "rejoined": hosts.rejoined}

    def is_local(self, store: str) -> bool:
        """Return whether this lake runs a store."""
        return self.hosts is None or self.hosts.stores.get(store, self.hosts.local) == self.hosts.local

    def with_hosts(self, stores: Mapping[str, Row]) -> dict[str, Row]:
        """Return the declared stores, each with its host if the organization has hosts."""
        return {name: {**row, "host": self.hosts.stores[name]} if self.hosts else row for name, row in stores.items()}

    def editing_at(self, store: str | None, candidates: Sequence[str]) -> Hosting:
        """Decide whether folders are edited here: at `store`, or else at the first of the `candidates`.

        The same file is applied at every host, and each folder must be created only once.

        Raises:
            RefusedError: If `store` belongs to another host.
        """
        editor = store or next(iter(candidates), None)
        if self.hosts is None or editor is None or self.is_local(editor) or self.skips_folders:
            return self
        host = self.hosts.stores[editor]
        if store:
            raise RefusedError(f"Store {store} belongs to host {host}. Apply the file there, or choose a local store.")
        return replace(self, skips_folders=f"folders are edited at host {host} and arrive by replication")


def directory_of(source: Document, file: str) -> Path:
    """Return the directory against which relative lake locations are resolved: that of the file, if there is one."""
    path = Path(file if isinstance(source, Mapping) else source)
    return path.absolute().parent if presence.is_file(path) else Path.cwd()


def with_retirement(declared: OrganizationSpec, stores: Mapping[str, Row]) -> OrganizationSpec:
    """Return a declaration whose stores say whether they are retired, given their hosts and the existing `stores`.

    A host's `retired` is the default for its stores. A store that only follows from its host stays retired unless the host says
    otherwise, because the site may have been retired by a command or by another copy of the file.

    Raises:
        UsageError: If a host is to be retired, but has a store in service that is not declared.
    """
    for name, row in stores.items():
        if declared.retired_hosts.get(row["host"]) and not row["retired"] and name not in declared.stores:
            raise UsageError(f"{declared.file}: Host {row['host']} has the undeclared store {name}. Add a [stores.{name}] table.")

    def resolved(name: str, settings: Row) -> Row:
        existing = stores.get(name, {})
        stays_retired = declared.has_implied_stores and existing.get("retired")
        is_retired = declared.retired_hosts.get({**existing, **settings}.get("host", ""), stays_retired)
        return {"retired": True, **settings} if is_retired else settings

    return replace(declared, stores={name: resolved(name, settings) for name, settings in declared.stores.items()})


def plan(
    declared: OrganizationSpec,
    entry: Row | None,
    stores: Mapping[str, Row],
    *,
    where: str,
    directory: Path,
    host: str | None,
    rejoin: bool,
    prune: bool = False,
) -> Hosting:
    """Return the hosts that result from applying a declaration to an organization.

    Args:
        declared: The declaration.
        entry: The organization's directory row, or None if it is new.
        stores: Its existing stores.
        where: The location of this lake.
        directory: The base of relative lake locations.
        host: The name that the caller gave this lake.
        rejoin: Whether this lake replaces a lost one.
        prune: Remove the undeclared hosts to which no store refers. `host_removal` removes the retired ones.

    Raises:
        UsageError: If the hosts, the name of this lake or the host of a store are invalid.
        RefusedError: If this lake or a store would change its host.
    """
    before: dict[str, str] = {}
    with suppress(UsageError):  # invalid hosts are replaced
        before = without_removed(lakes_of(entry or {}))
    lakes = before | {name: locations.absolute(location, directory) for name, location in declared.hosts.items()}
    if not lakes:
        if host or rejoin:
            raise UsageError(f"{declared.file}: No hosts are declared. Add a [hosts.NAME] table with `lake` for each site.")
        for name, settings in declared.stores.items():
            check_store(name, settings.get("host"), None, is_new=name not in stores)
        return Hosting()
    if rejoin and entry is not None:
        raise UsageError("Only a new lake can rejoin. Create it in an empty location; a restored backup recovers by itself.")
    _check_distinct(lakes, declared.file)
    local = _local_name(lakes, entry["host"] if entry and before else None, host, where)
    current = Hosts(local, lakes, {name: (before and row["host"]) or local for name, row in stores.items()}, frozenset(), False)
    for name, settings in declared.stores.items():
        check_store(name, settings.get("host"), current, is_new=name not in stores)
    placement = {**current.stores, **{name: row["host"] for name, row in declared.stores.items() if "host" in row}}
    rows = {**stores, **declared.stores}
    hosts = Hosts(
        local=local,
        lakes={name: lake for name, lake in lakes.items() if not prune or name in (local, *declared.hosts, *placement.values())},
        stores=placement,
        retired=frozenset(name for name, row in rows.items() if row.get("retired")),
        rejoined=rejoin or bool(entry and entry["rejoined"]),
    )
    return Hosting(hosts, before, "a rejoining lake receives its folders by backfill" if rejoin else None)


def check_store(name: str, host: str | None, hosts: Hosts | None, *, is_new: bool) -> None:
    """Check the host that is specified for a store.

    Raises:
        UsageError: If the host is unknown or removed, or a new store has none although the organization has hosts.
        RefusedError: If an existing store would move to another host.
    """
    names = sorted(hosts.lakes) if hosts else []
    if host is not None and host not in names:
        hint = did_you_mean(host, names) or f" Declare it in a [hosts.{host}] table and run `pfspark apply`."
        raise UsageError(f"Store {name} has unknown host {host!r}.{hint}")
    if hosts and name in hosts.removed_stores:
        raise UsageError(
            f"Store {name} was removed with its host. Declare [hosts.{hosts.stores[name]}] again and run `pfspark apply`."
        )
    if hosts and is_new and host is None:
        raise UsageError(f"Store {name} has no host. Specify one of: {', '.join(names)}.")
    if hosts and not is_new and host not in (None, hosts.stores[name]):
        raise RefusedError(
            f"Store {name} cannot move from host {hosts.stores[name]} to {host}, because its data stays in its lake. Add a new "
            f"store at {host}, move the replicas there with `pfspark replica move`, and retire {name}."
        )


def _check_distinct(lakes: Mapping[str, str], file: str) -> None:
    owners: dict[str, str] = {}
    for name, lake in lakes.items():
        if (other := owners.setdefault(locations.normalize_path(lake), name)) != name:
            raise UsageError(f"{file}: Hosts {other} and {name} have the same lake, {lake}. Give each host its own.")


def _local_name(lakes: Mapping[str, str], recorded: str | None, requested: str | None, where: str) -> str:
    """Decide which host this lake is: the `recorded` host, or else the `requested` host, or else the host declared at `where`."""
    if recorded and requested not in (None, recorded):
        raise RefusedError(f"This lake is host {recorded} and cannot become {requested}. Create another lake for that host.")
    hosts_at_location = [
        name for name, lake in lakes.items() if locations.normalize_path(lake) == locations.normalize_path(where)
    ]
    name = recorded or requested or next(iter(hosts_at_location), None)
    if name is None:
        raise UsageError(f"No host has the lake {where}. Specify which host this lake is with --host: {', '.join(lakes)}.")
    if name not in lakes:
        raise UsageError(f"Unknown host {name!r}.{did_you_mean(name, lakes)} Specify one of: {', '.join(lakes)}.")
    if hosts_at_location and name not in hosts_at_location:
        raise UsageError(
            f"The lake at {where} is declared for host {hosts_at_location[0]}, not {name}. Correct the host or the location."
        )
    return name
