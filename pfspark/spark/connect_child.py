"""The child of a Spark Connect session, in which small steps run with the settings of `small.SINGLE_PARTITION`.

It is a clone of the user's session, whose settings do not change. Older clients cannot clone a session, and serverless compute
refuses the settings. Small steps then run in the user's session, which takes about twice as long.

The child ends with its parent. PySpark has no notification for that, so a thread checks the parent.
"""

from __future__ import annotations

import atexit
import logging
import time
from collections.abc import Callable
from threading import Lock, Thread
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakKeyDictionary, ref

from pyspark.errors import PySparkException

from pfspark.spark.small import SINGLE_PARTITION

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

logger = logging.getLogger(__name__)
T = TypeVar("T")

_CHILDREN: WeakKeyDictionary[SparkSession, SparkSession | None] = WeakKeyDictionary()
_LOCK, _CLOSE_LOCK = Lock(), Lock()
CHECK_INTERVAL_S = 0.5


def run(spark: SparkSession, query: Callable[[SparkSession], T]) -> T:
    """Call `query` with the child of a session, or with the session itself if it has no usable child."""
    with _LOCK:
        if spark not in _CHILDREN:
            _CHILDREN[spark] = _clone(spark)
        child = _CHILDREN[spark]
    if child is not None:
        try:
            return query(child)
        except PySparkException as error:
            if "INVALID_HANDLE" not in str(error):
                raise
            # The server closes a session that has been idle, even while its parent is in use.
            logger.info("Replacing the child session, which the server has closed: %r", error)
            with _LOCK:
                if _CHILDREN.get(spark) is child:  # its client stays open until the end, because other threads may be using it
                    del _CHILDREN[spark]
    return query(spark)


def _clone(parent: Any) -> SparkSession | None:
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
    atexit.register(_close, child)  # runs before the client's own handler, which retries a stopped server for ten minutes
    Thread(target=_close_after, args=(ref(parent), child), name="pfspark-connect-child", daemon=True).start()
    session: SparkSession = child
    return session


def _close_after(parent: ref[Any], child: Any) -> None:
    while not (child.is_stopped or getattr(parent(), "is_stopped", True)):
        time.sleep(CHECK_INTERVAL_S)
    _close(child)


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
