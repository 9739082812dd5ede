"""Write to columns that forbid nulls inside them: in the fields of a struct, the elements of an array or the values of a map.

The replicated rows have portable types, in which everything can be null. The table's own types are the *declared* ones.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from pyspark.sql import types as T

from pfspark.storage.delta.quoting import field_of, literal
from pfspark.sync.table.rows import columns


class Requirement(NamedTuple):
    """A column or a part of one that must not be null, and the SQL `condition` for a row that satisfies this.

    It `is_in_collection` if it lies within an array or a map, where ALTER TABLE cannot drop the requirement.
    """

    path: columns.Path
    condition: str
    is_in_collection: bool


def requirements(field: T.StructField, value: str) -> Iterator[Requirement]:
    """Yield each NOT NULL requirement of a declared column, at any depth, as a condition on the SQL expression `value`."""
    return _requirements((field.name,), value, field.dataType, is_nullable=field.nullable)


def _requirements(path: columns.Path, value: str, kind: T.DataType, *, is_nullable: bool) -> Iterator[Requirement]:
    """Yield the NOT NULL requirements of the part of a column at `path`, and of all within it. `value` is SQL for that part."""
    if not is_nullable:
        yield Requirement(path, f"{value} IS NOT NULL", is_in_collection=False)
    if isinstance(kind, T.StructType):  # Delta refuses a null struct that has a required field
        for each in kind:
            yield from _requirements((*path, each.name), field_of(value, each.name), each.dataType, is_nullable=each.nullable)
    elif isinstance(kind, T.ArrayType):
        yield from _of_elements((*path, "element"), value, kind.elementType, is_nullable=kind.containsNull)
    elif isinstance(kind, T.MapType):
        yield from _of_elements((*path, "key"), f"map_keys({value})", kind.keyType, is_nullable=True)
        yield from _of_elements((*path, "value"), f"map_values({value})", kind.valueType, is_nullable=kind.valueContainsNull)


def _of_elements(path: columns.Path, array: str, kind: T.DataType, *, is_nullable: bool) -> Iterator[Requirement]:
    """Yield the NOT NULL requirements of the type `kind`, each as a condition on all elements of an `array`."""
    element = f"element_{len(path)}"
    for each in _requirements(path, element, kind, is_nullable=is_nullable):
        condition = f"{element} IS NULL OR {each.condition}" if is_nullable else each.condition
        yield Requirement(each.path, f"forall({array}, {element} -> {condition}) IS NOT FALSE", is_in_collection=True)


def as_declared(value: str, declared: T.DataType, depth: int = 0) -> str:
    """Return SQL that marks the parts of a `value` as NOT NULL where its `declared` type does, as a MERGE requires.

    The SQL raises an error if such a part is null. `depth` keeps the variables of nested lambda functions apart.
    """
    if not any(_requirements((), value, declared, is_nullable=True)):
        return value
    key, element = f"key_{depth}", f"element_{depth}"
    if isinstance(declared, T.ArrayType):
        return f"transform({value}, {element} -> {_part(element, declared.elementType, depth, declared.containsNull)})"
    if isinstance(declared, T.MapType):
        if (new_key := as_declared(key, declared.keyType, depth + 1)) != key:
            value = f"transform_keys({value}, ({key}, {element}) -> {new_key})"
        new_value = _part(element, declared.valueType, depth, declared.valueContainsNull)
        return f"transform_values({value}, ({key}, {element}) -> {new_value})"
    assert isinstance(declared, T.StructType)
    fields = (
        f"{literal(each.name)}, {_part(field_of(value, each.name), each.dataType, depth, each.nullable)}"
        for each in declared
        if not isinstance(each.dataType, T.NullType)
    )
    return f"IF({value} IS NULL, NULL, named_struct({', '.join(fields)}))"


def _part(value: str, declared: T.DataType, depth: int, is_nullable: bool) -> str:
    """Return `as_declared` for a field or an element, and mark it as NOT NULL itself unless it `is_nullable`.

    SQL has no cast to NOT NULL, but Spark infers that for a `coalesce` that ends with a constant, which is never reached.
    """
    converted = as_declared(value, declared, depth + 1)
    if is_nullable:
        return converted
    return f"coalesce({converted}, raise_error('A required value is null'), {_constant(columns.portable_type(declared))})"


def _constant(kind: T.DataType) -> str:
    """Return SQL for some value of a portable type, of which Spark knows that no part is null."""
    if isinstance(kind, T.StructType):
        return f"named_struct({', '.join(f'{literal(each.name)}, {_constant(each.dataType)}' for each in kind)})"
    if isinstance(kind, T.ArrayType):
        return f"array({_constant(kind.elementType)})"
    if isinstance(kind, T.MapType):
        return f"map({_constant(kind.keyType)}, {_constant(kind.valueType)})"
    if isinstance(kind, T.DateType | T.TimestampType | T.TimestampNTZType):
        return f"{columns.sql_type(kind)} '2000-01-01'"
    if isinstance(kind, T.DecimalType):  # a cast that could overflow counts as nullable
        return f"CAST({'0.0' if kind.scale else '0'}BD AS {columns.sql_type(kind)})"
    return "X''" if isinstance(kind, T.BinaryType) else f"CAST(0 AS {columns.sql_type(kind)})"
