"""Tell a schema that may only be unmounted from one that is still to be created.

In an object store, a directory appears with its first table. If that cannot be written, the lake has a health for the table,
although the schema has never existed. The schema's own health then says so, until a call finds the schema.
"""

from __future__ import annotations

from pfspark.spark.execution.evaluator import Evaluator
from pfspark.sync.replicate.member import Shared
from pfspark.sync.table.state.records import read_all_records


def may_have_existed(shared: Shared) -> bool:
    """Return whether a missing schema may have had tables. It may then only be unmounted, and must not be created unasked."""
    if not (shared.of_tables and shared.parent.is_uncreated):
        return bool(shared.of_tables)
    # A call may have written tables, and have been killed before it could record that the schema exists.
    site, pairs = shared.site, [each.table.pair for each in shared.of_tables if each.table]
    records = read_all_records(site.tables, Evaluator(site.tables.session, site.runner.materializer), pairs)
    return any(state.table.commit for each in records.values() for state in each.states)
