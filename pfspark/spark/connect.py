"""Plan nodes that save requests to a Spark Connect server. On a remote workspace, every request adds network latency.

The client reads the server's settings for each `createDataFrame` and `collect`, requests the schema for each `toArrow`, and runs
`sql` as a query of its own. pfspark knows its schemas and has validated the settings, so it builds the plan nodes itself. That
takes private API of the client, so callers use the public API, with the same results, unless `saves_requests` is true.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from typing import TYPE_CHECKING, Any, cast
from weakref import WeakKeyDictionary, WeakSet

import pyarrow as pa
from pyspark.errors import PySparkException
from pyspark.sql.types import LongType, StructField, StructType

from pfspark.spark.runtime import private_api
from pfspark.spark.runtime.external_session import is_classic

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

INLINE_BYTES = 512 << 10
"""Largest local relation that is sent inside a plan. `createDataFrame` uploads a larger one once, however often it is read."""

_SELF_CHECKS: WeakKeyDictionary[SparkSession, bool] = WeakKeyDictionary()
_REFUSE_SUBPLANS: WeakSet[SparkSession] = WeakSet()


def saves_requests(spark: SparkSession) -> bool:
    """Return whether this is a Spark Connect session that allows private API, and whose client has passed the self-check."""
    if spark not in _SELF_CHECKS:
        _SELF_CHECKS[spark] = not is_classic(spark) and private_api.is_enabled(spark) and _self_check(spark)
    return _SELF_CHECKS[spark]


def accepts_subplans(spark: SparkSession) -> bool:
    """Return whether `describe_all` takes one request, however many statements it has."""
    return saves_requests(spark) and spark not in _REFUSE_SUBPLANS


def statement(spark: SparkSession, sql: str) -> DataFrame:
    """Return the result of a read-only SQL statement in any session. It may run, and fail, now or when it is collected."""
    return _deferred(spark, sql) if saves_requests(spark) else spark.sql(sql)


def describe[T](spark: SparkSession, sql: str, read: Callable[[DataFrame], T]) -> T:
    """Return what `read` makes of the result of a `DESCRIBE` statement. That takes one request if the server allows it."""
    return describe_all(spark, [sql], read)


def describe_all[T](spark: SparkSession, statements: Sequence[str], read: Callable[..., T], pool: Executor | None = None) -> T:
    """Call `read` with one DataFrame per `DESCRIBE` statement. If the server allows it, only its query takes a request.

    Otherwise each statement runs on its own, in the `pool` if there is one.
    """
    if accepts_subplans(spark):
        try:
            return read(*(_deferred(spark, each) for each in statements))
        except PySparkException as error:
            result = read(*map(spark.sql, statements))  # raises if a table is the cause
            logging.getLogger(__name__).info("Running each DESCRIBE on its own, because the server refuses a subplan: %r", error)
            _REFUSE_SUBPLANS.add(spark)
            return result
    return read(*(pool.map if pool else map)(spark.sql, statements))


def declared(frame: DataFrame, schema: StructType) -> DataFrame:
    """Return a DataFrame of any session after telling a client its schema, so that reading `columns` needs no request."""
    if saves_requests(frame.sparkSession):
        cast(Any, frame)._cached_schema = schema
    return frame


def inline(spark: SparkSession, rows: pa.Table, schema: StructType) -> DataFrame:
    """Return a local relation that is sent inside the plans that read it. `rows` must have the Arrow form of `schema`."""
    from pyspark.sql.connect.plan import LocalRelation  # needs gRPC, which a classic installation lacks

    return _frame(spark, LocalRelation(rows if rows.num_rows else None, schema.json()))


def fetch(frame: DataFrame) -> tuple[pa.Table, StructType]:
    """Run a query and return its rows as the server sent them, with their Spark schema."""
    rows, schema = cast(Any, frame)._to_table()
    return rows, schema


def _deferred(spark: SparkSession, sql: str) -> DataFrame:
    from pyspark.sql.connect.plan import SQL

    return _frame(spark, SQL(sql))


def _frame(spark: Any, plan: Any) -> DataFrame:
    from pyspark.sql.connect.dataframe import DataFrame

    return DataFrame(plan, spark)


def _self_check(spark: SparkSession) -> bool:
    """Return whether the private API returns known rows. An error of the server itself is raised, and decides nothing."""
    schema, expected = StructType([StructField("n", LongType())]), ([1, 2], ["n"])
    try:
        rows, returned = fetch(inline(spark, pa.table({"n": [1]}), schema).union(_deferred(spark, "SELECT 2L AS n")))
        found: object = sorted(rows["n"].to_pylist()), returned.names
    except (ImportError, AttributeError, TypeError, ValueError) as error:
        found = error
    if found != expected:
        logging.getLogger(__name__).info("Using only the public API of the Spark Connect client. The self-check gave %r.", found)
    return found == expected
