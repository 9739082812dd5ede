"""The columns of a replicated table, and how those of different sites are combined.

Names are compared without regard to case and order. Nullability, collations and lengths belong to a table's layout instead.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from pyspark.errors import PySparkException
from pyspark.sql import types as T

from pfspark.errors import RefusedError
from pfspark.storage.delta.quoting import column, field_of, literal

INTEGERS = (T.ByteType, T.ShortType, T.IntegerType, T.LongType)
FLOATS = (T.FloatType, T.DoubleType)
TEXTS = (T.StringType, T.CharType, T.VarcharType)
MAX_PRECISION = 38
MAX_NESTING = 60
"""The most levels of structs and arrays in a column, where a map counts twice. Arrow allows 64, and a batch needs a few."""
MAX_COLUMNS = 5_000
"""The most columns that were tested. One changed row of such a table takes minutes."""
LENGTH_METADATA = "__CHAR_VARCHAR_TYPE_STRING"
_GEOSPATIAL_TYPES = ("geometry", "geography")
"""Spark can neither hash nor compare their values. PySpark 4.0 has no classes for them."""

Path = tuple[str, ...]
"""A column or a nested field, as `ALTER TABLE` names it."""


class IncompatibleError(Exception):
    """Two types of a column have no common one that holds all their values. The message describes them."""


class Difference(NamedTuple):
    """A column or nested field that a table must add, or must widen to `data_type`."""

    path: Path
    data_type: T.DataType
    is_added: bool

    def statement(self, table: str, declared: str | None = None) -> str:
        """Return the statement that makes the change. `declared` is the type in SQL, if it has lengths or collations."""
        change = "ADD COLUMN {} {}" if self.is_added else "ALTER COLUMN {} TYPE {}"
        return f"ALTER TABLE {table} {change.format(column(*self.path), declared or sql_type(self.data_type))}"


def field_named(schema: T.StructType, name: str) -> T.StructField | None:
    """Find a column in any letter case."""
    return next((each for each in schema if each.name.lower() == name.lower()), None)


def portable(schema: T.StructType, path: Path = ()) -> T.StructType:
    """Return a schema without its local constraints, and without columns of the type `void`, which Delta does not store.

    Raises:
        RefusedError: If it has a user-defined or a geospatial type.
    """
    stored = (each for each in schema if not isinstance(each.dataType, T.NullType))
    return T.StructType([T.StructField(each.name, portable_type(each.dataType, (*path, each.name))) for each in stored])


def require_within_limits(schema: T.StructType) -> None:
    """Raise RefusedError if there are too many columns, or if one is nested more deeply than a batch can store."""
    if len(schema) > MAX_COLUMNS:
        raise RefusedError(
            f"The table has {len(schema):,} columns, and at most {MAX_COLUMNS:,} can be replicated. List fewer `columns` in the "
            "organization's file, or split the table."
        )
    for field in (each for each in schema if _nesting(each.dataType) > MAX_NESTING):
        raise RefusedError(
            f"Column {field.name} has {_nesting(field.dataType)} levels of nesting, and at most {MAX_NESTING} can be replicated. "
            "Keep its inner levels as a VARIANT or as JSON text."
        )


def _nesting(kind: T.DataType) -> int:
    if isinstance(kind, T.StructType):
        return 1 + max((_nesting(each.dataType) for each in kind), default=0)
    if isinstance(kind, T.MapType):
        return 2 + max(_nesting(kind.keyType), _nesting(kind.valueType))
    return 1 + _nesting(kind.elementType) if isinstance(kind, T.ArrayType) else 0


def portable_type(kind: T.DataType, path: Path = ()) -> T.DataType:
    """Return a type without nullability, collations and lengths. `path` names its column if the type must be refused."""
    if isinstance(kind, T.StructType):
        return portable(kind, path)
    if isinstance(kind, T.ArrayType):
        return T.ArrayType(portable_type(kind.elementType, path))
    if isinstance(kind, T.MapType):
        return T.MapType(portable_type(kind.keyType, path), portable_type(kind.valueType, path))
    if isinstance(kind, T.UserDefinedType):
        raise RefusedError(
            f"Column {'.'.join(path)} has a user-defined type, which cannot be replicated. Keep its values in a built-in type, "
            "such as an array."
        )
    if kind.simpleString().startswith(_GEOSPATIAL_TYPES):
        raise RefusedError(
            f"Column {'.'.join(path)} has the type {kind.simpleString().upper()}, which cannot be replicated. Keep its values "
            "as BINARY, with `st_asbinary`."
        )
    return T.StringType() if isinstance(kind, TEXTS) else kind


def declared_type(field: T.StructField) -> str:
    """Return the type of a table's column in lower case, with the lengths of CHAR and VARCHAR, which a DataFrame hides."""
    return str(field.metadata.get(LENGTH_METADATA) or field.dataType.simpleString())


