"""The lengths and collations of a column's strings, which its portable type lacks.

`TextTypes` has the SQL type of each string that is not a plain one. The key is its path within the column, which is empty for the
column itself, and otherwise has a slash before each lower-case name, as in `/address/city` or `/element`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from pyspark.sql import Column
from pyspark.sql import types as T

from pfspark.storage.delta.quoting import column
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.columns import Path

TextTypes = Mapping[str, str]

PLAIN = "STRING"
_LIMITED = re.compile(r"(VAR)?CHAR\(([0-9]{1,10})\)")
_COLLATED = re.compile(r"STRING COLLATE \w+", re.ASCII)


def of_field(field: T.StructField) -> dict[str, str]:
    """Return the text types of a table's column."""
    with_lengths = field.metadata.get(columns.LENGTH_METADATA)
    declared = T.DataType.fromDDL(with_lengths) if with_lengths else field.dataType
    found = ((key_of(path), kind.simpleString().upper()) for path, kind in strings(declared))
    return {key: sql for key, sql in found if sql != PLAIN}


def strings(kind: T.DataType, path: Path = ()) -> Iterator[tuple[Path, T.DataType]]:
    """Yield the path and the type of each string in a type, at any depth."""
    if isinstance(kind, T.StructType):
        for each in kind:
            yield from strings(each.dataType, (*path, each.name))
    elif isinstance(kind, T.ArrayType):
        yield from strings(kind.elementType, (*path, "element"))
    elif isinstance(kind, T.MapType):
        yield from (*strings(kind.keyType, (*path, "key")), *strings(kind.valueType, (*path, "value")))
    elif isinstance(kind, columns.TEXTS):
        yield path, kind


def key_of(path: Path) -> str:
    """Return the key of a path within a column."""
    return "".join(f"/{each.lower()}" for each in path)


def is_valid(sql: str) -> bool:
    """Return whether another site's text is such a type, and so may become a part of a statement."""
    return bool(_LIMITED.fullmatch(sql) or _COLLATED.fullmatch(sql))


def lengths(types: TextTypes) -> dict[str, str]:
    """Return only the CHAR and VARCHAR types."""
    return {key: sql for key, sql in types.items() if _LIMITED.fullmatch(sql)}


def collated(value: Column, kind: T.DataType, types: TextTypes) -> Column:
    """Return a value of a portable type with the collations among some text types."""
    collations = {key: sql for key, sql in types.items() if _COLLATED.fullmatch(sql)}
    return value.cast(sql_type(kind, collations)) if collations else value


def is_widening(present: str, wanted: str) -> bool:
    """Return whether ALTER TABLE can change one type into another.

    >>> is_widening("CHAR(4)", "VARCHAR(4)"), is_widening("VARCHAR(4)", "STRING"), is_widening("CHAR(4)", "CHAR(5)")
    (True, True, False)
    """
    old, new = _LIMITED.fullmatch(present), _LIMITED.fullmatch(wanted)
    return old is not None and (wanted == PLAIN or (new is not None and bool(new[1]) and int(old[2]) <= int(new[2])))


def length_condition(value: str, sql: str) -> str | None:
    """Return SQL for whether a type stores a value as it is, or None if it has no length. CHAR would pad a shorter one."""
    limited = _LIMITED.fullmatch(sql)
    return limited and f"{value} IS NULL OR length({value}) {'<=' if limited[1] else '='} {limited[2]}"


def sql_type(kind: T.DataType, types: TextTypes, path: Path = ()) -> str:
    """Return the SQL type of a column, or of the field at a `path` within it, given its portable type and its text types."""
    if isinstance(kind, T.StructType):
        fields = (f"{column(each.name)}: {sql_type(each.dataType, types, (*path, each.name))}" for each in kind)
        return f"STRUCT<{', '.join(fields)}>"
    if isinstance(kind, T.ArrayType):
        return f"ARRAY<{sql_type(kind.elementType, types, (*path, 'element'))}>"
    if isinstance(kind, T.MapType):
        return f"MAP<{sql_type(kind.keyType, types, (*path, 'key'))}, {sql_type(kind.valueType, types, (*path, 'value'))}>"
    return types.get(key_of(path), PLAIN) if isinstance(kind, T.StringType) else columns.sql_type(kind)
