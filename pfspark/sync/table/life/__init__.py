"""Decide what happens to a table as a whole: when it is rebuilt, dropped, restored or replaced, here or at another site.

`next_action` is a pure function of the `Facts`, which `ruling` gathers. It follows five principles:

1. A table is its Delta ID. Its name, its path and the times of its log files prove nothing.
2. All ways of rebuilding a table have the same result, except that a table with other writers must keep its log.
3. Rows that exist only at one site are never replaced without approval. `comparing.replacement` counts them.
4. A rebuild stays a rebuild until it is sent or undone. The state keeps it as its `unsent_rebuild`.
5. A verdict covers only what was listed. `verdicts` binds it to that.

`observation` reads the logs of both sides for the ruling. `interventions` carries out the actions that exchange no rows, and
`reseeding` prepares the observation for the others. The *copies* here are the tables of the other sites.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from pfspark.rules.row_decisions import Allowed
from pfspark.sync.control.requests import Command


class Change(Enum):
    """What has happened to the table since the pass that wrote its records."""

    NONE = auto()
    """At most, users have edited its rows or added columns. A table without records counts as unchanged too."""
    OVERWRITTEN = auto()
    """A statement such as TRUNCATE or INSERT OVERWRITE has discarded its rows, but not its definition."""
    REBUILT = auto()
    """A statement such as CREATE OR REPLACE has defined it again. It has kept its log, and can hold its former values."""
    INCOMPATIBLE = auto()
    """It has kept its log, but a column was dropped, renamed or given a type that cannot hold its former values."""
    RECREATED = auto()
    """Another table has its name."""
    REWOUND = auto()
    """Its files were replaced with an older copy, which may have got other commits since."""
    TORN = auto()
    """The sync's last write is missing from its log, as after a power failure."""
    UNFILLED = auto()
    """A pass has created it again, and has yet to write its rows."""
    OCCUPIED = auto()
    """A pass has created it again, and users have written to it before that pass could."""
    DROPPED = auto()
    """It does not exist, or a view has its name."""


class FolderChange(Enum):
    """What another site has done to the replicated table."""

    NONE = auto()
    RESEEDED = auto()
    """It has replaced the rows of which this table is a copy."""
    DROPPED = auto()


class ListChange(Enum):
    """How the columns that this site's file lists differ from those with which the table is replicated."""

    NONE = auto()
    AT_SOURCE = auto()
    """This site's file has changed since the last pass, and the table is the source."""
    HERE = auto()
    """It has changed at another table than the source, or it lists fewer columns. A reseed may send its list."""
    ELSEWHERE = auto()
    """This site is no writer, or its file may be outdated, so that a reseed could send columns that are meant to be local."""


class Rivalry(Enum):
    """Whether two sites have rebuilt a table without a key before they heard of each other. Merging would double its rows."""

    NONE = auto()
    LATER = auto()
    """This site's rebuild is the later one, and the replicated rows do not include it."""
    EARLIER = auto()
    """This site's rebuild is the earlier one, and has not been sent."""
    WON = auto()
    """Several rebuilds have been sent as edits, and this site's is the latest."""
    LOST = auto()
    """Several rebuilds have been sent as edits, and another site's is the latest."""


class Action(Enum):
    """What a pass does."""

    SYNCHRONIZE = auto()
    """Exchange edits with the other sites."""
    RESEED = auto()
    """Send all rows and the definition, with which the other sites replace their tables."""
    SEND_DIFFERENCE = auto()
    """Reseed, but send only the rows that differ from those of the former table."""
    REPLACE = auto()
    """Write the replicated rows and columns over the table, once the loss of any rows that only it has is approved."""
    REFILL = auto()
    """Write the replicated rows and columns over the table, whatever it has."""
    ADOPT = auto()
    """Record that the table equals the replicated one."""
    HOLD_REBUILD = auto()
    HOLD_DROP = auto()
    ANNOUNCE_DROP = auto()
    RETIRE = auto()
    """Stop replicating the table, and leave it as it is."""
    WAIT = auto()
    """Change nothing until the site with the latest rebuild has reseeded."""
    YIELD = auto()
    """Withdraw this site's rebuild from its rivals, and wait until one of these has replaced the others."""
    REFUSE = auto()
    """Change nothing until a user chooses a reseed, a refill or a reset, or a call may send the rebuild."""
    REFUSE_LIST = auto()
    """Change nothing until the sites agree about the list of columns."""
    COUNT_ROWS = auto()
    """Find out `Facts.loses_too_much` and `Facts.has_invalid_keys`, and decide again."""
    COMPARE_ROWS = auto()
    """Find out `Facts.equals_replicated`, and decide again."""


