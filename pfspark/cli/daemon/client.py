"""The daemon's client: finds or starts a daemon and forwards commands that need Spark to it."""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from types import FrameType
from typing import TextIO

from pfspark.cli import daemon
from pfspark.cli.daemon.protocol import Channel, Message
from pfspark.cli.output.status_line import show_status
from pfspark.config import capabilities
from pfspark.config.process import current_umask, defer_interrupts
from pfspark.config.resources import build_fingerprint
from pfspark.spark.runtime.external_session import external_session_variable

SPARK_COMMANDS = frozenset({
    "audit", "backup", "cat", "delete", "diff", "drain", "export", "gaps", "items", "maintain", "metrics", "modify", "publish",
    "referrals", "replicate", "report", "resolve", "restore", "round", "sql", "state", "status", "sync", "syncs", "trace",
    "undelete", "whatif", "why",
})  # fmt: skip
"""The commands that usually need Spark."""
SPARK_SUBCOMMANDS = frozenset({
    ("folder", "list"), ("folder", "show"), ("log", "edits"), ("log", "events"), ("replica", "list"), ("tables", "conflicts"),
})  # fmt: skip
"""The subcommands that need Spark."""
WRITING_ARGS = frozenset(
    {"backup", "maintain", "publish", "replicate", "restore", "round", "run", "sync", "syncs", "undelete", "--repair"}
)
"""The commands and flags that write tables through Spark."""
TIME_TRAVEL_COMMANDS = frozenset({"folder", "log", "show", "store"})
"""The commands that need Spark when `--as-of` is passed."""
LONG_RUNNING_FLAGS = frozenset({"--follow", "-f", "--watch", "--metrics-port"})
START_TIMEOUT_S, REPLY_TIMEOUT_S, QUEUE_TIMEOUT_S = 180.0, 2.0, 10.0
"""Seconds to wait for the daemon to start, to reply, and to finish earlier commands. After that, run in-process."""
STARTING_MESSAGE = "starting Spark"
STATUS_FIELDS = ("pid", "since", "done", "idle_s", "doing")
"""The fields of the daemon's status that `pfspark engine` reports."""
KILLED_MESSAGE = (
    "pfspark: The engine exited while running this command. Check `pfspark log edits` and `pfspark log rounds` to see what "
    "was committed, then run the command again."
)


def run_in_daemon(args: Sequence[str]) -> int | None:
    """Run a command in the daemon and return its exit code, or None if the command was not run."""
    mode = os.environ.get(daemon.MODE_VARIABLE, "").lower()
    if mode == "off" or not needs_spark(args) or external_session_variable():
        return None
    if capabilities.exceed_the_account():  # the daemon has none, because it serves every process of its user
        return None
    directory = daemon.ensure_socket_dir()
    if directory is None:
        return None
    may_start = mode == "on" or sys.stderr.isatty()
    channel, started = connect(directory, may_start=may_start, args=args)
    if channel is None:
        return None
    code = _submit(channel, args)
    if started and code is not None and sys.stderr.isatty():
        print(
            f"Started a background engine so that later commands can reuse Spark. It exits after {daemon.IDLE_S // 60} idle "
            "minutes, or when you run `pfspark engine stop`.", file=sys.stderr,
        )  # fmt: skip
    return code


def needs_spark(args: Sequence[str]) -> bool:
    """Return whether a command usually needs Spark and terminates on its own."""
    if not args or args[0].startswith("-") or not LONG_RUNNING_FLAGS.isdisjoint(args) or {"-h", "--help"} & {*args}:
        return False
    as_of = any(arg.split("=")[0] == "--as-of" for arg in args)
    is_bounded = any(arg.split("=")[0] in ("--until", "--until-quiet", "--flush") for arg in args)
    return (
        args[0] in SPARK_COMMANDS
        or (args[0] in TIME_TRAVEL_COMMANDS and as_of)
        or (args[0] == "run" and is_bounded)
        or tuple(args[:2]) in SPARK_SUBCOMMANDS
    )


def writes(args: Sequence[str]) -> bool:
    """Return whether a command writes tables through Spark."""
    return not WRITING_ARGS.isdisjoint(args)


def lake_of(args: Sequence[str]) -> str:
    """Return the lake of a command in a form that is independent of the working directory, or an empty string."""
    lake = os.environ.get(daemon.LAKE_VARIABLE, "")
    for previous, arg in pairwise(args):
        if previous == "--lake" or arg.startswith("--lake="):
            lake = arg.removeprefix("--lake=")
    return os.path.abspath(lake) if os.path.isdir(lake) else lake


def connect(directory: Path, *, may_start: bool, args: Sequence[str] = ()) -> tuple[Channel | None, bool]:
    """Connect to the daemon of this pfspark build, starting one if `may_start` is set and the directory is writable.

    Return the channel (None without a daemon) and whether this call tried to start one. A daemon of another build is stopped
    first. A new one is tuned for the lake of the command `args`.
    """
    name = daemon.name(os.environ)
    socket_path = directory / f"{name}.sock"
    if (channel := _connect_if_compatible(socket_path)) is not None or not may_start:
        return channel, False
    try:
        lock = open(directory / f"{name}.lock", "w")  # noqa: SIM115
    except OSError:
        return None, False
    with lock:
        if not _acquire_start_lock(lock):
            return None, False
        if (channel := _connect_if_compatible(socket_path)) is not None:
            return channel, False
        return _start_daemon(socket_path, lock, lake_of(args)), True


