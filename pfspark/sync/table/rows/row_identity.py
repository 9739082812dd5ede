"""SQL expressions for the key and the hash of a row.

Both are stored, so they must never change. They are also the same before and after a type is widened, and the hash depends
neither on the order or the case of columns nor on columns that are null. A change of the schema therefore changes no row.
Neither does the session's time zone or its policy for formatting dates.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from pyspark.sql import types as T

from pfspark.errors import UsageError
from pfspark.model.command_lines import OPENING
from pfspark.model.units import did_you_mean
from pfspark.rules import erased_keys
from pfspark.rules.row_decisions import NULL_KEY
from pfspark.storage.delta.quoting import field_of, literal
from pfspark.sync.table.rows.columns import FLOATS, INTEGERS, field_named, sql_type, value_names

_KEY_TYPES = (
    *INTEGERS, *FLOATS, T.DecimalType, T.StringType, T.BinaryType, T.BooleanType, T.DateType, T.TimestampType, T.TimestampNTZType,
)  # fmt: skip
_SEPARATOR = "/"
_SHOWN_CHARS, _VALUE_CHARS = 200, 40


class RowIdentity:
    """The expressions for one portable schema. They read its `value_names`, unless other `values` are given.

    Attributes:
        key_fields: The key columns by position in the schema, in the order of their names. Without any, the key is not
            computed but stored, in the column `key`. See `rules.row_instances`.
    """

    def __init__(self, schema: T.StructType, key: Iterable[str], values: Sequence[str] = ()) -> None:
        """Raise UsageError if a key column is unknown or has an unsuitable type."""
        self.schema, self._values = schema, values or value_names(schema)
        self.key_fields: dict[int, T.StructField] = {}
        for name in sorted(key, key=str.lower):
            if (field := field_named(schema, name)) is None:
                hint = did_you_mean(name, schema.names)
                raise UsageError(f"The table has no key column {name!r}.{hint} Its columns are {', '.join(schema.names)}.")
            if not isinstance(field.dataType, _KEY_TYPES):
                raise UsageError(
                    f"Column {field.name} has the type {sql_type(field.dataType)}, which cannot be a key. Choose columns that "
                    "hold numbers, strings, binary values, Booleans, dates or times."
                )
            self.key_fields[schema.names.index(field.name)] = field

    @property
    def key(self) -> str:
        """SQL that encodes the key columns as ASCII text, with `/` before each. It yields `NULL_KEY` (empty) if one is null.

        For a table without key columns, it is the stored column `key`.
        """
        if not self.key_fields:
            return "key"
        parts = (f"'{_SEPARATOR}', {_as_text(self._values[index], each.dataType)}" for index, each in self.key_fields.items())
        return f"coalesce(concat({', '.join(parts)}), '{NULL_KEY}')"

    @property
    def integer_key(self) -> str | None:
        """SQL for the key as a BIGINT, or None unless it is one integer column."""
        is_integer = [isinstance(each.dataType, INTEGERS) for each in self.key_fields.values()] == [True]
        return f"CAST({self._values[min(self.key_fields)]} AS BIGINT)" if is_integer else None

    @property
    def hash(self) -> str:
        """SQL for a 64-bit hash of all values of a row."""
        return _hash_of_fields(zip(self._values, self.schema, strict=True), 0)

    @property
    def name(self) -> str:
        """SQL for the key as text for people, such as `region=EU, id=7`, computed from the column `key`."""
        if not self.key_fields:
            # The stored key of such a row ends with `/HASH/POSITION`.
            return f"concat('a row with the hash ', element_at(split(key, '{_SEPARATOR}'), -2))"
        named = zip(self.key_fields.values(), self.decoded_key().values(), strict=True)
        parts = (f"concat({literal(each.name + '=')}, make_valid_utf8(CAST({value} AS STRING)))" for each, value in named)
        quoted = as_quotation(f"concat_ws(', ', {', '.join(parts)})")
        return f"IF(startswith(key, '{erased_keys.FIRST}'), 'a row whose key is erased', {quoted})"

    @property
    def description(self) -> str:
        """SQL for a phrase that names a row by its key, if any. It shows no other value, because messages are stored."""
        if not self.key_fields:
            return "'a row'"
        values = ", ".join(f"{literal(each.name)}, {self._values[index]}" for index, each in sorted(self.key_fields.items()))
        return as_quotation(f"concat('the row with the key ', left(to_json(named_struct({values})), {_SHOWN_CHARS}))")

    @property
    def shortened_values(self) -> str:
        """SQL for a row as text for people, such as `id=7, note=The start of a long va...`, which may lack the last columns."""
        # Each column takes at least the characters of `, a=`, so those beyond the slice could never be shown.
        parts = (
            f"concat({literal(each.name + '=')}, coalesce({_shortened(_for_people(value, each.dataType), _VALUE_CHARS)}, 'null'))"
            for value, each in [*zip(self._values, self.schema, strict=True)][: _SHOWN_CHARS // len(", a=")]
        )
        return as_quotation(_shortened(f"concat_ws(', ', {', '.join(parts)})", _SHOWN_CHARS))

    def decoded_key(self) -> dict[int, str]:
        """Return SQL that decodes each key column from the column `key`, by the column's position in the schema.

        This is the inverse of `key`, which writes each value after a separator: `/4555/7` stands for ('EU', 7). Strings are
        hexadecimal there, times are in UTC, and floats are doubles. All values are null if the key had a null column.
        """
        decoded = {}
        for position, (index, field) in enumerate(self.key_fields.items(), 1):
            text, kind = f"get(split(key, '{_SEPARATOR}'), {position})", field.dataType
            value = f"unhex({text})" if isinstance(kind, T.StringType | T.BinaryType) else text
            value = f"concat({value}, 'Z')" if isinstance(kind, T.TimestampType) else value
            value = f"CAST({value} AS DOUBLE)" if isinstance(kind, FLOATS) else value
            decoded[index] = f"CAST({value} AS {sql_type(kind)})"
        return decoded


def is_usable_key(schema: T.StructType, key: Iterable[str]) -> bool:
    """Return whether a portable schema has all these columns, in types that can be a key."""
    return all((field := field_named(schema, name)) and isinstance(field.dataType, _KEY_TYPES) for name in key)


def as_quotation(text: str) -> str:
    """Return SQL for a text from a row as a message quotes it, so that it cannot read like a remedy, even a real one."""
    escaped = OPENING.replace("`", "\\`")
    return f"replace({text}, {literal(OPENING)}, {literal(escaped)})"


def _for_people(value: str, kind: T.DataType) -> str:
    """Return SQL for a value of any type as valid text."""
    return f"hex({value})" if isinstance(kind, T.BinaryType) else f"make_valid_utf8(CAST({value} AS STRING))"


def _shortened(text: str, length: int) -> str:
    """Return SQL that keeps `length` characters of a text, and marks a cut with dots."""
    return f"regexp_replace(left({text}, {length + 1}), '(?s)^(.{{{length}}}).+', '$1...')"


def _is_whole(value: str, kind: T.DataType) -> str:
    """Return an SQL condition for whether a float or a decimal equals an integer. Negative zero does not count.

    Such a number may have been widened from an integer, and must keep that integer's key and hash.
    """
    is_integer = f"try_cast({value} AS BIGINT) = {value}"
    if isinstance(kind, FLOATS):
        return f"IF({value} = 0, CAST({value} AS STRING) = '0.0', {is_integer})"
    return is_integer


def _fraction_as_text(value: str, kind: T.DataType) -> str:
    """Return SQL for a float or a decimal as text that stays the same when its type is widened."""
    if not isinstance(kind, T.DecimalType):
        return f"CAST(CAST({value} AS DOUBLE) AS STRING)"
    text = f"try_cast({value} AS STRING)"  # outside ANSI mode, a plain cast can use an exponent
    return f"trim(TRAILING '.' FROM trim(TRAILING '0' FROM {text}))" if kind.scale else text


def _is_midnight(value: str) -> str:
    """Return an SQL condition for whether a TIMESTAMP_NTZ is at midnight, and so may have been widened from a DATE."""
    return f"CAST(CAST({value} AS DATE) AS TIMESTAMP_NTZ) = {value}"


def _date_as_text(value: str) -> str:
    """Return SQL for the date of a DATE or TIMESTAMP_NTZ as text, whatever the session's policy for formatting dates."""
    return f"substring_index(CAST(CAST({value} AS TIMESTAMP_NTZ) AS STRING), ' ', 1)"