@dataclass(frozen=True)
class Facts:
    """What is known about a table. The facts that take a scan are None until an `Action` asks for them.

    Attributes:
        command: The reset, reseed or refill that the user has asked for.
        verdict: An administrator's approval or rejection of this very drop or rebuild.
        sends: What the options allow the pass to send.
        never_deletes: Whether the table's deletions did not replicate before this call either.
        has_key: Whether the replicated table has a key.
        is_redefined: Whether a statement has defined the table again, and the site that has dropped it cannot have seen that.
        has_other_writers: Whether another site has sent rows since the last reseed.
        has_unsent_edits: Whether the table has edits that no pass has sent, or keeps rows that other sites have deleted.
        has_unapplied_rows: Whether the table has no key, and other sites have sent rows that it has not received.
        has_same_definition: Whether the rebuilt table has the key, the columns and the layout of the replicated one.
        has_reusable_records: Whether the records describe exactly what the copies have, and the copies accept edits.
        has_lost_inherited_rows: Whether this site has sent a rebuild as a difference to rows that the folder no longer has.
        has_edits_unseen_by_reseed: Whether the table has sent edits, and another site has reseeded without having seen them.
        loses_too_much: Whether the `Loss` of the copies exceeds the limit if they become this table, or that has stray edits.
        has_invalid_keys: Whether the table has a key that is null or not unique.
        equals_replicated: Whether the table has the replicated rows and columns.
    """

    change: Change = Change.NONE
    folder: FolderChange = FolderChange.NONE
    rivalry: Rivalry = Rivalry.NONE
    list_change: ListChange = ListChange.NONE
    command: Command | None = None
    verdict: Command | None = None
    sends: Allowed = Allowed.ROWS_AND_DELETIONS
    never_deletes: bool = False
    has_key: bool = False
    is_redefined: bool = False
    has_other_writers: bool = False
    has_unsent_edits: bool = False
    has_unapplied_rows: bool = False
    has_same_definition: bool = False
    has_reusable_records: bool = False
    has_lost_inherited_rows: bool = False
    has_edits_unseen_by_reseed: bool = False
    loses_too_much: bool | None = None
    has_invalid_keys: bool = False
    equals_replicated: bool | None = None

    @property
    def may_replace_copies(self) -> bool:
        """Whether the options let the pass send a rebuild or a drop, which requires that it may send deletions."""
        return self.sends is Allowed.ROWS_AND_DELETIONS

    @property
    def may_send_new_rows(self) -> bool:
        """Whether the pass may send the rows of an overwrite.

        It may if it also sends deletions. A pass that sends only rows may if the overwrite was made under such options too.
        Otherwise the limit on deletions might have to hold the whole overwrite, including these rows.
        """
        return self.may_replace_copies or (self.sends is Allowed.ROWS and self.never_deletes)

    @property
    def is_successor(self) -> bool:
        """Whether the table is a new one that has the name of a table whose replication has ended with a drop."""
        return self.folder is FolderChange.DROPPED and (self.change is Change.RECREATED or self.is_redefined)


class Loss(NamedTuple):
    """By how many rows a table is about to shrink, and how many it had `before`."""

    rows: int
    before: int

    def exceeds(self, limit: int) -> bool:
        """Return whether the loss needs an approval, because it is more than `limit` rows and over half of the table.

        Deletions, overwrites and rebuilds are all guarded by this one test.
        """
        return self.rows > limit and 2 * self.rows > self.before


