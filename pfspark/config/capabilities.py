"""Keep the Linux capabilities of this process from its children. Only the file operations of the sync need them."""

from __future__ import annotations

import os
from pathlib import Path

ABI_VERSION = 0x20080522
"""`_LINUX_CAPABILITY_VERSION_3`, whose data is the effective, permitted and inheritable set, for the low and the high 32 bits."""
INHERITABLE_WORDS = (2, 5)


def exceed_the_account() -> bool:
    """Return whether this thread has capabilities that other processes of its user, such as its children, lack."""
    return os.geteuid() != 0 and _has_any("CapEff")


def withhold_from_children() -> None:
    """Start later programs without capabilities, while this process keeps its own. The children of root always get all.

    Capabilities belong to threads, so this applies only to the calling thread and the threads that it starts afterwards.

    Raises:
        OSError: If the kernel refuses the change.
    """
    if not (exceed_the_account() and _has_any("CapInh")):
        return
    import ctypes  # most commands start faster without it

    libc, header, sets = ctypes.CDLL(None, use_errno=True), (ctypes.c_uint32 * 2)(ABI_VERSION, 0), (ctypes.c_uint32 * 6)()
    if libc.capget(header, sets) == 0:
        for index in INHERITABLE_WORDS:  # the kernel then clears the ambient set too
            sets[index] = 0
        if libc.capset(header, sets) == 0:
            return
    raise OSError(ctypes.get_errno(), "Cannot withhold capabilities from child processes. Allow the system call capset")


def _has_any(capability_set: str) -> bool:
    try:
        status = Path("/proc/thread-self/status").read_text("latin-1")
    except FileNotFoundError:  # not Linux
        return False
    return any(int(line.split()[1], 16) for line in status.split("\n") if line.startswith(f"{capability_set}:"))
