"""The arguments that all syncs share."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from pfspark.errors import UsageError
from pfspark.model.constants import MAX_SYNC_DELETIONS
from pfspark.rules.row_decisions import Allowed

logger = logging.getLogger(__name__)

DIRECTIONS = {"send": "pull", "receive": "push"}
"""The name under which each direction is stored. That name is from the lake's side, and users may pass it too."""

Counts = dict[str, dict[str, int]]


@dataclass(frozen=True)
class Options:
    """What a sync may do. See `Lake.sync_imap`.

    Raises:
        UsageError: If a value or their combination is invalid.
    """

    direction: str
    exclude: tuple[str, ...]
    delete: bool
    delete_folders: bool
    max_delete: int | None
    dry_run: bool
    reset: bool
    watch: bool
    rounds: bool
    wait: bool = True
    is_requested: bool = False
    """Whether these are the options of one pass that an administrator has asked a watching sync for."""
    reseed: bool = False
    verify: bool = False
    refill: bool = False

    def __post_init__(self) -> None:
        object.__setattr__(self, "direction", DIRECTIONS.get(self.direction, self.direction))
        for is_wrong, message in (
            (self.direction not in ("pull", "push", "both"), f"Invalid direction {self.direction!r}. Use send, receive or both."),
            ((self.max_delete or 0) < 0, f"Invalid limit of {self.max_delete} deletions. Use 0 or more."),
            (self.delete_folders and not self.delete, "--delete-folders deletes items. Add --delete to allow that."),
            (self.watch and self.dry_run, "A dry run makes one pass. Omit --watch or --dry-run."),
            (self.watch and self.reset and not self.is_requested, "A reset makes one pass. Run it without --watch."),
            (self.watch and self.reseed and not self.is_requested, "A reseed makes one pass. Run it without --watch."),
            (self.watch and self.refill and not self.is_requested, "A refill makes one pass. Run it without --watch."),
            (
                self.reseed + self.refill + self.reset > 1,
                "--reseed keeps the table's rows, --refill takes the replicated ones, and --reset merges both. Choose one.",
            ),
            (self.reseed and not self.sends, "A reseed sends the table's rows. Use --direction send or both."),
            (
                self.verify and (self.watch or self.is_repair),
                "--verify only compares, and does so once. Omit --watch, --reset, --reseed and --refill.",
            ),
            (not self.watch and not self.rounds, "Only a watching sync runs rounds. Add --watch, or omit --no-rounds."),
        ):
            if is_wrong:
                raise UsageError(message)

    @property
    def limit(self) -> int:
        """The number of deletions that are applied without an approval."""
        return MAX_SYNC_DELETIONS if self.max_delete is None else self.max_delete

    @property
    def is_repair(self) -> bool:
        """Whether the pass is a reset, a reseed or a refill, which a user runs once beside the routine passes."""
        return self.reset or self.reseed or self.refill

    @property
    def sends(self) -> bool:
        """Whether the target's changes may be sent to the lake."""
        return self.direction != "push"

    @property
    def receives(self) -> bool:
        """Whether the lake's changes may be written to the target."""
        return self.direction != "pull"

    @property
    def allowed_to_send(self) -> Allowed:
        """What a pass over a table may send: nothing, rows, or rows and deletions."""
        if not self.sends:
            return Allowed.NOTHING
        return Allowed.ROWS_AND_DELETIONS if self.delete else Allowed.ROWS

    @property
    def allowed_to_write(self) -> Allowed:
        """What a pass over a table may write: nothing, rows, or rows and deletions."""
        if not self.receives:
            return Allowed.NOTHING
        return Allowed.ROWS_AND_DELETIONS if self.delete else Allowed.ROWS


def patterns(exclude: str | Iterable[str]) -> tuple[str, ...]:
    """Return one pattern or several as a tuple."""
    return (exclude,) if isinstance(exclude, str) else tuple(exclude)


class Reports(NamedTuple):
    """The caller's functions. See `Lake.sync_imap`. What is `held` goes to its `left_out` too, but is not recorded as such."""

    left_out: Callable[[str, str], object]
    held: Callable[[str, str], object]
    progress: Callable[[int, int], object]
    on_pass: Callable[[Counts], object]

    @classmethod
    def of(
        cls,
        left_out: Callable[[str, str], object] | None,
        progress: Callable[[int, int], object] | None,
        on_pass: Callable[[Counts], object] | None,
    ) -> Reports:
        """Fill in the defaults."""
        left_out = _warn if left_out is None else left_out
        return cls(
            left_out,
            left_out,
            (lambda done, total: None) if progress is None else progress,
            (lambda counts: None) if on_pass is None else on_pass,
        )


def _warn(path: str, reason: str) -> None:
    logger.warning("Not synchronized: %s (%s)", path, reason)