def next_action(facts: Facts) -> Action:
    """Return what the pass does with the table as a whole, such as exchanging edits, replacing it or refusing it.

    The first case that applies wins. COUNT_ROWS and COMPARE_ROWS are not final: they ask the caller to scan the table, add the
    result to the facts and call again.
    """
    if facts.list_change is not ListChange.NONE and facts.folder is not FolderChange.DROPPED:
        return _with_other_list(facts)
    if facts.command is Command.RESEED:
        return Action.RESEED
    if facts.folder is FolderChange.DROPPED:
        may_start = facts.sends is not Allowed.NOTHING and facts.command is None
        return Action.RESEED if facts.is_successor and may_start else Action.RETIRE
    if facts.change is Change.DROPPED and facts.command is None:
        return _after_drop(facts)
    if facts.rivalry in (Rivalry.WON, Rivalry.LOST):
        return _among_rivals(facts)
    # A reset merges both sides in an ordinary exchange, for which the records are ignored.
    if facts.command is Command.RESET:
        return Action.SYNCHRONIZE
    if facts.command is Command.REFILL or facts.change is Change.UNFILLED:
        return Action.REFILL
    if facts.folder is FolderChange.RESEEDED and facts.verdict is Command.REJECT:
        return _after_rejection(facts)
    if facts.rivalry is Rivalry.LATER and facts.may_replace_copies:
        return _unless_equal(facts, _unless_held(facts, Action.RESEED))
    if facts.folder is FolderChange.RESEEDED or facts.rivalry is not Rivalry.NONE:
        return Action.REPLACE
    if facts.change is Change.TORN:
        return Action.REFUSE if facts.has_unsent_edits else Action.REFILL
    if facts.change is not Change.NONE:
        return _after_rebuild(facts)
    if facts.has_lost_inherited_rows and facts.may_replace_copies:
        return _unless_held(facts, Action.RESEED)
    return Action.SYNCHRONIZE


def _with_other_list(facts: Facts) -> Action:
    """Return the action for a table whose list of columns differs from the replicated one. No rows may be exchanged.

    At the source, the new list is a rebuild, and is sent under the same conditions as a dropped column.
    """
    if facts.command is Command.RESEED and facts.list_change is not ListChange.ELSEWHERE:
        return Action.RESEED
    if facts.command is not None or facts.verdict is Command.REJECT:  # these would write the replicated rows
        return Action.REFUSE_LIST
    if facts.change is Change.DROPPED:
        return _after_drop(facts)
    is_damaged = facts.change in (Change.REWOUND, Change.TORN, Change.UNFILLED, Change.OCCUPIED)
    if facts.list_change is not ListChange.AT_SOURCE or is_damaged or facts.has_other_writers or not facts.may_replace_copies:
        return Action.REFUSE_LIST
    return _unless_held(facts, Action.RESEED)


def _after_drop(facts: Facts) -> Action:
    """Return the action for a table that a user has dropped here.

    The drop is held until an administrator decides: an approval announces it to the other sites, and a rejection restores the
    table from the replicated rows. A call that may not send drops refuses the table.
    """
    if not facts.may_replace_copies:
        return Action.REFUSE
    if facts.verdict is Command.REJECT:
        return _after_rejection(facts)
    return Action.ANNOUNCE_DROP if facts.verdict is Command.APPROVE else Action.HOLD_DROP


def _after_rejection(facts: Facts) -> Action:
    """Return REFILL, which undoes a rejected drop or rebuild, or REFUSE if the replicated rows lack edits of this table."""
    return Action.REFUSE if facts.has_edits_unseen_by_reseed else Action.REFILL


