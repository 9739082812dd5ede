"""Process-wide state: the umask, deferred interrupts and switches in the environment."""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from pfspark.errors import UsageError

PROGRESS_VARIABLE = "PFSPARK_PROGRESS"


def is_switched_on(variable: str) -> bool:
    """Return whether an environment variable is `on`, which is the default.

    Raises:
        UsageError: If it is neither `on` nor `off`.
    """
    value = os.environ.get(variable) or "on"
    if value.lower() not in ("on", "off"):
        raise UsageError(f"Invalid {variable} value {value!r}. Use on or off.")
    return value.lower() == "on"


def current_umask() -> int:
    """Return the umask.

    It can only be read by setting it. The temporary value keeps files that other threads create in the meantime private.
    """
    umask = os.umask(0o077)
    os.umask(umask)
    return umask


@contextmanager
def defer_interrupts() -> Iterator[None]:
    """Defer Ctrl-C until the block ends, so that a caller who starts a process gets its handle and can stop it."""
    if threading.current_thread() is not threading.main_thread():  # only the main thread receives signals
        yield
        return
    received: list[int] = []
    previous = signal.signal(signal.SIGINT, lambda *_: received.append(1)) or signal.SIG_DFL
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, previous)
    if received:
        signal.raise_signal(signal.SIGINT)


def process_name() -> str:
    """Return this process as `HOST:PROCESS`."""
    return f"{socket.gethostname()}:{os.getpid()}"


def process_namespace() -> str:
    """Identify the processes whose IDs this one can see. Containers can share a host name without sharing these."""
    return str(os.stat("/proc/self/ns/pid").st_ino) if sys.platform == "linux" else "0"


def has_exited(name: str) -> bool:
    """Return whether the process with a `process_name` is known to have ended, which only its own machine can tell."""
    host, _, process = name.rpartition(":")
    if host != socket.gethostname():
        return False
    try:
        os.kill(int(process), 0)
    except ProcessLookupError:
        return True
    except PermissionError:  # it belongs to another user
        return False
    return False
