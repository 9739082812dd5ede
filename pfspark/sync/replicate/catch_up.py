"""Find what a new or rejoined site still waits for, so that a call does not report success while tables are missing.

Such a site first needs the hierarchy, which tells it the schema's tables, and then the changes of each. Checking that takes
queries, so the schema's health lists the names that are `awaited`, and a site that has caught up checks nothing.

A restored lake needs the hierarchy too. It has the limits of its backup, and only the hierarchy can have later ones.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import cached_property

from pfspark.model.constants import HIERARCHY
from pfspark.query.state.readiness import Lag, Wait, waits
from pfspark.query.syncs.sync_health import Restores
from pfspark.storage.rounds import cursors
from pfspark.sync.replicate.member import Shared
from pfspark.sync.store import SchemaFolders, Site
from pfspark.sync.table.remedies import Commands, keep_replicating

UNKNOWN_TABLES = "*"
"""The name that stands for the tables of which the site has not heard yet."""


class CatchUp:
    """What a site waits for during one call.

    Attributes:
        by_table: What each selected table waits for, once `check` has run.
    """

    def __init__(self, shared: Shared, folders: SchemaFolders, *, may_wait: bool) -> None:
        """`folders` are those of all tables, before the call adds any replica. `may_wait` is False with --no-wait."""
        self._site, self.by_table = shared.site, dict[str, Wait]()
        self._has_tables = bool(shared.of_tables)
        self._is_new = not self._has_tables or UNKNOWN_TABLES in shared.parent.awaited
        earlier = {*shared.parent.awaited}
        self._folders, self._others, self._may_wait = folders.by_table, folders.limits.keys() - {shared.site.name}, may_wait
        self._unchecked = {name for name, each in self._folders.items() if self._is_new or name in earlier or each.folder is None}
        self._recorded = shared.parent.call.restores if shared.parent.call else Restores()
        self._restores = _read_restores(shared.site)

    @cached_property
    def _hierarchy(self) -> Wait | None:
        """What the site must wait for before it knows all folders, and so all tables, or None if it has caught up."""
        return self._waits([HIERARCHY]).get(HIERARCHY)

    @cached_property
    def _unreachable(self) -> set[str]:
        return {*self._site.runner.unreachable_stores(self._site.org)}

    def _waits(self, folders: Collection[str]) -> dict[str, Wait]:
        """Return what each of these folders waits for, by its ID. Folders that have caught up are left out."""
        site = self._site
        if not (folders and self._may_wait):
            return {}
        return waits(site.current(), site.org, site.name, folders, site.runner.settled_stores)

    @cached_property
    def after_restore(self) -> Wait | None:
        """The wait that must end before a restored lake makes any pass, which could send what a later file keeps at this site.

        After a backup, that includes any unreachable site, which may be the only one to know that the lake is not up to date.
        """
        if self._restores == self._recorded or not self._may_wait:
            return None
        if self._restores.backup_round != self._recorded.backup_round and (unreachable := self._others & self._unreachable):
            return Wait(Lag.UNHEARD, tuple(sorted(unreachable)))
        return self._hierarchy if self._has_tables else None

    def restores(self, *, covers_schema: bool) -> Restores:
        """Return the restores after which the next call need not wait. --no-wait for some tables does not release the others."""
        has_ended = not self.after_restore if self._may_wait else covers_schema
        return self._restores if has_ended else self._recorded

    @cached_property
    def before_new_tables(self) -> Wait | None:
        """The wait that must end before a local table gets a folder, if any. Another site may have a table of that name.

        A site that may be the first does not wait for peers that it has never heard from. Otherwise sites that start together
        would wait for each other.
        """
        wait = self._hierarchy
        return self.after_restore or (None if wait and wait.lag is Lag.UNHEARD and self._site.may_be_first() else wait)

    @property
    def lacks_folder_edits(self) -> bool:
        """Whether the site knows of changes to the hierarchy that have yet to arrive, or may have lost some in a restore."""
        return bool(self.after_restore or (self._hierarchy and self._hierarchy.lag is Lag.BACKFILLING))

    def for_unknown_tables(self, *, has_tables: bool) -> Wait | None:
        """Return the wait that must end before a new site knows all tables, or None if no more tables are expected.

        A site that cannot reach its peers cannot tell whether it is the first. It assumes so only if it `has_tables` to send.
        """
        if not (self._is_new and self._hierarchy):
            return None
        is_in_doubt = not has_tables and not self._unreachable.isdisjoint(self._hierarchy.stores)
        return self._hierarchy if is_in_doubt else self.before_new_tables

    def check(self, selects: Callable[[str], bool]) -> None:
        """Fill `by_table` with the waits of the selected tables. The other tables stay `awaited` until a call selects them."""
        names = {self._folders[name].store.root: name for name in self._unchecked if selects(name)}
        self.by_table = {names[folder]: wait for folder, wait in self._waits(names).items()}
        self._unchecked -= {*names.values()}

    @property
    def awaited(self) -> list[str]:
        """The names that the next call must check."""
        unknown = [UNKNOWN_TABLES] if self._is_new and self._hierarchy else []
        return sorted({*unknown, *self.by_table, *self._unchecked})

    def remedy(self, wait: Wait, commands: Commands) -> str:
        """Return the sentences that say how a wait ends, without the last period."""
        if unreachable := [each for each in wait.stores if each in self._unreachable]:
            cause = f"Site {' and '.join(unreachable)} cannot be reached"
            if_gone = "If it is gone for good, pass --no-wait once, which can bring deleted rows back"
            return f"{cause}. {if_gone}. To see why it cannot be reached, {commands.of_lake('status')}"
        return keep_replicating(commands)


def _read_restores(site: Site) -> Restores:
    """Return what the site's lake shows of its restores. This takes no query."""
    snapshot = site.runner.last_snapshot()
    life_floor = snapshot.row.cursors.get(cursors.key(cursors.LIFE_FLOOR, site.org), 0)
    return Restores(backup_round=site.tables.files.backup_round(snapshot.first_round), life_floor=life_floor)