def _as_text(value: str, kind: T.DataType) -> str:
    """Return SQL for a key column's value as ASCII text, which depends neither on type widening nor on the time zone."""
    if isinstance(kind, T.StringType | T.BinaryType):
        return f"hex(CAST({value} AS BINARY))"
    if isinstance(kind, (*FLOATS, T.DecimalType)):
        number = f"CAST({value} AS DOUBLE)" if isinstance(kind, FLOATS) else value
        return f"IF({_is_whole(number, kind)}, CAST(try_cast({number} AS BIGINT) AS STRING), {_fraction_as_text(value, kind)})"
    if isinstance(kind, T.TimestampNTZType):
        return f"IF({_is_midnight(value)}, {_date_as_text(value)}, CAST({value} AS STRING))"
    if isinstance(kind, T.TimestampType):
        return f"CAST(timestampadd(MICROSECOND, unix_micros({value}), TIMESTAMP_NTZ'1970-01-01') AS STRING)"
    if isinstance(kind, T.DateType):
        return _date_as_text(value)
    return f"CAST({value} AS STRING)"


def _hash_of_fields(fields: Iterable[tuple[str, T.StructField]], depth: int) -> str:
    """Return SQL for the hash of some fields, each given with the SQL for its value, in the order of their names.

    `xxhash64` skips null arguments, so each value that is not null follows its name, and a null field leaves no trace.
    """
    arguments = (
        f"IF({value} IS NULL, NULL, {literal(field.name.lower())}), {_hash_arguments(value, field.dataType, depth)}"
        for value, field in sorted(fields, key=lambda each: each[1].name.lower())
    )
    return f"xxhash64({', '.join(('0', *arguments))})"


