"""Two hosts of which one has pruned the versions that the other's table still has, under the last release without checksums.

This module also runs under that release, so it imports only what that has. `golden_schemas` says how to record the hosts again.
"""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

from pfspark.sync.table.applying import writing
from tests.support import golden_schemas
from tests.support.golden_holds import FEED, building, numbered
from tests.support.golden_schemas import CatalogSchema
from tests.support.golden_tables import _backdate

RELEASE = "89cfa5dc"
ARCHIVE = Path(__file__).parents[1] / "golden" / "pruned_tables.tar.xz"
TABLES = ("orders", "visits")


def _replicate(eu: CatalogSchema, us: CatalogSchema) -> None:
    def call(site: CatalogSchema, *statements: str) -> dict[str, dict[str, int]]:
        site.sql(*statements)
        _backdate(eu.path, us.path)
        return site.replicate()

    def confirm(observed, table, *arguments, original=writing._append_confirmation):
        _backdate(Path(table.detail.location.removeprefix("file:")))
        return original(observed, table.with_latest_history(), *arguments)

    with patch.object(writing, "_append_confirmation", confirm):
        call(eu, building("orders", numbered(10)), building("visits", numbered(10), FEED))
        assert call(us) == {name: {"rows_written": 10} for name in TABLES}
    statements = "DELETE FROM $s.{} WHERE id < 4", "UPDATE $s.{} SET v = 'new'"
    sent = call(eu, *(each.format(name) for name in TABLES for each in statements))
    assert sent == {"orders": {"rows_sent": 6, "deletions_sent": 4}, "visits": {"rows_sent": 6, "deletions_sent": 10}}


if __name__ == "__main__":
    with patch.multiple(golden_schemas, ARCHIVE=ARCHIVE, _replicate=_replicate):
        golden_schemas.record()
