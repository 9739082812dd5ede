"""Write messages to a Maildir."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from pfspark.mail.maildir_names import KEYWORDS_FILE, FileNames
from pfspark.mail.mbox import message_blocks
from pfspark.mail.staging import write_errors, write_private
from pfspark.mail.writing import Message


def write_maildir(items: Iterable[Message], directory: Path) -> int:
    """Write messages as a Maildir in an empty directory and return their number.

    File names sort by arrival time, and then in item order. They include the flags and up to 26 different keywords.
    """
    with write_errors(directory):
        for part in ("cur", "new", "tmp"):
            (directory / part).mkdir(mode=0o700)
    count, names = 0, FileNames()
    for count, message in enumerate(items, 1):
        delivery = message.full_delivery()
        name, dropped = names.name(count, message_blocks(message.raw, message.envelope), delivery)
        path = directory / "cur" / name
        with write_errors(directory):
            write_private(path, message_blocks(message.raw, message.envelope))
            if delivery.received_at:  # IMAP servers report the modification time as the arrival time
                os.utime(path, (delivery.received_at.timestamp(),) * 2)
        if dropped and message.left_out:
            message.left_out(f"its keywords {', '.join(map(repr, dropped))}, because a Maildir folder can have only 26")
    if keywords := names.keywords_file():
        with write_errors(directory):
            write_private(directory / KEYWORDS_FILE, keywords)
    return count
