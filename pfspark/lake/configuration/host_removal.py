"""Decide which retired hosts a plan that prunes may remove, after which their lakes are no longer read."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from pfspark.lake.configuration.host_planning import Hosting
from pfspark.lake.context import LakeContext
from pfspark.query.folders.store_view import StoreView
from pfspark.query.state import hosts as host_queries
from pfspark.replication.hosts.topology import Hosts

_UNREAD = "its lake cannot be read, so changes that only it has are lost; to fetch them later, declare the host again"
_DRAINED = "its lake is no longer read; rows that `replicate` has not sent stay only in its tables"
_UNDRAINED = "it has changes that no other site has; run rounds there and here, or delete its lake to give them up"


def prune(context: LakeContext, org: str, hosting: Hosting, declared: Collection[str], view: StoreView) -> Hosting:
    """Remove the hosts that are already retired and not `declared`, unless they are seen to have the only copy of something.

    A host that cannot be read is removed with a note, because a site that is gone for good can never be checked.
    """
    hosts, current = hosting.hosts, context.hosts(org)
    if hosts is None or current is None:
        return hosting
    omitted = [host for host in current.retired_peers if host not in declared and host in hosts.retired_peers]
    if not omitted:
        return hosting
    peers = context.runner.exchange.peers(context.runner.head())
    readable = {peer.host for peer in peers if peer.org == org and peer.snapshot is not None and peer.error is None}
    undrained = host_queries.undrained(context.current().state, org, current, peers)
    notes, removed = {}, set()
    for host in omitted:
        if path := _folder_only_at(host, hosts, view):
            notes[host] = f"no site in service has a replica of {path}; add one with `pfspark replica add`, or delete the folder"
        elif host in undrained:
            notes[host] = _UNDRAINED
        else:
            notes[host] = _DRAINED if host in readable else _UNREAD
            removed.add(host)
    lakes = {host: lake for host, lake in hosts.lakes.items() if host not in removed}
    return replace(hosting, hosts=replace(hosts, lakes=lakes), removal_notes=notes)


def _folder_only_at(host: str, hosts: Hosts, view: StoreView) -> str | None:
    """Return the path of a folder that has a replica at a host, and none at a store in service."""
    for path, refs in sorted(view.paths().items()):
        for listed in ({*view.folders[ref].listed} for ref in refs):
            if listed <= hosts.retired and not listed.isdisjoint(hosts.stores_of(host)):
                return path
    return None
