"""What the users of a replicated table have written, seen and given up, and what a sync may therefore do to their rows.

The model knows nothing of versions or winners. It is shown a site's table after each change, and told who has made that change.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, field

Row = frozenset[tuple[str, bytes]]
"""The columns that are not null, because a site may not have a column yet."""
Table = Counter[Row]
ADDED = "added_"
"""The start of the name of each column that a user adds."""


def values_of(rows: Iterable[Row]) -> set[Row]:
    """Return the *values* of rows: without the added columns, which may come from a loser, and those that describe a conflict."""
    return {frozenset(cell for cell in row if not cell[0].startswith((ADDED, "_"))) for row in rows}


@dataclass
class Site:
    """The users of one table.

    Attributes:
        written: The values that they have written.
        listed: The values that they could see as conflicts.
        left_behind: The values that they have replaced or deleted in this table.
        deleted: The value that they have deleted, for each key that has not changed since.
        reseeded: The values that they could see when they reseeded.
        approved: The values whose loss or return they have approved.
    """

    table: Table = field(default_factory=Counter)
    written: set[Row] = field(default_factory=set)
    listed: set[Row] = field(default_factory=set)
    left_behind: set[Row] = field(default_factory=set)
    deleted: dict[Hashable, Row] = field(default_factory=dict)
    reseeded: set[Row] = field(default_factory=set)
    approved: set[Row] = field(default_factory=set)

    @property
    def at_stake(self) -> set[Row]:
        """The values about which an approval could decide."""
        return self.written | values_of(self.table) | {*self.deleted.values()}


class Users:
    """The users of all sites. No value is written twice, except in the tables that they start with.

    Attributes:
        states: Each table that a user has committed.
        replaced: The values that a user has replaced or deleted, and could see then.
        discarded: The values that a reseed or an approval has given up.
    """

    def __init__(self, key_of: Callable[[Row], Hashable]) -> None:
        self.key_of, self.sites, self.states = key_of, defaultdict[str, Site](Site), [Table()]
        self.replaced, self.discarded = set[Row](), set[Row]()
        self._rows, self._cells = dict[Row, Row](), defaultdict[Hashable, set](set)

    def commit(self, store: str, table: Table) -> set[Hashable]:
        """Note a user's commit, and return the keys that it has changed."""
        site = self.sites[store]
        gone, new = values_of(site.table) - values_of(table), table - site.table
        keys = {*map(self.key_of, new + (site.table - table))}
        for row in new:
            self._rows.update(dict.fromkeys(values_of([row]), row))
            self._cells[self.key_of(row)] |= row
        site.written |= values_of(new)
        site.left_behind |= gone
        self.replaced |= gone | {value for value in site.listed - values_of(table) if self.key_of(value) in keys}
        self._move_on(site, table, keys)
        present = {*map(self.key_of, table)}
        site.deleted |= {key: value for value in gone if (key := self.key_of(value)) not in present}
        self.states.append(table)
        return keys

    def see_conflicts(self, store: str, rows: Iterable[Row], raced_keys: set[Hashable]) -> None:
        """Note the conflicts that a site lists after a pass. A commit during that pass may count as a later one."""
        site, listed = self.sites[store], values_of(rows)
        site.listed |= listed
        self.replaced |= {value for value in listed - site.written if self.key_of(value) in raced_keys}

    def reseed(self, store: str) -> None:
        """Note a reseed, which gives up the conflicts of its site."""
        site = self.sites[store]
        site.reseeded |= site.listed | values_of(site.table)
        self.discarded |= site.listed - values_of(site.table)

    def approve(self, store: str, values: set[Row]) -> None:
        """Note the approval of a held replacement."""
        self.sites[store].approved |= values
        self.discarded |= values - {*self.sites[store].deleted.values()}

    def check_write(self, store: str, table: Table, *, is_replacement: bool) -> None:
        """Fail unless the edits of users, or a reseed, account for everything that a sync has changed in a table."""
        site = self.sites[store]
        gone, new = values_of(site.table) - values_of(table), values_of(table) - values_of(site.table)
        for row in table - site.table:
            [value] = values_of([row])
            is_written = value in self._rows and self._rows[value] <= row <= self._cells[self.key_of(row)]
            assert is_written, f"{store} has got {dict(row)}, which no user has written"
            copies = sum(count for other, count in table.items() if self.key_of(other) == self.key_of(row))
            assert copies == 1, f"{store} has got {dict(row)} beside another row of its key"
        if is_replacement:
            seen = {value for name, other in self.sites.items() if name != store for value in other.reseeded}
            lost = (gone & site.written) - self.replaced - seen - site.approved
            returned = (new & {*site.deleted.values()}) - site.approved
            site.left_behind.clear(), site.deleted.clear()
        else:
            present = {*map(self.key_of, table)}
            lost = {value for value in gone if self.key_of(value) not in present} - self.replaced
            returned = new & site.left_behind
        assert not lost, f"{store} has lost {[*map(dict, lost)]}, which no user has given up"
        assert not returned, f"{store} has got {[*map(dict, returned)]} back, which its users had replaced or deleted"
        self._move_on(site, table, {*map(self.key_of, gone | new)})

    @staticmethod
    def _move_on(site: Site, table: Table, changed_keys: set[Hashable]) -> None:
        site.table, site.deleted = table, {key: value for key, value in site.deleted.items() if key not in changed_keys}

    def unaccounted(self, remaining: Iterable[Row]) -> list[dict[str, bytes]]:
        """Return the values that no user has given up, and that are not among the remaining rows."""
        return [*map(dict, self._rows.keys() - values_of(remaining) - self.replaced - self.discarded)]
