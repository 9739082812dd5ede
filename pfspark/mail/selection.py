"""Select the messages to post from each parsed batch, and count the skipped ones."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from pfspark.mail.files import Kind, Source
from pfspark.mail.mime import Reason
from pfspark.mail.register import Register

COLUMNS = ("no", "position", "sha256", "identity", "deleted", "reason", "problem")
Counts = defaultdict[tuple[str, ...], Counter[str]]
"""The counts of `Lake.import_mail` for each destination folder, by relative path."""


@dataclass(frozen=True)
class Request:
    """What an import reads, and where it reports the messages that it leaves out."""

    sources: Sequence[Source]
    names: Mapping[tuple[str, ...], str]
    """The name that identifies each destination folder in edit IDs, by relative path."""
    include_deleted: bool
    left_out: Callable[[str, str], object]

    def report(self, no: int, position: int, reason: str, problem: str | None) -> None:
        """Report a message of source `no` that is unreadable or incomplete."""
        source = self.sources[no]
        if source.kind == Kind.PST:
            reason += f" at item {position + 1} of /{'/'.join(source.member)}"
        elif position:
            reason += f" at byte {position:,}"
        self.left_out(source.path, f"{reason}: {problem}" if problem else reason)


@dataclass
class Selection:
    """The state of an import that runs without Spark."""

    request: Request
    register: Register
    earlier_keys: Callable[[Iterable[Mapping[str, Any]]], Iterable[tuple[str, str]]]
    """Yields the edit ID and the key of each imported message that may be one of the given new ones."""
    counts: Counts = field(default_factory=lambda: defaultdict(Counter))

    def select(self, mails: pa.Table) -> pa.Table:
        """Return the messages that were not imported before, with their `edit_id`. `mails` must be in import order."""
        ids = [
            self._admit(*row)
            for batch in mails.to_batches(10_000)
            for row in zip(*(batch[name].to_pylist() for name in COLUMNS), strict=True)
        ]
        if self.register.used_folders and any(ids):
            self._drop_aliased(mails, ids)
        column = pa.array(ids, pa.string())
        new = mails.append_column("edit_id", column)
        return new.filter(column.is_valid()) if column.null_count else new

    def _admit(
        self, no: int, position: int, sha256: str | None, identity: str, deleted: bool, reason: str, problem: str | None
    ) -> str | None:
        source = self.request.sources[no]
        counts = self.counts[source.folder]
        if deleted and not self.request.include_deleted:
            counts["deleted"] += 1
            return None
        if reason == Reason.PLACEHOLDER:
            counts["placeholders"] += 1
            return None
        if sha256 is None:
            counts["unkept"] += 1
            self.request.report(no, position, reason, problem)
            return None
        if problem:
            counts["incomplete"] += 1
            self.request.report(no, position, "incomplete", problem)
        edit_id = self.register.admit(self.request.names[source.folder], no, sha256, identity)
        counts["posted" if edit_id else "known"] += 1
        return edit_id

    def _drop_aliased(self, mails: pa.Table, ids: list[str | None]) -> None:
        """Clear the IDs of messages that were imported under another identity."""
        rows = [row for row, edit_id in enumerate(ids) if edit_id]
        keyed = mails.append_column("key", pc.coalesce(mails["fingerprint"], mails["identity"]))
        new = keyed.select(["no", "key", "sha256", "subject", "original_subject", "message_id"]).take(rows).to_pylist()
        for edit_id, key in self.earlier_keys(new):
            self.register.add_alias(edit_id, key)
        for row, message in zip(rows, new, strict=True):
            folder = self.request.sources[message["no"]].folder
            if self.register.claim_alias(self.request.names[folder], message["key"]):
                ids[row] = None
                self.counts[folder].update(posted=-1, known=1)
