"""What one attempt of a pass does. It starts from what the call may do, and changes only by the methods here."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import NamedTuple

from pfspark.sync.control.options import Options
from pfspark.sync.table.delta.constraints import UnfitExpressionError
from pfspark.sync.table.delta.history import Commit
from pfspark.sync.table.request import Request


class UneditedCopy(NamedTuple):
    """A table that, at `commit`, had only rows which other `stores` have sent to a folder that is now superseded."""

    commit: Commit
    stores: frozenset[str]


@dataclass(frozen=True)
class Attempt:
    """One attempt at the pass for a `request`.

    Attributes:
        options: Those of the request, or of an administrator's request to a watch, as narrowed by this and earlier attempts.
        is_full: Whether all rows are compared.
        only_appends: Whether an earlier attempt has found that Delta aborts every MERGE.
        measures_rows: Whether an earlier attempt has found a row that is too large to be sent.
        keeps_layout: Whether the table has refused to drop the parts of its layout that its source has dropped.
        unfit_expression: The refusal of an earlier attempt by a generated column, if this one is to make the column plain.
        unedited_copy: Set if the table is only a copy from a folder that this one has superseded.
        last_version: The version of the table beyond which it does not look, or None for the latest. It then only sends.
    """

    request: Request
    options: Options
    is_full: bool
    only_appends: bool = False
    measures_rows: bool = False
    keeps_layout: bool = False
    unfit_expression: UnfitExpressionError | None = None
    unedited_copy: UneditedCopy | None = None
    last_version: int | None = None

    @staticmethod
    def first(request: Request, options: Options | None = None, unedited_copy: UneditedCopy | None = None) -> Attempt:
        """Return the attempt with which a pass starts, by default with the request's own options."""
        return Attempt(request, options or request.options, request.is_full, unedited_copy=unedited_copy)

    def going(self, direction: str) -> Attempt:
        """Return this attempt in another direction: "send", "receive" or "both"."""
        return replace(self, options=replace(self.options, direction=direction))

    def taking_all(self) -> Attempt:
        """Return this attempt for taking all replicated rows, as in a refill: it only receives, and may remove any local row."""
        return replace(self, options=replace(self.options, direction="receive", delete=True))

    def reseeding(self) -> Attempt:
        """Return the attempt that replaces the tables of the other sites, because the replacement of this one was rejected."""
        return replace(self, options=replace(self.options, reseed=True, is_requested=True))

    def checking_write(self) -> Attempt:
        """Return the attempt that follows a write with an unexpected result. It must not replace or merge the table again."""
        options = self.options
        if options.reset:  # nor may it delete what the reset has spared
            options = replace(options, reset=False, delete=False)
        elif options.refill:
            options = replace(options, refill=False, direction="receive")
        return replace(self, options=options, unfit_expression=None)