def is_compared_exactly(field: T.StructField) -> bool:
    """Return whether SQL's `=` tells all values of a table's column apart. It does not for floats and collated strings."""
    return not (isinstance(field.dataType, FLOATS) or "collate" in field.dataType.simpleString())


def nested_fields(kind: T.DataType, name: str = "") -> Iterator[tuple[str, T.DataType]]:
    """Yield the name and type of everything in a type, at any depth. Elements, keys and values have their container's name."""
    yield name, kind
    if isinstance(kind, T.StructType):
        for each in kind:
            yield from nested_fields(each.dataType, each.name)
    elif isinstance(kind, T.ArrayType):
        yield from nested_fields(kind.elementType, name)
    elif isinstance(kind, T.MapType):
        yield from (*nested_fields(kind.keyType, name), *nested_fields(kind.valueType, name))


def as_literal(value: str, kind: T.DataType) -> str:
    """Return SQL that turns a scalar value into the text of an SQL literal, for use in a later statement.

    The value appears only as hexadecimal digits or as a number, so a user's data cannot inject SQL.
    """
    if isinstance(kind, T.TimestampType):  # as a local time, it would be ambiguous in the hour that a time zone repeats
        return f"coalesce(concat('timestamp_micros(', unix_micros({value}), ')'), 'NULL')"
    as_hex = f"hex(CAST(CAST({value} AS STRING) AS BINARY))"
    return f"""coalesce(concat('CAST(CAST(X\\'', {as_hex}, '\\' AS STRING) AS {sql_type(kind)})'), 'NULL')"""


def parsed(schema: Mapping[str, Any]) -> T.StructType:
    """Return a portable schema from its JSON, or raise ValueError.

    The JSON may come from another site. PySpark would load the code of a user-defined type, and the name of a collation would
    become a part of SQL statements.
    """

    def check(value: object) -> None:
        if isinstance(value, Mapping) and value.get("type") == "udt":
            raise ValueError("A stored schema has a user-defined type.")
        for each in value.values() if isinstance(value, Mapping) else value if isinstance(value, list) else ():
            check(each)

    check(schema)
    try:
        return portable(T.StructType.fromJson(dict(schema)))
    except (KeyError, TypeError, PySparkException, RefusedError) as error:
        raise ValueError(f"A stored schema is invalid, or has a type that this Spark lacks: {error!r}") from error


def sql_type(kind: T.DataType) -> str:
    """Return a portable type in SQL. Unlike `simpleString`, this quotes the names of fields."""
    if isinstance(kind, T.StructType):
        return f"STRUCT<{', '.join(f'{column(each.name)}: {sql_type(each.dataType)}' for each in kind)}>"
    if isinstance(kind, T.ArrayType):
        return f"ARRAY<{sql_type(kind.elementType)}>"
    if isinstance(kind, T.MapType):
        return f"MAP<{sql_type(kind.keyType)}, {sql_type(kind.valueType)}>"
    return kind.simpleString().upper()


def combined(first: T.StructType, second: T.StructType, path: Path = ()) -> T.StructType:
    """Return the columns of both portable schemas, each in the wider of its types. Raise IncompatibleError if there is none."""
    fields = []
    for each in first:
        other = field_named(second, each.name)
        fields.append(T.StructField(each.name, _wider(each.dataType, other.dataType, (*path, each.name))) if other else each)
    return T.StructType([*fields, *(each for each in second if not field_named(first, each.name))])


def _wider(first: T.DataType, second: T.DataType, path: Path) -> T.DataType:
    """Return the type that holds all values of two types, at any depth. Raise IncompatibleError if there is none."""
    if isinstance(first, T.StructType) and isinstance(second, T.StructType):
        return combined(first, second, path)
    if isinstance(first, T.ArrayType) and isinstance(second, T.ArrayType):
        return T.ArrayType(_wider(first.elementType, second.elementType, (*path, "element")))
    if isinstance(first, T.MapType) and isinstance(second, T.MapType):
        key = _wider(first.keyType, second.keyType, (*path, "key"))
        return T.MapType(key, _wider(first.valueType, second.valueType, (*path, "value")))
    if wider := first if first == second else _widened(first, second) or _widened(second, first):
        return wider
    raise IncompatibleError(f"column {'.'.join(path)} has the types {sql_type(first)} and {sql_type(second)}")


