"""Two hosts of which one has sent both kinds of change sets whose manifest has format 3, under version 0.3.0.

This module also runs under that release, so it imports only what that has. `golden_schemas` says how to record the hosts again.
"""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

from tests.support import golden_schemas
from tests.support.golden_holds import FEED, building, numbered
from tests.support.golden_schemas import CatalogSchema
from tests.support.golden_tables import _backdate

RELEASE = "89cfa5dc"
ARCHIVE = Path(__file__).parents[1] / "golden" / "rebuilt_tables.tar.xz"
TABLES = ("orders", "visits")
REBUILT = {1: "old", 2: "old", 3: "new"}


def _replicate(eu: CatalogSchema, us: CatalogSchema) -> None:
    from pfspark.sync.table.applying import writing  # its place in `RELEASE`

    def call(site: CatalogSchema, *statements: str) -> dict[str, dict[str, int]]:
        site.sql(*statements)
        _backdate(eu.path, us.path)
        return site.replicate()

    def confirm(observed, table, *arguments, original=writing._append_confirmation):
        _backdate(Path(table.detail.location.removeprefix("file:")))
        return original(observed, table.with_latest_history(), *arguments)

    with patch.object(writing, "_append_confirmation", confirm):
        call(eu, building("orders", numbered(3)), building("visits", numbered(3), FEED))
        assert call(us) == {name: {"rows_written": 3} for name in TABLES}
    rows = f"SELECT * FROM VALUES {', '.join(map(str, REBUILT.items()))} AS rows(id, v)"
    sent = call(eu, "DROP TABLE $s.orders", building("orders", rows), f"INSERT OVERWRITE $s.visits {rows}")
    assert sent == {name: {"rows_sent": 1, "deletions_sent": 1} for name in TABLES}


if __name__ == "__main__":
    with patch.multiple(golden_schemas, ARCHIVE=ARCHIVE, _replicate=_replicate):
        golden_schemas.record()
