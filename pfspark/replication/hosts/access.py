"""Run the steps that read a peer's tables: cancel those that stall, and tell the peer's failures from this lake's own.

A continuous run postpones a pull from a silent peer once. It waits for the whole timeout if a Spark job stalls or the pull stalls
again, and for the reads on which a decision depends: to recover lost rounds, find an intact copy of a body, or erase a replica.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from concurrent.futures import wait
from typing import Any

from pfspark.errors import LakeError
from pfspark.model.schemas import TABLES
from pfspark.model.units import show_duration
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.hosts.polling import PATIENCE_S, READ_ERRORS, RETRY_TIMEOUT_S, TIMEOUT_VARIABLE, peer_timeout
from pfspark.spark.jobs.watchdog import Watched
from pfspark.spark.runtime import temp_dirs
from pfspark.storage import failures
from pfspark.storage.backends.backend import Backend
from pfspark.storage.sidecars.sidecar_files import SCRATCH

_stalled: dict[str, Watched[Any]] = {}
"""The last unfinished step of each peer's lake. No other starts until it ends, so blocked threads do not accumulate."""


class PeerError(LakeError):
    """A peer failed or stalled while its tables were read. The message is the cause."""


class PostponedError(PeerError):
    """A step is still waiting for a peer, and has not reached the timeout."""


def read_peer[T](local: Backend, peer: Peer, step: Callable[[], T], *, may_postpone: bool = False) -> T:
    """Run a step that reads a peer, and return its result. A cancelled step may still be running, so give it its own state.

    Args:
        local: This lake, which the step may read and write too.
        peer: The peer, which must be reachable.
        step: The work.
        may_postpone: Wait only briefly for a silent peer. The step then continues, and keeps the bodies that it stores.

    Raises:
        PeerError: If the peer fails, or the step makes no progress within the peer timeout. A local failure is raised unchanged.
    """
    snapshot, timeout = peer.snapshot, peer_timeout()
    assert snapshot is not None
    if (earlier := _stalled.get(peer.lake)) is not None:
        earlier.cancel()  # it may have started another job since
        if not wait([earlier.future], RETRY_TIMEOUT_S).done:
            raise PeerError("an earlier read of its tables is still blocked")
        _stalled.pop(peer.lake, None)

    watched = Watched(snapshot.tables.spark, step)  # Spark starts before the clock does
    if not watched.follow(timeout.total_seconds(), PATIENCE_S if may_postpone else math.inf):
        _stalled[peer.lake] = watched
        raise _unfinished_error(watched)
    try:
        return watched.future.result()
    except READ_ERRORS as error:
        if is_local_failure(error, local, snapshot.tables):
            raise
        raise PeerError(failures.read_cause(error)) from error


def unfinished_read(peer: Peer) -> PeerError | None:
    """Return the error of a step that `read_peer` has left running, if it still is."""
    watched = _stalled.get(peer.lake)
    return None if watched is None or watched.future.done() else _unfinished_error(watched)


def _unfinished_error(watched: Watched[Any]) -> PeerError:
    """Cancel a step if it has reached the timeout."""
    if watched.idle_s() < (timeout := peer_timeout()).total_seconds():
        return PostponedError("a read of its tables is still under way")
    watched.cancel()
    return PeerError(f"reading its tables made no progress for {show_duration(timeout)} ({TIMEOUT_VARIABLE})")


def is_local_failure(error: BaseException, local: Backend, peer: Backend) -> bool:
    """Return whether a step that reads a peer failed because of this process, this lake or its scratch data.

    The exception's type cannot tell, because one Spark job may read the peer and write this lake.
    """
    if failures.is_process_failure(error):
        return True
    if (file := failures.unreadable_file(error)) is not None:
        if _mentions(file, peer.where):
            return False
        return (
            _mentions(file, local.where)
            or temp_dirs.contains(file)
            or any(map(file.startswith, local.location.managed_directories()))
        )
    if _mentions(text := failures.error_text(error), peer.where):
        return False
    return _mentions(text, local.where) or any(map(temp_dirs.contains, re.findall(r"/[^\s'\":]+", text)))


def _mentions(text: str, where: str) -> bool:
    """Return whether a text names a lake or a path in one of its tables. Another lake may be in a subdirectory."""
    in_table = rf"[/.](?:{'|'.join([*TABLES, SCRATCH])})\b"
    return re.search(rf"(?<![\w.-]){re.escape(where)}(?:{in_table}|[.:,]?(?:\s|$))", text) is not None
