"""Know the tables that are kept from some site by their Delta IDs, so that they stay kept under another name or schema."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from pfspark.config.schema_specs import TableSpec
from pfspark.errors import PfsparkError
from pfspark.query.syncs.sync_health import Call, Health
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.table.delta.names import NotDeltaError
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)

KEPT_IDS = 8
"""How many Delta IDs are remembered for a name. A table that is rebuilt every night gets a new one each time."""


class KeptTable(NamedTuple):
    """A table under the `name` by which it is kept. `spec` has its sites and columns, or is None if it is excluded."""

    name: str
    spec: TableSpec | None

    def is_kept_by(self, other: TableSpec) -> bool:
        """Return whether it has no further site or column under a name with the `other` declaration."""
        if self.spec is None:
            return False
        pairs = (self.spec.sites, other.sites), (self.spec.columns, other.columns)
        return all(former is None or (later is not None and {*later} <= {*former}) for former, later in pairs)

    @property
    def cause(self) -> str:
        """The clause that says why it is not sent under another name."""
        reason = "whose sites or columns the file limits" if self.spec else "which is excluded"
        return f"it is the former table {self.name}, {reason}"


def by_id(own: Health, request: SchemaRequest, syncs: Iterable[Health], sites: Collection[str]) -> dict[str, list[KeptTable]]:
    """Return the kept tables of all schemas among the `syncs` of this site. `own` is the health of the call's schema."""
    found: dict[str, list[KeptTable]] = {}
    for schema in syncs:
        limits = request.permissions.limits if schema.id == own.id else schema.limits
        if not (schema.call and limits):
            continue
        for name in sorted(limits.guarded_among(schema.call.guarded_ids, sites) & schema.call.guarded_ids.keys()):
            for id in schema.call.guarded_ids[name]:
                found.setdefault(id, []).append(KeptTable(name, limits.spec.of(name) if limits.covers(name) else None))
    return found


def escaping(kept: Iterable[KeptTable], spec: TableSpec) -> KeptTable | None:
    """Return one of the former names of a table whose limits would end under a name with this declaration, if any."""
    return next((each for each in kept if not each.is_kept_by(spec)), None)


def known_ids(last: Call, kept: Collection[str], found: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the IDs of the `kept` names: those of the `last` call, which may now have other names, and those just `found`."""
    ids = {name: [*dict.fromkeys(filter(None, (*last.guarded_ids.get(name, ()), found.get(name))))] for name in sorted(kept)}
    return {name: each[-KEPT_IDS:] for name, each in ids.items() if each}


def read_ids(request: SchemaRequest, names: Iterable[str]) -> dict[str, str]:
    """Return the Delta ID of each of some tables that can be read, by its lower-case name."""
    ids: dict[str, str] = {}
    for name in names:
        try:
            table = open_whole(request, name)
        except PfsparkError as error:  # that may be why it is excluded
            logger.info("Table %s is known only by its name: %s", name, error)
        else:
            ids |= {name.lower(): table.detail.id} if table else {}
    return ids


def open_whole(request: SchemaRequest, name: str) -> TableView | None:
    """Return a table of the schema with all its columns, or None if the name is no Delta table."""
    with reporting_failures(f"Table {request.schema.show(name)} cannot be read"):
        try:
            return TableView.find(request.site.tables.spark, request.schema.table(name))
        except NotDeltaError:
            return None
