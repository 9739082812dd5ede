"""What stays the same in all passes of a table's sync."""

from __future__ import annotations

from dataclasses import dataclass

from pfspark.sync.options import Options
from pfspark.sync.records import digest
from pfspark.sync.store import Store
from pfspark.sync.table.history import MARKER_PREFIX
from pfspark.sync.table.user_table import TableName


@dataclass(frozen=True)
class Request:
    """The arguments of `Lake.sync_table`. `key` is in lower case and sorted, and empty if the user has omitted it."""

    store: Store
    name: TableName
    key: tuple[str, ...]
    options: Options
    is_full: bool

    @property
    def pair(self) -> str:
        """The ID of the table, the store and the folder. It is the same in a lake that was rebuilt from its peers."""
        return digest(self.store.org, self.store.name, self.store.root_name, self.name.sql)

    @property
    def marker_prefix(self) -> str:
        """The start of the markers by which this sync recognizes its own commits in the table's history."""
        return f"{MARKER_PREFIX}{self.pair[:12]}-"
