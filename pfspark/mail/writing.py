"""Write messages to an mbox file or to one .eml file each."""

from __future__ import annotations

import errno
import hashlib
import os
import secrets
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from typing import NamedTuple
from urllib.parse import quote

from pfspark.config.file_modes import restrict_or_warn
from pfspark.mail import mbox
from pfspark.mail.arrival import export_time
from pfspark.mail.delivery import Delivery
from pfspark.mail.files import Path
from pfspark.mail.flag_headers import header_flags
from pfspark.mail.mime import read_headers
from pfspark.mail.staging import write_errors

NAME_CHARS = 180
DIRECTORY_FLAG = getattr(os, "O_PATH", os.O_RDONLY)
"""The flag for opening the target's directory. Where `O_PATH` exists, the directory need not be readable."""
_REMEDY = (
    "Choose a writable target with enough free space: a new file for mbox, or a new or empty directory (not a symbolic link) "
    "for .eml."
)
_write_errors = partial(write_errors, remedy=_REMEDY)


class Message(NamedTuple):
    """A message to export.

    Attributes:
        name: The name for its file.
        envelope: Its mbox framing, if it came from an mbox.
        raw: Its bytes.
        delivery: Its arrival time, flags and keywords, as far as they are stored.
        left_out: Called with a description of any state that does not fit into a Maildir. Every export sets it.
    """

    name: str
    envelope: bytes | None
    raw: bytes
    delivery: Delivery = Delivery()
    left_out: Callable[[str], object] | None = None

    def arrival(self) -> datetime | None:
        """Return the stored arrival time, or else the best time in the message."""
        return self.delivery.received_at or export_time(self.raw, self.envelope)

    def full_delivery(self) -> Delivery:
        """Return the stored arrival time, flags and keywords, completed from the message."""
        if self.envelope is not None and self.delivery == Delivery():
            # Earlier releases stored no such properties, but an mbox keeps the flags in the message.
            return Delivery(self.arrival(), *header_flags(read_headers(self.raw)[1]))
        return self.delivery._replace(received_at=self.arrival())


def write_mbox(items: Iterable[Message], target: Path) -> int:
    """Write the messages in order to a new mbox file that only its owner can read, and return their number.

    Writing the messages of an mbox in their original order reproduces it byte for byte. A message without an envelope gets
    one with its arrival time, a final newline if it lacks one, and mboxrd quoting: `>` before lines that start with `From ` or
    `>From `.

    The file appears atomically under its name. A killed process may leave a hidden partial file.

    Raises:
        MailError: If the target already exists or cannot be written.
    """
    count, last = 0, b"\n"
    folder, name = os.path.split(os.fspath(target))
    with (
        _open_directory(folder or os.curdir, DIRECTORY_FLAG, target=target) as dir_fd,
        _new_file(name, dir_fd, target=target) as write,
    ):
        for _, envelope, raw, delivery, _ in items:
            if not last.endswith(mbox.LINE_STARTS):
                write(b"\n")
            for part in mbox.wrap(envelope, raw, first=not count, received_at=delivery.received_at):
                write(part)
                last = (last + part[-4:])[-4:]
            count += 1
    return count


def write_eml(items: Iterable[Message], folder: Path) -> int:
    """Write each message to `<name>.eml` in a new or empty directory, and return their number.

    In names, all characters except letters, digits and `_ . - ~` are percent-encoded, as is a leading dot or dash. A long name is
    truncated and ends in its hash. A name that repeats, ignoring case, gets the suffix `~2`, `~3` and so on. A file's
    modification time is the arrival time of its message.

    Raises:
        MailError: If the directory is a link or not empty, or a file cannot be written. Completed files are kept.
    """
    count, used = 0, Counter[str]()
    folder = os.path.abspath(folder)  # removes a trailing slash, which would make a link be followed
    with _write_errors(folder):
        os.makedirs(folder, 0o700, exist_ok=True)
    with _open_directory(folder, os.O_RDONLY | os.O_NOFOLLOW, target=folder) as dir_fd:
        with _write_errors(folder):
            if os.listdir(dir_fd):
                raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY))
            restrict_or_warn(folder)  # the file names show the subjects
        for message in items:
            name = f"{_unique_name(_file_name(message.name), used)}.eml"
            with _new_file(name, dir_fd, target=folder, modified_at=message.arrival()) as write:
                for block in mbox.message_blocks(message.raw, message.envelope):
                    write(block)
            count += 1
    return count


def _file_name(name: str) -> str:
    safe = quote(name, safe="", errors="surrogatepass") or "mail"
    if safe.startswith((".", "-")):  # would be hidden, or mistaken for a command-line option
        safe = f"%{ord(safe[0]):02X}{safe[1:]}"
    return safe if len(safe) <= NAME_CHARS else f"{safe[:NAME_CHARS]}~{hashlib.sha256(safe.encode()).hexdigest()[:16]}"


def _unique_name(name: str, used: Counter[str]) -> str:
    """Reserve the first unused of `name`, `name~2`, `name~3` and so on, ignoring case as some file systems do."""
    candidate = name
    while used[candidate.lower()]:
        used[name.lower()] += 1
        candidate = f"{name}~{used[name.lower()]}"
    used[candidate.lower()] = 1
    return candidate


@contextmanager
def _open_directory(folder: Path, flags: int, *, target: Path) -> Iterator[int]:
    """Yield a directory descriptor, so that later changes to the path cannot redirect the files written to it."""
    with _write_errors(target):
        descriptor = os.open(folder, os.O_DIRECTORY | os.O_CLOEXEC | flags)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def _new_file(name: str, dir_fd: int, *, target: Path, modified_at: datetime | None = None) -> Iterator[Callable[[bytes], None]]:
    """Yield a function that writes to a new file, which gets its name only when it is complete.

    Raises:
        MailError: If the name exists, even as a link, or the file cannot be written. The message names `target`.
    """
    temp_name = f".{secrets.token_hex(8)}.half"
    with _write_errors(target):
        _check_absent(name, dir_fd)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        file = open(os.open(temp_name, flags, 0o600, dir_fd=dir_fd), "wb")  # noqa: SIM115

    def write(data: bytes) -> None:
        with _write_errors(target):
            file.write(data)

    try:
        yield write
        with _write_errors(target):
            file.close()
            if modified_at:
                os.utime(temp_name, (modified_at.timestamp(),) * 2, dir_fd=dir_fd, follow_symlinks=False)
            _publish(temp_name, name, dir_fd)
    finally:
        with suppress(OSError):  # after a failure, the data is discarded anyway
            file.close()
        with suppress(OSError):  # the file may have been renamed
            os.unlink(temp_name, dir_fd=dir_fd)


def _publish(temp_name: str, name: str, dir_fd: int) -> None:
    """Give the file its final name unless that exists. Without hard links, the check and the rename are not atomic."""
    try:
        os.link(temp_name, name, src_dir_fd=dir_fd, dst_dir_fd=dir_fd, follow_symlinks=False)
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.EACCES, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK):
            raise
        _check_absent(name, dir_fd)
        os.rename(temp_name, name, src_dir_fd=dir_fd, dst_dir_fd=dir_fd)


def _check_absent(name: str, dir_fd: int) -> None:
    """Raise FileExistsError if the name exists. An empty name (from a trailing slash) refers to the directory itself."""
    with suppress(FileNotFoundError):
        os.stat(name or os.curdir, dir_fd=dir_fd, follow_symlinks=False)
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))
