"""The daemon's server: runs commands in arrival order in one Spark session, each with its client's streams."""

from __future__ import annotations

import contextlib
import contextvars
import gc
import os
import queue
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from types import FrameType
from typing import TextIO

from pfspark.cli import daemon
from pfspark.cli.daemon.client import writes
from pfspark.cli.daemon.protocol import STREAM_COUNT, Channel, Message
from pfspark.config.resources import build_fingerprint
from pfspark.spark.session import interrupt_jvm, jvm_is_healthy

REQUEST_TIMEOUT_S, CONFIRM_TIMEOUT_S = 2.0, 2.0
"""Seconds for a client to send its request, and to confirm that it is still waiting when its command is next."""


@dataclass
class Job:
    """A queued or running command."""

    channel: Channel
    request: Message
    streams: list[int]
    disconnected: threading.Event = field(default_factory=threading.Event)
    ready: threading.Event = field(default_factory=threading.Event)
    interrupted: threading.Event = field(default_factory=threading.Event)


class Engine:
    """The server. Commands run on the thread that calls `serve`, which must be the main thread.

    Args:
        socket_path: Socket to listen on.
        command: Function that runs a command's arguments and returns its exit code.
        lock: File descriptor of the start lock, on which clients wait. It is closed once the server listens.
    """

    def __init__(self, socket_path: Path, command: Callable[[Sequence[str]], int], lock: int | None = None) -> None:
        self.socket_path, self._lock = socket_path, lock
        self._command = command
        self.started_at = datetime.now(UTC)
        self.stamp = build_fingerprint()
        self.completed = 0
        self.last_active = time.monotonic()
        self._jobs: queue.Queue[Job | None] = queue.Queue()
        self._dequeued: Job | None = None
        """The job taken from the queue. Its client may not have confirmed yet."""
        self._running: Job | None = None
        """The running job, which can be interrupted."""
        self._running_lock = threading.Lock()
        self._stopping = False

    def serve(self) -> None:
        """Run commands until the idle timeout expires, a client requests a stop, or the JVM exits."""
        signal.signal(signal.SIGINT, self._on_sigint)
        with self._listening() as listener:
            threading.Thread(target=self._accept, args=(listener,), daemon=True).start()
            while not self._stopping:
                try:
                    job = self._jobs.get(timeout=max(0.1, self.last_active + daemon.IDLE_S - time.monotonic()))
                except queue.Empty:
                    if time.monotonic() - self.last_active >= daemon.IDLE_S:
                        return
                    continue
                if job is None or not jvm_is_healthy():
                    return  # waiting clients run their commands in-process
                self._process(job)
                if not jvm_is_healthy():
                    return
                self.last_active = time.monotonic()

    @contextlib.contextmanager
    def _listening(self) -> Iterator[socket.socket]:
        with socket.socket(socket.AF_UNIX) as listener:
            with contextlib.suppress(FileNotFoundError):
                self.socket_path.unlink()  # stale socket; the start lock rules out a race
            listener.bind(str(self.socket_path))
            os.chmod(self.socket_path, 0o600)
            inode = self.socket_path.stat().st_ino
            listener.listen(64)
            if self._lock is not None:
                os.close(self._lock)
            try:
                yield listener
            finally:
                with contextlib.suppress(FileNotFoundError):
                    if self.socket_path.stat().st_ino == inode:
                        self.socket_path.unlink()

    def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:  # the listener is closed
                return
            threading.Thread(target=self._handle, args=(Channel(connection),), daemon=True).start()

    def _handle(self, channel: Channel) -> None:
        """Handle a connection immediately, even while a command runs. Ignore other users."""
        channel.connection.settimeout(REQUEST_TIMEOUT_S)
        streams: list[int] = []
        try:
            if not channel.is_same_user():
                return
            request, streams = channel.receive_with_fds()
            match (request or {}).get("ask"):
                case "status":
                    channel.send(self._status())
                case "stop":
                    channel.send(self._status())
                    self._stopping = True
                    self._jobs.put(None)
                case "run" if request and len(streams) == STREAM_COUNT and not self._stopping:
                    channel.send({"heard": True})
                    job, streams = Job(channel, request, streams), []
                    self._jobs.put(job)
                    self._watch(job)
        except OSError:
            return
        finally:
            for fd in streams:
                os.close(fd)
            channel.connection.close()

    def _status(self) -> Message:
        job = self._dequeued
        return {
            "stamp": self.stamp, "pid": os.getpid(), "since": self.started_at.isoformat(), "done": self.completed,
            "idle_s": 0 if job else int(time.monotonic() - self.last_active),
            "doing": job.request["words"][0] if job else None,
        }  # fmt: skip

    def _watch(self, job: Job) -> None:
        """Read the client's confirmation and interrupt messages until it disconnects, then interrupt the job."""
        job.channel.connection.settimeout(None)
        while (message := job.channel.receive()) is not None:
            if message.get("go"):
                job.ready.set()
            if message.get("interrupt"):
                self._interrupt(job)
        job.disconnected.set()
        self._interrupt(job)

    def _interrupt(self, job: Job) -> None:
        with self._running_lock:
            job.interrupted.set()
            if self._running is job:
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    def _on_sigint(self, _: int, __: FrameType | None) -> None:
        """Stop the JVM's work before interrupting the command, so that no Spark job writes after the lake's lock is released.

        For a command that writes, the JVM itself is stopped, as in an in-process run, and the daemon exits with it.
        """
        if (job := self._running) is not None:
            interrupt_jvm(at_once=writes(job.request["words"]))
            raise KeyboardInterrupt

    def _process(self, job: Job) -> None:
        self._dequeued = job
        try:
            with contextlib.suppress(OSError):
                job.channel.send({"turn": True})
                if job.ready.wait(CONFIRM_TIMEOUT_S) and not job.disconnected.is_set():
                    job.channel.send({"begun": True})
                    code = self._run(job)
                    self.completed += 1
                    job.channel.send({"code": code})
        finally:
            self._dequeued = None
            for fd in job.streams:
                os.close(fd)
            with contextlib.suppress(OSError):
                job.channel.connection.shutdown(socket.SHUT_RDWR)  # wakes the `_watch` thread

    def _run(self, job: Job) -> int:
        code = daemon.INTERRUPTED
        try:
            with client_context(job):
                with self._running_lock:
                    if job.interrupted.is_set():  # interrupted before it started
                        return code
                    self._running = job
                try:
                    code = contextvars.copy_context().run(self._command, job.request["words"])
                finally:
                    self._running = None  # without taking the lock: a Ctrl-C while waiting for it would stop the daemon
        except KeyboardInterrupt:
            self._running = None
        except OSError:  # the working directory was deleted, or the client's stderr is closed
            code = 1
        gc.collect()
        return code


