"""The DataFrame of `Lake.mail` and `current_mail`: items that the executors parse as mail."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.mail.posts import ENVELOPE
from pfspark.spark.data.conversion import struct

IDENTITY = ("org", "store", "path", "item", "version", "hash", "size")
CONTENTS = (
    "message_id string, in_reply_to string, references array<string>, subject string, sender string, sender_name string, "
    "to array<string>, cc array<string>, bcc array<string>, sent_at bigint, text string, "
    "attachments array<struct<name:string,media_type:string,size:bigint,sha256:string>>, unparsed string, "
    "recipient_names array<string>"
)
"""The fields of `mail.contents.Contents`. `sent_at` is in seconds, so that no time zone of a worker or session applies."""


def parsed(items: DataFrame) -> DataFrame:
    """Parse the undeleted items of `body_join.with_bodies`.

    The parser is a scalar function, because Spark pushes a filter on the `IDENTITY` columns below such a function, but not below
    `mapInArrow`.
    """
    from pfspark.mail.mime import MAIL_BYTES  # other queries need not load the mail modules

    parse = F.udf(_parser(), struct(CONTENTS), useArrow=True)
    # No argument is a string or a number: if Spark converts them through pandas, a null one can arrive as NaN.
    has_body = F.col("hash").isNotNull()
    body = F.when(F.octet_length("body") <= MAIL_BYTES, F.col("body"))
    is_quoted = F.exists("properties", lambda each: (each["name"] == ENVELOPE) & each["value"].isNotNull())
    # The generator keeps a filter on a parsed column from being rewritten into a second call of the parser.
    rows = items.where("not deleted").select(*IDENTITY, F.inline(F.array(parse(has_body, body, is_quoted))))
    return rows.withColumn("sent_at", F.timestamp_seconds("sent_at"))


def _parser() -> Callable[..., tuple[object, ...]]:
    """Return the function that computes the `CONTENTS` of one row.

    The replicas of an item have adjacent rows, so it remembers its latest results instead of parsing each copy.
    """
    from pfspark.mail.contents import Contents, parse_contents
    from pfspark.mail.mbox import message_bytes
    from pfspark.mail.mime import Reason

    # One body can yield two messages: with its mbox quoting removed for one item, and unchanged for another.
    recent: deque[tuple[bytes, tuple[object, ...]]] = deque(maxlen=2)

    def parse(has_body: bool, body: bytes | None, is_quoted: bool | None) -> tuple[object, ...]:
        if not has_body or body is None:
            return Contents(unparsed=(Reason.TOO_LARGE if has_body else Reason.NO_BODY).value)
        message = message_bytes(bytes(body), envelope=b"" if is_quoted else None)
        for earlier_message, fields in recent:
            if earlier_message == message:
                return fields
        *headers, sent_at, text, attachments, unparsed, names = parse_contents(message)
        fields = (*headers, sent_at and int(sent_at.timestamp()), text, attachments, unparsed, names)
        recent.append((message, fields))
        return fields

    return parse
