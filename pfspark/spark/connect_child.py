"""The child of a Spark Connect session, in which small steps run with the settings of `small.SINGLE_PARTITION`.

It is a clone of the user's session, whose settings do not change. Older clients cannot clone a session, and serverless compute
refuses the settings. Small steps then run in the user's session, which takes about twice as long.

The child ends with its parent, or once it has been replaced. PySpark does not report the end of a session, so a thread checks.
"""

from __future__ import annotations

import atexit
import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from threading import Lock, Thread
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary, ref

from pyspark.errors import PySparkException

from pfspark.spark.execution.small import SINGLE_PARTITION

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

logger = logging.getLogger(__name__)


@dataclass
class _Child:
    session: Any
    queries: int = 0
    """The running queries. Closing the client would give them another error than the one after which they are repeated."""
    is_replaced: bool = False


_CHILDREN: WeakKeyDictionary[SparkSession, _Child | None] = WeakKeyDictionary()
_LOCK, _CLOSE_LOCK = Lock(), Lock()
CHECK_INTERVAL_S = 0.5


def run[T](spark: SparkSession, query: Callable[[SparkSession], T]) -> T:
    """Call `query` with the child of a session, or with the session itself if it has no usable child."""
    with _LOCK:
        if spark not in _CHILDREN:
            _CHILDREN[spark] = _clone(spark)
        if child := _CHILDREN[spark]:
            child.queries += 1
    if child is not None:
        try:
            return query(child.session)
        except PySparkException as error:
            if "INVALID_HANDLE" not in str(error):
                raise
            # The server closes a session that has been idle, even while its parent is in use.
            logger.info("Replacing the child session, which the server has closed: %r", error)
            with _LOCK:
                child.is_replaced = True
                if _CHILDREN.get(spark) is child:
                    del _CHILDREN[spark]
        finally:
            with _LOCK:
                child.queries -= 1
    return query(spark)


def _clone(parent: Any) -> _Child | None:
    """Clone a session with the `SINGLE_PARTITION` settings and arrange its cleanup, or return None if that is unsupported."""
    from grpc import RpcError  # a classic installation lacks gRPC

    child = None
    try:
        child = parent.cloneSession()
        for name, value in SINGLE_PARTITION.items():
            child.conf.set(name, value)
    except (PySparkException, RpcError, AttributeError, TypeError) as error:  # TypeError: the channel cannot be copied
        logger.info("Small steps run in the supplied session, because it cannot have a child with other settings: %r", error)
        if child is not None:
            _close(child)
        return None
    cloned, close = _Child(child), partial(_close, child)
    atexit.register(close)  # runs before the client's own handler, which retries a stopped server for ten minutes
    Thread(target=_close_after, args=(ref(parent), cloned, close), name="pfspark-connect-child", daemon=True).start()
    return cloned


def _close_after(parent: ref[Any], child: _Child, close: Callable[[], None]) -> None:
    while not (child.session.is_stopped or getattr(parent(), "is_stopped", True) or (child.is_replaced and not child.queries)):
        time.sleep(CHECK_INTERVAL_S)
    close()
    atexit.unregister(close)


def _close(child: Any) -> None:
    """End a child with one attempt. If that fails, the server removes it when it is idle."""
    from grpc import RpcError

    with _CLOSE_LOCK:
        if not child.is_stopped:
            child.client.set_retry_policies([])
            try:
                child.client.release_session()
            except (PySparkException, RpcError) as error:
                logger.info("Could not release the child session: %r", error)
            child.client.close()
            if on_exit := getattr(child.client, "_on_exit", None):  # PySpark's handler would keep the client forever
                atexit.unregister(on_exit)