@contextlib.contextmanager
def client_context(job: Job) -> Iterator[None]:
    """Temporarily adopt the client's streams, working directory, environment and umask."""
    saved_fds = [os.dup(target_fd) for target_fd in range(STREAM_COUNT)]
    cwd, umask, environment = os.getcwd(), os.umask(job.request["umask"]), dict(os.environ)
    streams = sys.stdin, sys.stdout, sys.stderr
    try:
        for target_fd, fd in enumerate(job.streams):
            os.dup2(fd, target_fd)
        sys.stdin, sys.stdout, sys.stderr = (_open_stream(target_fd, *text) for target_fd, text in enumerate(job.request["text"]))
        os.environ.clear()
        os.environ.update(job.request["env"])
        os.chdir(job.request["cwd"])
        yield
    finally:
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError, ValueError):
                stream.flush()
        sys.stdin, sys.stdout, sys.stderr = streams
        for target_fd, fd in enumerate(saved_fds):
            os.dup2(fd, target_fd)
            os.close(fd)
        os.environ.clear()
        os.environ.update(environment)
        os.umask(umask)
        os.chdir(cwd)


def _open_stream(fd: int, encoding: str, errors: str) -> TextIO:
    """Open a standard stream with the client's encoding and the usual buffering."""
    buffering = 1 if fd == STREAM_COUNT - 1 or (fd and os.isatty(fd)) else -1
    return open(fd, "w" if fd else "r", buffering=buffering, encoding=encoding, errors=errors, closefd=False)
