"""Decide which messages of an import are new, and assign their edit IDs."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

from pfspark.model import edit_ids

SCHEMA = """
pragma journal_mode = off;
pragma cache_size = -32000;
create table earlier (id text primary key, submissions int, is_effective int) without rowid;
create table aliases (message text, id text, primary key (message, id)) without rowid;
create table seen (key blob primary key, variant text, source int, highest int) without rowid;
create table copies (key blob, scope, number int, primary key (key, scope)) without rowid;
"""


class Register:
    """An index of the messages in this import and earlier ones, kept in a temporary SQLite database to bound memory.

    An edit ID is `mail:<folder>:<identity>:<occurrence>`. The identity is the message's hash without client flags and mbox
    quoting, and the occurrence numbers its copies. Importing a file again therefore adds nothing, and a file that has grown adds
    only its new messages. Older lakes have the hash of the stored bytes in place of the identity.
    """

    def __init__(self, folders: Iterable[str]) -> None:
        self._folders = {folder: number.to_bytes(4) for number, folder in enumerate(folders)}
        self._database = sqlite3.connect("")
        self._execute = self._database.executescript(SCHEMA).execute
        self.used_folders: set[str] = set()
        """The folders that received mail in an earlier import."""

    def close(self) -> None:
        """Delete the temporary database."""
        self._database.close()

    def load(self, earlier: Iterable[tuple[str, int, bool]]) -> None:
        """Record the edits of earlier imports, each as `(original ID, submission count, is_effective)`.

        An edit is effective if one of its submissions was neither refused nor lost in a restore.
        """
        for edit in earlier:
            if (folder := edit[0].removeprefix("mail:").rsplit(":", 2)[0]) in self._folders:
                self.used_folders.add(folder)
                self._execute(
                    "insert into earlier values (?, ?, ?) on conflict (id) do update "
                    "set submissions = submissions + excluded.submissions, is_effective = is_effective or excluded.is_effective",
                    edit,
                )

    def admit(self, folder: str, source: int, sha256: str, identity: str) -> str | None:
        """Return the edit ID for the next message in import order, or None if it was already imported."""
        occurrences = self._occurrences(folder, source, sha256, identity)
        if occurrences is None:
            return None
        by_identity, by_bytes = occurrences
        original_id = f"mail:{folder}:{identity}:{by_identity}"
        if folder not in self.used_folders:
            return original_id
        submissions, is_effective = self._history(original_id)
        if is_effective or (sha256 != identity and self._is_effective(f"mail:{folder}:{sha256}:{by_bytes}")):
            return None
        return edit_ids.next_id(original_id, submissions)

    def alias(self, edit_id: str, identity: str) -> None:
        """Record the identity of a message that was imported under the hash of its stored bytes."""
        original_id = edit_ids.original_id(edit_id)
        if self._is_effective(original_id):
            message = f"{original_id.rsplit(':', 2)[0]}:{identity}"
            self._execute("insert or ignore into aliases values (?, ?)", (message, original_id))

    def has_alias(self, edit_id: str) -> bool:
        """Return whether an older release already imported the message to which `admit` gave this ID."""
        message, _, occurrence = edit_id.rpartition(":")
        copies: int = self._execute("select count(*) from aliases where message = ?", (message,)).fetchone()[0]
        return int(occurrence.partition("~")[0]) <= copies

    def _history(self, original_id: str) -> tuple[int, bool]:
        """Return how often earlier imports submitted an edit, and whether it is effective."""
        row = self._execute("select submissions, is_effective from earlier where id = ?", (original_id,)).fetchone()
        return row or edit_ids.NOT_SUBMITTED

    def _is_effective(self, original_id: str) -> bool:
        return self._history(original_id)[1]

    def _occurrences(self, folder: str, source: int, sha256: str, identity: str) -> tuple[int, int] | None:
        """Return a message's occurrence numbers: among copies with its identity, and among copies with its exact bytes.

        Return None if it only repeats a message from another file with different client flags. Copies within one file are
        separate items whatever their flags, so that an export reproduces the file.
        """
        key = self._folders[folder] + bytes.fromhex(identity[:40])
        variant = "" if sha256 == identity else sha256[:32]
        if self._execute("insert or ignore into seen values (?, ?, ?, 1)", (key, variant, source)).rowcount:
            return 1, 1
        _, first_variant, first_source, highest = self._execute("select * from seen where key = ?", (key,)).fetchone()
        exact = self._count_copy(key, variant) + (variant == first_variant)
        occurrence = max(exact, self._count_copy(key, source) + (source == first_source))
        if occurrence <= highest:
            return None
        self._execute("update seen set highest = ? where key = ?", (occurrence, key))
        return occurrence, exact

    def _count_copy(self, key: bytes, scope: str | int) -> int:
        self._execute(
            "insert into copies values (?, ?, 1) on conflict (key, scope) do update set number = number + 1", (key, scope)
        )
        return int(self._execute("select number from copies where key = ? and scope = ?", (key, scope)).fetchone()[0])