def _widened(narrow: T.DataType, wide: T.DataType) -> T.DataType | None:
    """Return the type that holds the values of both, if Delta can widen `narrow` to `wide` or to a larger decimal, or None."""
    if isinstance(wide, T.DecimalType) and isinstance(narrow, (*INTEGERS, T.DecimalType)):
        # Delta widens a BIGINT only to a decimal with at least 20 digits before the point, and smaller integers to one with 10.
        decimal = narrow if isinstance(narrow, T.DecimalType) else T.DecimalType(20 if isinstance(narrow, T.LongType) else 10)
        scale = max(decimal.scale, wide.scale)
        precision = max(decimal.precision - decimal.scale, wide.precision - wide.scale) + scale
        return T.DecimalType(precision, scale) if precision <= MAX_PRECISION else None
    if isinstance(narrow, INTEGERS) and isinstance(wide, INTEGERS):
        return wide if INTEGERS.index(type(narrow)) < INTEGERS.index(type(wide)) else None
    to_double = isinstance(wide, T.DoubleType) and isinstance(narrow, (T.ByteType, T.ShortType, T.IntegerType, T.FloatType))
    return wide if to_double or (isinstance(narrow, T.DateType) and isinstance(wide, T.TimestampNTZType)) else None


def differences(present: T.DataType, wanted: T.DataType, path: Path = ()) -> Iterator[Difference]:
    """Yield the columns and nested fields to add or widen, so that `present` becomes the wider type `wanted`."""
    if isinstance(present, T.StructType) and isinstance(wanted, T.StructType):
        for each in wanted:
            if own := field_named(present, each.name):
                yield from differences(own.dataType, each.dataType, (*path, own.name))
            else:
                yield Difference((*path, each.name), each.dataType, is_added=True)
    elif isinstance(present, T.ArrayType) and isinstance(wanted, T.ArrayType):
        yield from differences(present.elementType, wanted.elementType, (*path, "element"))
    elif isinstance(present, T.MapType) and isinstance(wanted, T.MapType):
        yield from differences(present.keyType, wanted.keyType, (*path, "key"))
        yield from differences(present.valueType, wanted.valueType, (*path, "value"))
    elif present != wanted:
        yield Difference(path, wanted, is_added=False)


def lacking(schema: T.StructType, other: T.StructType) -> list[Difference]:
    """Return the columns and nested fields that `schema` must add or widen to hold all values of `other`. Both are portable.

    Raise IncompatibleError if some column has two types that cannot be widened to a common one.
    """
    return [*differences(schema, combined(schema, other))]


def are_equivalent(first: T.StructType, second: T.StructType) -> bool:
    """Return whether two portable schemas differ at most in the order and the letter case of their columns."""
    try:
        return not (lacking(first, second) or lacking(second, first))
    except IncompatibleError:
        return False


def converted(value: str, source: T.DataType, target: T.DataType, depth: int = 0) -> str:
    """Return SQL that converts a `value`, given as SQL, from the type `source` to a `target` that holds all its values.

    Unlike a cast, it matches the fields of structs by name. `depth` counts the enclosing arrays and maps, so that nested lambdas
    get different variables.
    """
    each = f"element_{depth}"
    if source == target:
        return value
    if isinstance(source, T.StructType) and isinstance(target, T.StructType):
        fields = (f"{literal(field.name)}, {_converted_field(value, source, field, depth)}" for field in target)
        return f"IF({value} IS NULL, NULL, named_struct({', '.join(fields)}))"
    if isinstance(source, T.ArrayType) and isinstance(target, T.ArrayType):
        return f"transform({value}, {each} -> {converted(each, source.elementType, target.elementType, depth + 1)})"
    if isinstance(source, T.MapType) and isinstance(target, T.MapType):
        keys = converted(f"map_keys({value})", T.ArrayType(source.keyType), T.ArrayType(target.keyType), depth)
        values = converted(f"map_values({value})", T.ArrayType(source.valueType), T.ArrayType(target.valueType), depth)
        return f"map_from_arrays({keys}, {values})"
    return f"rpad({value}, {source.length})" if isinstance(source, T.CharType) else f"CAST({value} AS {sql_type(target)})"


def _converted_field(value: str, source: T.StructType, field: T.StructField, depth: int) -> str:
    """Return SQL for a field of the target, which is null if the source lacks it."""
    if (own := field_named(source, field.name)) is None:
        return f"CAST(NULL AS {sql_type(field.dataType)})"
    return converted(field_of(value, own.name), own.dataType, field.dataType, depth)


def value_names(schema: T.StructType) -> list[str]:
    """Return the positional names `c0`, `c1`, ... that stand for a schema's columns while rows are processed.

    The user's own names could collide with internal columns such as `key` and `hash`, or need quoting.
    """
    return [f"c{index}" for index in range(len(schema))]


def converted_values(source: T.StructType, target: T.StructType) -> list[str]:
    """Return select expressions that convert the columns `c0`, `c1`, ... of `source` to those of `target`.

    Columns are matched by their real names. One that `source` lacks becomes null.
    """
    positions = {each.name.lower(): (name, each) for name, each in zip(value_names(source), source, strict=True)}
    values = []
    for name, field in zip(value_names(target), target, strict=True):
        own = positions.get(field.name.lower())
        value = converted(own[0], own[1].dataType, field.dataType) if own else f"CAST(NULL AS {sql_type(field.dataType)})"
        values.append(f"{value} AS {name}")
    return values
