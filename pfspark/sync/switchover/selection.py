"""Choose the tables to wait for. They include the new tables of a replicated schema, of which the lake knows nothing yet."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence

from pfspark.model.constants import MIN_TIME
from pfspark.model.paths import escape_name
from pfspark.query.syncs import sync_health, table_overview
from pfspark.query.syncs.sync_health import Health, TableFacts, plain_name
from pfspark.storage import locations
from pfspark.storage.tables import Tables
from pfspark.sync.replicate import discovery

logger = logging.getLogger(__name__)


def select_tables(lake: Tables, org: str, names: Sequence[str]) -> list[Health]:
    """Return the health of the tables with these names, or by default of all but those that were always excluded.

    A name in a schema that has no health gets one without a `row_at`. It may turn out to be no Delta table.

    Raises:
        UsageError: If a name matches no table, or several.
    """
    snapshot = lake.recent_snapshot()
    syncs = sorted(sync_health.read(snapshot, org=org), key=lambda each: each.row_at or MIN_TIME)
    # A table that another site has dropped still has rows here, which that site lacks.
    known = {
        (each.store, each.target): each.model_copy(update={"table": each.table.model_copy(update={"is_dropped": False})})
        for each in syncs
        if each.table
    }
    excluded = []
    for schema in syncs:
        for name, health in _listed_tables(lake, schema) if schema.call else ():
            if (health.store, health.target) in known:
                continue
            if schema.excludes(name) and not names:
                excluded.append(table_overview.name_of(health))
            else:
                known[health.store, health.target] = health
    if excluded:
        logger.warning("Leaving out %s, which this site excludes from replication.", ", ".join(excluded))
    if not names:
        return [*known.values()]
    named = (table_overview.find(snapshot, [*known.values()], each) for each in names)
    return [*{(each.store, each.target): each for each in named}.values()]


def _listed_tables(lake: Tables, health: Health) -> Iterator[tuple[str, Health]]:
    """Yield the lower-case form of each name in a schema that may be a table, with the health that it would get."""
    name = health.target.removesuffix(".*")
    schema = discovery.resolve_schema(lake, locations.split_schema(name)[1].removesuffix("/*") if name == health.target else name)
    prefix = ((health.call and health.call.name) or plain_name(health.target)).rstrip("/")
    for each in filter(schema.can_have, discovery.list_names(lake.spark, schema) or ()):
        target = schema.table(each).sql
        facts = TableFacts(pair="", folder="", name=f"{prefix}{'.' if schema.path is None else '/'}{each}")
        folder = f"{health.folder}/{escape_name(each.lower())}"
        yield (
            each.lower(),
            Health(id="", org=health.org, store=health.store, folder=folder, target=target, lock_name=target, table=facts),
        )
