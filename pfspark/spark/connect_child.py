"""The child of a Spark Connect session, in which small steps run with the settings of `small.SINGLE_PARTITION`.

It is a clone of the user's session, whose settings do not change. Older clients cannot clone a session, and serverless compute
refuses the settings. Small steps then run in the user's session, which takes about twice as long.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from threading import Lock
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakKeyDictionary

from pyspark.errors import PySparkException

from pfspark.spark.small import SINGLE_PARTITION

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

logger = logging.getLogger(__name__)
T = TypeVar("T")

_CHILDREN: WeakKeyDictionary[SparkSession, SparkSession | None] = WeakKeyDictionary()
_LOCK = Lock()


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
                _CHILDREN.pop(spark, None)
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
            with suppress(PySparkException):  # the server also removes it when it is idle
                child.client.release_session()
        return None
    session: SparkSession = child
    return session
