"""The lowest and highest values of some rows, by which a pass skips the batches and files that cannot have them.

A bound is hexadecimal text that sorts like the value. It therefore needs no type to be stored, sent or compared, and a peer's
bound cannot be anything but a number. Long strings are cut, which keeps their order.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, NamedTuple

from pydantic import StringConstraints
from pyspark.sql import types as T

from pfspark.sync.table.rows.columns import INTEGERS, value_names

Text = Annotated[str, StringConstraints(pattern="^[0-9A-F]*$")]
Bounds = Mapping[str, tuple[Text, Text]]
"""The lowest and highest value by the `BoundedColumn.label`. A column without an entry can have any value, or null."""

MAX_COLUMNS = 8
PREFIX_BYTES = 48
_OFFSET = 1 << 63
_EPOCH = "TIMESTAMP_NTZ'1970-01-01'"
_LOCAL_MICROS = (
    "(unix_date(CAST({0} AS DATE)) * 1440L + hour({0}) * 60 + minute({0})) * 60000000 "
    "+ CAST(extract(SECOND FROM {0}) * 1000000 AS BIGINT)"
)
"""`timestampdiff` would convert a local time through the session's time zone, in which it may not exist."""


class _Scale(NamedTuple):
    """Templates of SQL that turn a value into a BIGINT and back."""

    types: tuple[type[T.DataType], ...]
    to_number: str
    from_number: str


_SCALES = {
    "date": _Scale((T.DateType,), "unix_date({})", "date_from_unix_date({})"),
    "time": _Scale((T.TimestampType,), "unix_micros({})", "timestamp_micros({})"),
    "local time": _Scale((T.TimestampNTZType,), _LOCAL_MICROS, f"timestampadd(MICROSECOND, {{}}, {_EPOCH})"),
    "integer": _Scale(INTEGERS, "{}", "{}"),
}
"""The kinds of columns that have exact bounds, those first by which logs are usually ordered."""
_TEXT = "text"


class BoundedColumn(NamedTuple):
    """A column that has bounds. `name` is in lower case, and `value_name` is one of the `value_names` of its schema."""

    position: int
    value_name: str
    name: str
    kind: str

    @property
    def label(self) -> str:
        """The column's key in `Bounds`. It includes the kind, so that old bounds are ignored once the type is of another kind."""
        return f"{self.kind}:{self.name}"

    def as_text(self, value: str) -> str:
        """Return SQL that encodes a value of this column, given as SQL, as hexadecimal text that sorts like the value."""
        if self.kind == _TEXT:
            return f"hex(substring(CAST({value} AS BINARY), 1, {PREFIX_BYTES}))"
        # Flipping the sign bit makes negative numbers sort before positive ones.
        return f"lpad(hex(CAST({_SCALES[self.kind].to_number.format(value)} AS BIGINT) ^ shiftleft(1L, 63)), 16, '0')"


def bounded_columns(schema: T.StructType, key: Sequence[str]) -> list[BoundedColumn]:
    """Return the columns for which bounds are kept: key columns or, without a key, the first date, time and integer columns."""
    kinds = {kind: scale.types for kind, scale in _SCALES.items()} | ({_TEXT: (T.StringType, T.BinaryType)} if key else {})
    found = [
        BoundedColumn(position, value_name, field.name.lower(), kind)
        for kind, types in kinds.items()
        for position, (value_name, field) in enumerate(zip(value_names(schema), schema, strict=True))
        if isinstance(field.dataType, types) and (field.name.lower() in key or not key)
    ]
    return found[:MAX_COLUMNS]


def bounds_of(columns: Sequence[BoundedColumn], lows: Sequence[str | None], highs: Sequence[str | None]) -> Bounds:
    """Combine the encoded lowest and highest value of each column into `Bounds`, leaving out a column if either is None."""
    ranges = zip(columns, lows, highs, strict=True)
    return {each.label: (low, high) for each, low, high in ranges if low is not None and high is not None}


def overlap(first: Bounds, second: Bounds) -> bool:
    """Return whether a row can be within both bounds: the ranges intersect in every column that both of them restrict."""
    return all(low <= second[label][1] and second[label][0] <= high for label, (low, high) in first.items() if label in second)


def as_literals(bounds: Bounds, schema: T.StructType) -> dict[str, tuple[str, str]]:
    """Decode bounds into SQL for the lowest and highest value, by lower-case column name.

    The table must have no key, because a key can have bounds of strings, which are cut and so cannot be decoded.
    """

    def as_literal(text: str, kind: str) -> str:
        """Return SQL for the value that `BoundedColumn.as_text` has encoded. Subtracting `_OFFSET` restores its sign bit."""
        return _SCALES[kind].from_number.format(int(text or "0", 16) - _OFFSET)

    known = (each for each in bounded_columns(schema, ()) if each.label in bounds)
    return {
        each.name: (as_literal(bounds[each.label][0], each.kind), as_literal(bounds[each.label][1], each.kind)) for each in known
    }
