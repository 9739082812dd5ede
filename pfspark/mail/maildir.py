"""Write messages to a Maildir."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable
from contextlib import suppress
from email.parser import BytesHeaderParser
from email.utils import mktime_tz, parsedate_tz
from pathlib import Path

from pfspark.mail.mbox import message_bytes
from pfspark.mail.staging import write_errors, write_private
from pfspark.mail.writing import Item

_HEADER_BYTES = 100 * 1024


def write_maildir(items: Iterable[Item], directory: Path) -> int:
    """Write messages as a Maildir in an empty directory and return their number. File names sort in item order."""
    with write_errors(directory):
        for part in ("cur", "new", "tmp"):
            (directory / part).mkdir(mode=0o700)
    count = 0
    for count, (_, envelope, raw) in enumerate(items, 1):
        message = message_bytes(raw, envelope)
        # The hash keeps names unique when several exports are merged.
        path = directory / "cur" / f"{count:010d}.{hashlib.sha256(message).hexdigest()[:16]}.pfspark,S={len(message)}:2,"
        with write_errors(directory):
            write_private(path, message)
            _set_received_time(path, message)
    return count


def _set_received_time(path: Path, message: bytes) -> None:
    """Set the file's modification time from the Date header, if valid. IMAP servers report it as the arrival time."""
    date = BytesHeaderParser().parsebytes(message[:_HEADER_BYTES].partition(b"\n\n")[0]).get("Date", "")
    with suppress(ValueError, OverflowError, IndexError):
        if (parsed := parsedate_tz(str(date))) and (seconds := mktime_tz(parsed)) > 0:
            os.utime(path, (seconds, seconds))
