"""Decide which messages of an import are new, and assign their edit IDs."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

from pfspark.mail import mail_ids
from pfspark.mail.identity import OUTLOOK_PREFIX, identify
from pfspark.mail.outlook import fingerprint
from pfspark.model import edit_ids

SCHEMA = """
pragma journal_mode = off;
pragma cache_size = -32000;
create table earlier (id text primary key, submissions int, is_effective int) without rowid;
create table aliases (folder text, key text, id text, is_claimed int, primary key (folder, key, id)) without rowid;
create table seen (key blob primary key, variant text, source int, highest int) without rowid;
create table copies (key blob, scope, number int, primary key (key, scope)) without rowid;
"""


def match_keys(body: bytes, *, is_from_mbox: bool) -> list[str]:
    """Return the keys by which an import recognizes a stored message: its identity and, if it has one, its fingerprint."""
    identity = identify(body, b"" if is_from_mbox else None)
    return [identity, fingerprint.describe(body)[0]] if fingerprint.is_conversion(body) else [identity]


class Register:
    """An index of the messages in this import and earlier ones, kept in a temporary SQLite database to bound memory.

    Edit IDs derive from the messages (`mail_ids`). Importing a file again therefore adds nothing, and a file that has grown adds
    only its new messages.

    A stored message can have another identity in its ID: an earlier release computed it differently, or it is an Outlook item and
    the import has its export. Such an edit is an alias, and stands for one copy that has no edit of its own.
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
            if (fields := mail_ids.parse(edit[0])) and fields.folder in self._folders:
                self.used_folders.add(fields.folder)
                self._execute(
                    "insert into earlier values (?, ?, ?) on conflict (id) do update "
                    "set submissions = submissions + excluded.submissions, is_effective = is_effective or excluded.is_effective",
                    edit,
                )

    def admit(self, folder: str, source: int, sha256: str, identity: str) -> str | None:
        """Return the edit ID for the next message in import order, or None if it was already imported."""
        occurrence = self._occurrence(folder, source, sha256, identity)
        if occurrence is None:
            return None
        original_id = mail_ids.build(folder, identity, occurrence)
        if folder not in self.used_folders:
            return original_id
        submissions, is_effective = self._history(original_id)
        return None if is_effective else edit_ids.next_id(original_id, submissions)

    def add_alias(self, edit_id: str, key: str) -> None:
        """Record one of the `match_keys` of the message that an earlier edit posted."""
        original_id = edit_ids.original_id(edit_id)
        if self._history(original_id)[1] and (fields := mail_ids.parse(original_id)):
            folder, identity, _ = fields
            if key != identity and not (key.startswith(OUTLOOK_PREFIX) and identity.startswith(OUTLOOK_PREFIX)):
                self._execute("insert or ignore into aliases values (?, ?, ?, 0)", (folder, key, original_id))

    def claim_alias(self, folder: str, key: str) -> bool:
        """Return whether an alias with this key is left for a message that `admit` took for new, and use it up."""
        unclaimed = "select min(id) from aliases where folder = ?1 and key = ?2 and not is_claimed"
        claim = f"update aliases set is_claimed = 1 where folder = ?1 and key = ?2 and id = ({unclaimed})"
        return bool(self._execute(claim, (folder, key)).rowcount)

    def _history(self, original_id: str) -> tuple[int, bool]:
        """Return how often earlier imports submitted an edit, and whether it is effective."""
        row = self._execute("select submissions, is_effective from earlier where id = ?", (original_id,)).fetchone()
        return row or edit_ids.NOT_SUBMITTED

    def _occurrence(self, folder: str, source: int, sha256: str, identity: str) -> int | None:
        """Return a message's number among the copies with its identity.

        Return None if it only repeats a message from another file with different client flags. Copies within one file are
        separate items whatever their flags, so that an export reproduces the file.
        """
        key = self._folders[folder] + bytes.fromhex(identity[-40:])
        variant = "" if sha256 == identity else sha256[:32]
        if self._execute("insert or ignore into seen values (?, ?, ?, 1)", (key, variant, source)).rowcount:
            return 1
        _, first_variant, first_source, highest = self._execute("select * from seen where key = ?", (key,)).fetchone()
        exact = self._count_copy(key, variant) + (variant == first_variant)
        occurrence: int = max(exact, self._count_copy(key, source) + (source == first_source))
        if occurrence <= highest:
            return None
        self._execute("update seen set highest = ? where key = ?", (occurrence, key))
        return occurrence

    def _count_copy(self, key: bytes, scope: str | int) -> int:
        self._execute(
            "insert into copies values (?, ?, 1) on conflict (key, scope) do update set number = number + 1", (key, scope)
        )
        return int(self._execute("select number from copies where key = ? and scope = ?", (key, scope)).fetchone()[0])
