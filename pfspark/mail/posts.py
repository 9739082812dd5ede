"""Convert parsed messages to rows of `content` and to the edits that post them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from typing import Any, NamedTuple

import pyarrow as pa

from pfspark.mail import delivery
from pfspark.model.constants import Action
from pfspark.spark.data.conversion import rows_of

ENVELOPE = "envelope"
"""The item property for the mbox envelope. It is stored per item because items with equal bodies share a `content` row."""
HEADERS = {
    "subject": "subject",
    "from": "sender",
    "message-id": "message_id",
    "in-reply-to": "in_reply_to",
    "unparsed": "reason",
}
"""The source column of each item property. `unparsed` is the reason why parsing failed (`mime.Reason`)."""
EDIT_COLUMNS = ["no", "position", "edit_id", "envelope", "sha256", "size", "sent_at", *HEADERS.values(), *delivery.PROPERTIES]


class Import(NamedTuple):
    """The values that all edits of an import share.

    Attributes:
        targets: The folder and edit time for each source.
        begins: The first `place` value of each source. `place` orders edits with equal times and is normally the
            submission time in nanoseconds. Each input byte takes one value, so that later edits sort after the import.
    """

    org: str
    store: str
    targets: tuple[tuple[str, datetime], ...]
    begins: tuple[int, ...]
    written: datetime


def bodies(mails: pa.Table, written: datetime) -> pa.Table:
    """Return the `content` rows for new messages. Equal bodies are stored once, from the first row that has them.

    A body that was posted before is written again, because it may have been purged since.
    """
    firsts: dict[str, int] = {}
    is_first = [firsts.setdefault(sha256, row) == row for row, sha256 in enumerate(mails["sha256"].to_pylist())]
    first = mails.filter(pa.array(is_first, pa.bool_())).select(["sha256", "raw", "envelope", "size"])
    at = pa.repeat(pa.scalar(written, pa.timestamp("us", "UTC")), first.num_rows)
    return first.rename_columns(["hash", "body", "envelope", "size"]).append_column("at", at)


def edits(batches: Iterable[pa.RecordBatch], context: Import) -> Iterator[pa.RecordBatch]:
    """Yield the `edits` rows that post the messages, each under its `edit_id`. The bodies are not needed."""
    for batch in batches:
        rows = [_edit(mail, context) for mail in batch.select(EDIT_COLUMNS).to_pylist()]
        yield from rows_of("edits", rows).to_batches()


def _edit(mail: Mapping[str, Any], context: Import) -> dict[str, Any]:
    sent_at, envelope = mail["sent_at"], mail["envelope"]
    folder, at = context.targets[mail["no"]]
    properties = {
        **{name: mail[column] for name, column in HEADERS.items()},
        "date": sent_at and sent_at.strftime(delivery.TIME_FORMAT),
        **{name: mail[name] for name in delivery.PROPERTIES},
        ENVELOPE: None if envelope is None else envelope.decode("latin-1"),
    }
    return {
        "org": context.org, "edit_id": mail["edit_id"], "store": context.store, "at": at,
        "place": context.begins[mail["no"]] + mail["position"],
        "action": str(Action.POST), "folder": folder, "item": None, "name": mail["subject"],
        "properties": [(name, value) for name, value in properties.items() if value is not None],
        "size": mail["size"], "hash": mail["sha256"], "written": context.written,
    }  # fmt: skip
