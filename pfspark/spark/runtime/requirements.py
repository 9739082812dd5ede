"""Requirements on the settings of any Spark session, and on the PyArrow version."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple
from weakref import WeakKeyDictionary

import pyarrow as pa

from pfspark.errors import SparkStartError
from pfspark.spark.runtime.external_session import is_classic

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


class Requirement(NamedTuple):
    """The value that a setting must have if it is set, or None if it must not be set. `others` matches further valid values."""

    value: str | None
    reason: str
    others: str | None = None

    def accepts(self, value: str) -> bool:
        """Return whether the setting may have this value."""
        return any(re.fullmatch(each, value.strip(), re.IGNORECASE) for each in (self.value, self.others) if each)


READ_SETTINGS = {
    "spark.sql.files.ignoreMissingFiles": Requirement("false", "the rows of a missing file would be left out without an error"),
    "spark.sql.files.ignoreCorruptFiles": Requirement("false", "the rows of a damaged file would be left out without an error"),
    "spark.databricks.delta.stalenessLimit": Requirement("0", "reads must see the commits of other writers", "0+[a-z]*"),
    "spark.sql.parquet.outputTimestampType": Requirement("TIMESTAMP_MICROS", "stored times need their microseconds", "INT96"),
    "spark.sql.parser.escapedStringLiterals": Requirement("false", "its SQL expressions use backslash escapes"),
}
"""The settings that change the result of a query or its scratch files, and that no option of a Delta read overrides."""
WRITE_SETTINGS = READ_SETTINGS | dict.fromkeys(
    ("spark.databricks.delta.write.txnAppId", "spark.databricks.delta.write.txnVersion"),
    Requirement(None, "Delta would skip every write to a table after the first"),
)
"""Write options could override the transaction, but only with a new ID for each concurrent writer, which stays in the log."""
_TIME_ZONE = "spark.sql.session.timeZone"
REQUIRED_SETTINGS = {
    _TIME_ZONE: Requirement("UTC", "day boundaries are computed in UTC", r"Etc/UTC|GMT|Z|\+00:00"),
    "spark.sql.timestampType": Requirement("TIMESTAMP_LTZ", "timestamps represent absolute instants"),
    "spark.sql.execution.arrow.useLargeVarTypes": Requirement("false", "Arrow data is exchanged with 32-bit offsets"),
    **READ_SETTINGS,
}
"""The settings for opening a lake and for computing a round."""
STRICT_READ = {"ignoreMissingFiles": "false", "ignoreCorruptFiles": "false"}
"""Options for reading Parquet files. They hold even if the session changes before the DataFrame is evaluated."""
MIN_ARROW_VERSION = 19
"""Before version 24, `coalesce`, `if_else` and the Kleene kernels silently miscompute sliced or unevenly chunked columns with
nulls. Call `combine_chunks` on each column that is passed to them together with another one."""
TIME_TRAVEL_SETTINGS = {"spark.databricks.delta.vacuum.enforceTimeTravelWithinDeletedFileRetentionDuration": "false"}
"""Allows reading a pinned version that is older than the retention while its files exist. If a session forbids this setting,
`Snapshot.read` looks for an equivalent later version."""

_UNAVAILABLE: WeakKeyDictionary[SparkSession, set[str]] = WeakKeyDictionary()
"""The settings that each session has refused to show, so that they cost no further requests."""


def settings_for_table(*, is_partitioned_by_time: bool) -> dict[str, Requirement]:
    """Return the settings under which a user's table has the same values in every session."""
    required = {
        **REQUIRED_SETTINGS,
        "spark.sql.legacy.charVarcharAsString": Requirement("false", "CHAR values would be read without their padding"),
        _TIME_ZONE: REQUIRED_SETTINGS[_TIME_ZONE]._replace(reason="Delta reads the table's partition values in that zone"),
    }
    return {name: each for name, each in required.items() if is_partitioned_by_time or name != _TIME_ZONE}


def require_arrow() -> None:
    """Raise SparkStartError if PyArrow is too old. A cluster may provide its own version."""
    if int(pa.__version__.partition(".")[0]) < MIN_ARROW_VERSION:
        raise SparkStartError(
            f"PyArrow {pa.__version__} is installed, but {MIN_ARROW_VERSION} or newer is required. "
            f"Run `pip install 'pyarrow>={MIN_ARROW_VERSION}'`."
        )


def validate_session(spark: SparkSession, required: Mapping[str, Requirement] = REQUIRED_SETTINGS) -> None:
    """Raise SparkStartError if a session setting would change what is read, computed or written.

    Users can change settings at any time, so a session that was valid earlier may no longer be. Another time zone would shift
    nights, cycles and digests. Timestamps must be instants. Arrow offsets of the wrong width make the JVM read invalid
    memory and crash.
    """
    for name, value in invalid_settings(spark, required).items():
        expected, reason, _ = required[name]
        call = f"unset({name!r})" if expected is None else f"set({name!r}, {expected!r})"
        raise SparkStartError(
            f"The Spark session has {name} set to {value}, but pfspark requires {expected or 'it to be unset'}: {reason}. Call "
            f"spark.conf.{call} first."
        )


def invalid_settings(spark: SparkSession, required: Mapping[str, Requirement]) -> dict[str, str]:
    """Return the settings that violate their requirement. One that the session does not allow reading counts as unset."""
    values = _read_settings(spark, required)
    return {name: value for name, each in required.items() if (value := values.get(name)) is not None and not each.accepts(value)}


def _read_settings(spark: SparkSession, names: Collection[str]) -> Mapping[str, str | None]:
    from pyspark.errors import PySparkException

    if not is_classic(spark):  # one request through Spark Connect, but several Py4J calls per setting in a classic session
        with suppress(PySparkException):
            return spark.conf.getAll
    values, unavailable = {}, _UNAVAILABLE.setdefault(spark, set())
    for name in {*names} - unavailable:
        try:
            values[name] = spark.conf.get(name, None)
        except PySparkException as error:  # some sessions lack the setting or do not allow reading it
            if "CONFIG_NOT_AVAILABLE" in str(error):
                unavailable.add(name)
    return values


def prepare_session(spark: SparkSession) -> SparkSession:
    """Validate a session with `validate_session`, allow it to read old table versions, and return it."""
    from pyspark.errors import PySparkException

    validate_session(spark)
    for name, value in TIME_TRAVEL_SETTINGS.items():
        with suppress(PySparkException):  # some clusters do not allow changing settings
            spark.conf.set(name, value)
    return spark