def _acquire_start_lock(lock: TextIO) -> bool:
    """Wait for the lock that lets only one client start a daemon, and return whether it was acquired in time.

    A starting daemon holds the lock until it listens, even if the client that started it exits.
    """
    if _try_lock(lock):
        return True
    from pfspark.cli.output import progress

    deadline = time.monotonic() + START_TIMEOUT_S
    with progress.activity(STARTING_MESSAGE):
        while time.monotonic() < deadline:
            if _try_lock(lock):
                return True
            time.sleep(0.05)
    return False


def _try_lock(lock: TextIO) -> bool:
    """Try to acquire the lock without blocking, and return whether that succeeded."""
    with contextlib.suppress(BlockingIOError):
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


def _connect_if_compatible(socket_path: Path) -> Channel | None:
    """Connect to the daemon if it responds and is from this build. Stop a daemon from another build."""
    reply = status(socket_path)
    if reply is None:
        return None
    if reply.get("stamp") == build_fingerprint():
        return _open_channel(socket_path)
    stop(socket_path)
    return None


def stop(socket_path: Path) -> Message | None:
    """Ask the daemon to stop after its current command. Return its status, or None if there is no daemon."""
    return _request(socket_path, "stop")


def status(socket_path: Path) -> Message | None:
    """Return the daemon's status, or None if there is no daemon or it does not respond."""
    return _request(socket_path, "status")


def _request(socket_path: Path, action: str) -> Message | None:
    channel = _open_channel(socket_path)
    if channel is None:
        return None
    with contextlib.closing(channel.connection), contextlib.suppress(OSError):
        channel.send({"ask": action})
        return channel.receive()
    return None


def wait_for(pid: int) -> None:
    """Wait until a process exits, even if it is never reaped, as in a container without an init process."""
    with contextlib.suppress(ProcessLookupError):
        while not _is_zombie(pid):
            os.kill(pid, 0)
            time.sleep(0.05)


def _is_zombie(pid: int) -> bool:
    with contextlib.suppress(OSError, IndexError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    return False


def _open_channel(socket_path: Path) -> Channel | None:
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(REPLY_TIMEOUT_S)
    try:
        connection.connect(str(socket_path))
    except OSError:
        connection.close()
        return None
    channel = Channel(connection)
    if not channel.is_same_user():
        connection.close()
        return None
    return channel


def _start_daemon(socket_path: Path, lock: TextIO, lake: str) -> Channel | None:
    """Start a daemon and connect to it. The daemon inherits the start lock and holds it until it listens.

    Return None if it fails to start; the in-process run then reports the cause. Until the new daemon listens, the socket may
    belong to an older one that is unresponsive or stopping.
    """
    script = f"import sys; sys.path[:] = {sys.path!r}; from pfspark.__main__ import serve; serve()"
    child = channel = None
    try:
        with show_status(STARTING_MESSAGE), defer_interrupts():
            child = subprocess.Popen(
                [sys.executable, "-c", script, str(socket_path), str(lock.fileno())], cwd="/", start_new_session=True,
                pass_fds=[lock.fileno()], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
                env=os.environ | {daemon.LAKE_VARIABLE: lake},
            )  # fmt: skip
        from pfspark.cli.output import progress

        with progress.activity(STARTING_MESSAGE):
            channel = _await_listening(child, socket_path)
    finally:
        if child and channel is None:
            child.kill()  # otherwise it could start listening later, alongside the next daemon
    return channel


def _await_listening(child: subprocess.Popen[bytes], socket_path: Path) -> Channel | None:
    """Connect to the new daemon once it listens. Return None if it exits or times out."""
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline and child.poll() is None:
        if (channel := _open_channel(socket_path)) is not None:
            if channel.peer_pid() == child.pid:
                return channel
            channel.connection.close()
        time.sleep(0.05)
    return None


def _submit(channel: Channel, args: Sequence[str]) -> int | None:
    """Submit a command and return its exit code, or None if the daemon does not start it in time."""
    connection = channel.connection
    sys.stdout.flush()
    sys.stderr.flush()
    with contextlib.closing(connection):
        try:  # the in-process run reports a deleted working directory or a closed stream
            request = {
                "ask": "run", "words": list(args), "cwd": os.getcwd(), "env": dict(os.environ), "umask": current_umask(),
                "text": [[stream.encoding, stream.errors] for stream in (sys.stdin, sys.stdout, sys.stderr)],
            }  # fmt: skip
            channel.send(request, [0, 1, 2])
            if channel.receive() is None:  # acknowledgement
                return None
            connection.settimeout(QUEUE_TIMEOUT_S)
            if channel.receive() is None:  # the command is next in the queue
                return None
        except OSError:
            return None
        connection.settimeout(None)
        with _forward_interrupts(channel):  # install first, so that every Ctrl-C during the command is forwarded
            with contextlib.suppress(OSError):  # the next receive detects a daemon that has exited
                channel.send({"go": True})
            if channel.receive() is None:  # the daemon stopped waiting for this client
                return None
            reply = channel.receive()
    if reply is None:
        print(KILLED_MESSAGE, file=sys.stderr)
        return 1
    return int(reply["code"])


@contextlib.contextmanager
def _forward_interrupts(channel: Channel) -> Iterator[None]:
    """Forward the first Ctrl-C to the daemon, and exit on the second."""

    def forward(_: int, __: FrameType | None) -> None:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        with contextlib.suppress(OSError):
            channel.send({"interrupt": True})

    previous = signal.signal(signal.SIGINT, forward)
    try:
        yield
    except KeyboardInterrupt:
        sys.exit(daemon.INTERRUPTED)
    finally:
        signal.signal(signal.SIGINT, previous)
