"""Say once per call which tables have started to replicate without a key, although nobody has declared that they have none."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life.key_choice import how_to_add_key
from pfspark.sync.table.request import Request

logger = logging.getLogger(__name__)

NAMED_TABLES = 10


def warn_about_missing_keys(tables: Sequence[Request]) -> None:
    """Log one warning for all these tables, with the first as its example."""
    if not tables:
        return
    first, others = tables[0], len(tables) - NAMED_TABLES
    names = ", ".join(each.name.shown for each in tables[:NAMED_TABLES]) + (f" and {others} more" if others > 0 else "")
    example = try_read(lambda: TableView.find(first.store.tables.spark, first.name), f"Cannot open {first.name.shown} again")
    logger.warning(
        "%s no key, so an update replicates as a deletion and an insertion. That suits logs and derived tables. If several sites "
        "update the rows of such a table, give it a key. %s.",
        f"Table {names} has" if len(tables) == 1 else f"The tables {names} have",
        how_to_add_key(first, example),
    )
