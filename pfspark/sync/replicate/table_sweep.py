"""Give the folder of `sync_table` the sweeps that `replicate` gives those of a schema."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime

from pfspark.query.syncs.sweeps import Sweeps
from pfspark.sync.control.exclusion import Renew
from pfspark.sync.replicate.sweep import Sweeper, SweptFolder
from pfspark.sync.table.change_sets.listing import open_folder
from pfspark.sync.table.remedies import Commands
from pfspark.sync.table.request import Request


def sweep_after_pass(request: Request, last: Sweeps | None, renew: Renew) -> tuple[Sweeps, bool]:
    """Sweep a table's folder if that is due. Return what to remember, and whether any edit was submitted."""
    if last and last.is_waiting(datetime.now(UTC)):  # this saves an idle pass from reading the folder again
        return last, False
    folder = _OnlyFolder(request)
    return Sweeper(request.store, folder, renew, locked=request.name.sql).run(folder.read(), last)


@dataclass(frozen=True)
class _OnlyFolder:
    """The one table of `sync_table` as a `SweptSync`. It has no other folders."""

    request: Request

    def read(self) -> dict[str, SweptFolder]:
        store = self.request.store
        folder = open_folder(store.current(), store.org, store.name, store.root, store.root_path)
        return {store.root_path: SweptFolder(store, folder, {}, is_left_out=False)}

    def former_folders(self) -> dict[str, str]:
        return {}

    def describe(self, name: str) -> tuple[str, Commands]:
        return self.request.name.shown, self.request.commands

    def delete_superseded(self) -> bool:
        return False