def _hash_arguments(value: str, kind: T.DataType, depth: int) -> str:
    """Return arguments of `xxhash64` that are all null for null, and otherwise identify the value.

    A whole number is hashed as a BIGINT and midnight as a DATE, so that widening keeps the hash. Such types yield two arguments,
    of which `xxhash64` skips the null one.
    """

    def of_element(element: str, element_type: T.DataType) -> str:
        """Return the arguments for an element of an array or a map. The first keeps a null element from being skipped."""
        return f"{element} IS NULL, {_hash_arguments(element, element_type, depth + 1)}"

    each = f"element_{depth}"
    if isinstance(kind, T.StructType):
        fields = ((field_of(value, field.name), field) for field in kind)
        return f"IF({value} IS NULL, NULL, {_hash_of_fields(fields, depth)})"
    if isinstance(kind, T.ArrayType):
        return f"transform({value}, {each} -> xxhash64({of_element(each, kind.elementType)}))"
    if isinstance(kind, T.MapType):
        entry = f"xxhash64({of_element(f'{each}.key', kind.keyType)}, {of_element(f'{each}.value', kind.valueType)})"
        return f"sort_array(transform(map_entries({value}), {each} -> {entry}))"
    if isinstance(kind, INTEGERS):
        return f"CAST({value} AS BIGINT)"
    if isinstance(kind, FLOATS):
        number = f"CAST({value} AS DOUBLE)"
        is_whole = _is_whole(number, kind)
        is_fraction = f"{value} IS NOT NULL AND ({is_whole}) IS NOT TRUE"
        return (
            f"IF({is_whole}, try_cast({number} AS BIGINT), NULL), IF({is_fraction}, named_struct('a', '.', 'b', {number}), NULL)"
        )
    if isinstance(kind, T.DecimalType):
        is_whole = _is_whole(value, kind)
        return f"IF({is_whole}, try_cast({value} AS BIGINT), NULL), IF({is_whole}, NULL, {_fraction_as_text(value, kind)})"
    if isinstance(kind, T.TimestampNTZType):
        return f"CAST({value} AS DATE), IF({_is_midnight(value)}, NULL, {value})"
    if isinstance(kind, T.VariantType):  # Delta may store the same value as other bytes
        return f"to_json({value}, map('timeZone', 'UTC')), IF({value} IS NULL, NULL, schema_of_variant({value}))"
    return f"CAST({value} AS BINARY)" if isinstance(kind, T.StringType) else value