def _among_rivals(facts: Facts) -> Action:
    """Return the action for a table whose folder has several rival rebuilds. No table may take their merged rows.

    The site with the latest rebuild reseeds, and the others wait. If an administrator rejects a site's rebuild, that site yields
    to the next one.
    """
    if facts.command is not None or not facts.may_replace_copies:
        return Action.WAIT
    if facts.verdict is Command.REJECT:
        return Action.YIELD
    return _unless_held(facts, Action.RESEED) if facts.rivalry is Rivalry.WON else Action.WAIT


def _after_rebuild(facts: Facts) -> Action:
    """Return the action for a table whose rows or columns were replaced here, while no other site has replaced or dropped it.

    Where possible, the difference is sent as ordinary edits. A table that needs more than that replaces the copies. If that could
    discard the rows of other sites or is not allowed, or if the table was rewound or occupied, it is refused unless it equals the
    replicated one.
    """
    if facts.change is Change.OVERWRITTEN:  # the pass limits its deletions row by row
        return _as_edits(facts, Action.SYNCHRONIZE)
    if facts.change in (Change.REBUILT, Change.RECREATED) and not facts.may_replace_copies:
        return _without_permission(facts)
    if facts.change is Change.REBUILT and facts.has_other_writers:  # their rows must stay, so only edits can be sent
        return _as_edits(facts, _unless_held(facts, Action.SYNCHRONIZE))
    if facts.change in (Change.REWOUND, Change.OCCUPIED) or facts.has_other_writers or not facts.may_replace_copies:
        return _unless_equal(facts, Action.REFUSE)
    # From here on, this site is the only writer and may replace the copies, and the table is INCOMPATIBLE, REBUILT or RECREATED.
    # As edits, the rows with an invalid key would stay as they were at the other sites.
    if facts.change is Change.INCOMPATIBLE or facts.has_invalid_keys or not facts.has_same_definition:
        return _unless_held(facts, Action.RESEED)
    if facts.change is Change.REBUILT:  # it has kept its log and its definition, so its records still tell the edits
        return _unless_held(facts, Action.SYNCHRONIZE)
    return _unless_held(facts, Action.SEND_DIFFERENCE if facts.has_reusable_records else Action.RESEED)


def _without_permission(facts: Facts) -> Action:
    """Return the action for a rebuilt table in a call that only receives, or sends no deletions.

    The new rows can be sent without the deletions only if each overwrites its predecessor, which requires a key. Otherwise the
    table is refused unless it equals the replicated one, and the rebuild stays unsent until a call may send it.
    """
    if not (facts.has_other_writers or facts.has_same_definition):  # even with equal rows, the copies must get its definition
        return Action.REFUSE
    if facts.change is Change.REBUILT and facts.has_key and facts.may_send_new_rows:
        return Action.SYNCHRONIZE
    return _unless_equal(facts, Action.REFUSE)


def _as_edits(facts: Facts, action: Action) -> Action:
    """Return `action`, which sends a rebuild as ordinary edits, unless that would double the rows of a table without a key.

    Rows of another site that have yet to be written here may be the very rows of the rebuild. In that case the table is first
    compared with the replicated one, and nothing is sent if they are equal.
    """
    return _unless_equal(facts, action) if facts.has_unapplied_rows else action


def _unless_equal(facts: Facts, action: Action) -> Action:
    """Return `action`, or ADOPT if the table already equals the replicated one. Ask for a comparison if that is unknown."""
    if facts.equals_replicated is None:
        return Action.COMPARE_ROWS
    return Action.ADOPT if facts.equals_replicated else action


def _unless_held(facts: Facts, action: Action) -> Action:
    """Return `action`, which sends a rebuild, unless the other sites would lose too many rows by it.

    Such a rebuild is held until an administrator decides. An approval lets `action` go ahead, and a rejection restores this table
    from the replicated rows. If the loss is not known yet, ask for a count.
    """
    if facts.loses_too_much is None:
        return Action.COUNT_ROWS
    if not facts.loses_too_much or facts.verdict is Command.APPROVE:
        return action
    return _after_rejection(facts) if facts.verdict is Command.REJECT else Action.HOLD_REBUILD
