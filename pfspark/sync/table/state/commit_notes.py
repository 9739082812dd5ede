"""What each commit of a pass records in the table's own history, where it outlasts a loss of the lake."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import parse_qsl, urlencode

from pfspark.rules.row_decisions import Wait
from pfspark.sync.table.delta.history import LoggedCommit
from pfspark.sync.table.state.pass_state import State


class CommitNote(NamedTuple):
    """The part of a state that a recovery needs. It has no value of any row.

    Attributes:
        writer: The label of the table's own change sets.
        cursors: The number up to which the table has the versions of each writer after the commit.
        sent_up_to: The version of the table up to which all edits were sent, or None if some were not.
        is_all_written: Whether the table shows every winner up to these cursors.
    """

    writer: str
    cursors: Mapping[str, int]
    sent_up_to: int | None
    is_all_written: bool

    @staticmethod
    def after(state: State, version: int) -> CommitNote:
        """Return the note for the write of a pass that has read a `version` of the table, and leaves a `state`."""
        is_all_written = not (state.tally.waiting.get(Wait.WRITE) or state.summary.blocked or state.folder.superseding)
        sent_up_to = version if state.has_sent_all_edits else None
        return CommitNote(state.folder.writer, state.folder.cursors, sent_up_to, is_all_written)

    @staticmethod
    def of(commit: LoggedCommit) -> CommitNote | None:
        """Return the note of a commit, or None if it has none, like the commits of users and of earlier releases."""
        fields = dict(parse_qsl(commit.note))
        try:
            sent_up_to = int(fields.pop("sent")) if "sent" in fields else None
            writer, is_all_written = fields.pop("writer"), fields.pop("written") == "all"
            return CommitNote(writer, {each: int(number) for each, number in fields.items()}, sent_up_to, is_all_written)
        except (KeyError, ValueError):
            return None

    @property
    def received(self) -> dict[str, int]:
        """The `cursors` without the table's own writer, which say how far it has received the changes of other tables."""
        return {each: number for each, number in self.cursors.items() if each != self.writer}

    def following(self, marker: str) -> str:
        """Return the text with which to tag the commit: the `marker`, followed by this note as a query string in brackets.

        The cursors are stored under the labels of their writers. These have a tilde, so they cannot collide with other fields.
        """
        fields = {"writer": self.writer, "written": "all" if self.is_all_written else "some"}
        sent = {} if self.sent_up_to is None else {"sent": self.sent_up_to}
        return f"{marker}[{urlencode({**fields, **sent, **self.cursors})}]"
