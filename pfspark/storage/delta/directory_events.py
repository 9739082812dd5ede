"""Report the names that appear in a directory and leave it, in the order in which they do. This needs Linux's inotify."""

from __future__ import annotations

import ctypes
import os
import select
import struct
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

_HEADER = struct.Struct("iIII")
_BUFFER_BYTES = 1 << 16


class Kind(IntEnum):
    """What has happened to a name, with the value of its flag in inotify."""

    MOVED_FROM = 0x40
    MOVED_TO = 0x80
    CREATED = 0x100
    """It is that of a new file, or a new hard link."""
    DELETED = 0x200
    OVERFLOW = 0x4000
    """The queue was full, and the kernel has dropped events. This one has no name."""


class Event(NamedTuple):
    """A change of a directory. The two events of one rename have the same `cookie`."""

    kind: Kind
    name: str
    cookie: int


@contextmanager
def following(directory: Path, handle: Callable[[Event], None]) -> Iterator[None]:
    """Call `handle` in another thread for each event during the block. All are handled when it ends.

    Raises:
        OSError: If the user has too many watches, or `handle` has raised this.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    with ExitStack() as stack:
        events = _checked(libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
        stack.callback(os.close, events)
        _checked(libc.inotify_add_watch(events, os.fsencode(directory), sum(Kind)))
        ended = os.eventfd(0)
        stack.callback(os.close, ended)
        handling = stack.enter_context(ThreadPoolExecutor(1)).submit(_handle_all, events, ended, handle)
        try:
            yield
        finally:
            os.eventfd_write(ended, 1)
            handling.result()


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _handle_all(events: int, ended: int, handle: Callable[[Event], None]) -> None:
    descriptors = select.poll()
    for each in events, ended:
        descriptors.register(each, select.POLLIN)
    while events in dict(descriptors.poll()):
        buffer, position = os.read(events, _BUFFER_BYTES), 0
        while position < len(buffer):
            _, mask, cookie, length = _HEADER.unpack_from(buffer, position)
            position += _HEADER.size + length
            if mask in [*Kind]:  # the others concern a subdirectory or the watch itself
                handle(Event(Kind(mask), os.fsdecode(buffer[position - length : position].rstrip(b"\0")), cookie))
