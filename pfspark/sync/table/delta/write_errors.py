"""The ways in which a write to a user's table fails without changing it."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager

from pyspark.errors import AnalysisException

from pfspark.storage.failures import SPARK_ERRORS, error_text, fixed_cause, is_write_conflict, read_cause
from pfspark.sync.table.delta.history import MARKER_PREFIX
from pfspark.sync.table.delta.names import TableName

logger = logging.getLogger(__name__)

_CONDITION = r"(?m)(?:^|(?:Exception|Error)[:)] )\[(?:{})[\w.]*\]"
"""An error condition, where it starts the message of an error or of a cause. The rest of a message can quote the statement, the
names of columns and their values."""
_RACE = re.compile(
    _CONDITION.format(
        r"\w*(?:TABLE|VIEW|LOG|FIELDS?|COLUMN)_ALREADY_EXISTS|DELTA_PATH_EXISTS|DELTA_(?:METADATA|PROTOCOL)_CHANGED|"
        r"DELTA_SCHEMA_CHANGE_SINCE|DELTA_MULTIPLE_SOURCE_ROW"
    )
)
_REFUSAL = re.compile(
    _CONDITION.format(r"DELTA_\w*(?:CONSTRAINT|INVARIANT|EXCEED_CHAR_VARCHAR|APPEND_ONLY|IDENTITY_COLUMNS)|EXCEED_LIMIT_LENGTH")
)
_UNSUPPORTED_EXPRESSION = re.compile(
    _CONDITION.format("DELTA_(?:UNSUPPORTED_EXPRESSION|(?:UDF|AGGREGATE|NON_DETERMINISTIC_EXPRESSION)_IN)_CHECK_CONSTRAINT")
)
_INVALID_EXPRESSION = re.compile(_CONDITION.format("DATATYPE_MISMATCH|UNRESOLVED_(?:COLUMN|ROUTINE)|WRONG_NUM_ARGS|PARSE_SYNTAX"))
_INVALID_VALUE = re.compile(r"SQLSTATE: (?:22\w{3}|P0001)\b")
"""The states of a data exception, such as in a cast or a division, and of `raise_error`."""
_QUOTES_ROW = re.compile(_CONDITION.format("DELTA_VIOLATE_CONSTRAINT_WITH_VALUES|DELTA_EXCEED_CHAR_VARCHAR"))
_FIRST_CONDITION = re.compile(_CONDITION.format("(?=([A-Z][A-Z_.]+))"))
_EXCEPTION_CLASS = re.compile(r"(?m)^(?:Caused by)?: (?:\w+\.)+(\w+(?:Exception|Error))\b")
_BEYOND_RETENTION = "TIME_TRAVEL_BEYOND_DELETED_FILE_RETENTION_DURATION"


class TableChangedError(Exception):
    """Somebody has changed what the pass read. Nothing was written."""


class TableBusyError(Exception):
    """Delta has aborted every attempt at a MERGE, because other writers keep committing. Nothing was written."""


@contextmanager
def restarting_if_outdated() -> Iterator[None]:
    """Raise TableChangedError if Delta refuses the version that a pass reads.

    That version was the latest when the pass began. If it is older than the table's retention, any later commit makes it
    unreadable.
    """
    try:
        yield
    except SPARK_ERRORS as error:
        if _BEYOND_RETENTION in error_text(error):
            raise TableChangedError from error
        raise


def is_race(error: BaseException) -> bool:
    """Return whether a statement has failed because another one has changed the table."""
    # A write raises its marker if the rows are not as expected. A user's constraint can raise other errors.
    return is_write_conflict(error) or is_raised(error, MARKER_PREFIX) or _RACE.search(error_text(error)) is not None


def is_raised(error: BaseException, start: str) -> bool:
    """Return whether a query has called `raise_error` with a message that has this `start`."""
    return re.search(f"{_CONDITION.format('USER_RAISED_EXCEPTION')} {re.escape(start)}", error_text(error)) is not None


def is_refusal(error: BaseException) -> bool:
    """Return whether a constraint or a property of the table has refused a row."""
    return _REFUSAL.search(error_text(error)) is not None


def is_unsupported_expression(error: BaseException) -> bool:
    """Return whether Delta has refused the expression of a constraint or a generated column itself, whatever the rows are."""
    return _UNSUPPORTED_EXPRESSION.search(error_text(error)) is not None


def storable_cause(error: BaseException, table: TableName | None = None) -> str:
    """Return the cause of an error as text that may be stored in the lake, because it quotes no value of a row.

    If the message may quote a value, which could never be erased, only the name of Spark's error condition is returned. That
    holds for any failure on a `table` that has a list of columns: a local one can be in a file's path or in a quoted expression.
    """
    text = error_text(error)
    if table and table.columns is not None:
        logger.warning("A statement on table %s has failed: %s.", table.shown, read_cause(error))
        name = match[1] if (match := _FIRST_CONDITION.search(text) or _EXCEPTION_CLASS.search(text)) else type(error).__name__
        return fixed_cause(error) or f"{name} (the message may quote a local column, so only the output of that call has it)"
    may_quote_value = _QUOTES_ROW.search(text) or (_INVALID_VALUE.search(text) and not isinstance(error, AnalysisException))
    if not may_quote_value:
        return read_cause(error)
    return match[1] if (match := _FIRST_CONDITION.search(text)) else "a value is invalid"


def is_failed_expression(error: BaseException) -> bool:
    """Return whether a query has failed because of an expression, which is invalid here or invalid for some row."""
    return any(each.search(error_text(error)) for each in (_INVALID_EXPRESSION, _INVALID_VALUE))
