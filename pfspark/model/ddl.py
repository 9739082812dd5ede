"""Parse DDL schema strings, such as `org string, seen array<struct<store:string,at:timestamp>>`, without a Spark session."""

from __future__ import annotations

import re
from collections.abc import Iterator

from pyspark.sql import types as T

ATOMIC_TYPES: dict[str, type[T.DataType]] = {
    "string": T.StringType, "bigint": T.LongType, "int": T.IntegerType, "boolean": T.BooleanType, "double": T.DoubleType,
    "timestamp": T.TimestampType, "binary": T.BinaryType,
}  # fmt: skip
"""The atomic types that schemas may use."""
_TOKEN = re.compile(r"\s*(?:`(?P<quoted>[^`]+)`|(?P<word>\w+)|(?P<sign>[<>:,]))\s*")


def parse(text: str) -> T.StructType:
    """Parse a DDL string into a schema with nullable fields.

    Raise ValueError if the string is malformed.

    >>> parse("org string, spans array<struct<low:bigint,high:bigint>>").simpleString()
    'struct<org:string,spans:array<struct<low:bigint,high:bigint>>>'
    """
    return _fields(_tokenize(text), separator="", end="")


def _tokenize(text: str) -> Iterator[str]:
    position = 0
    while position < len(text):
        match = _TOKEN.match(text, position)
        if match is None:
            raise ValueError(
                f"Unexpected {text[position : position + 20]!r} in schema {text!r}. Use a name, a type or one of '<>:,'."
            )
        yield match["quoted"] or match["word"] or match["sign"]
        position = match.end()


def _fields(tokens: Iterator[str], separator: str, end: str) -> T.StructType:
    """Parse fields up to the token `end`. In each field, `separator` comes between the name and the type."""
    fields = []
    for name in tokens:
        if separator:
            _expect(tokens, separator)
        fields.append(T.StructField(name, _type(tokens)))
        if _expect(tokens, ",", end) == end:
            break
    return T.StructType(fields)


def _type(tokens: Iterator[str]) -> T.DataType:
    type_name = next(tokens, "")
    if type_name in ATOMIC_TYPES:
        return ATOMIC_TYPES[type_name]()
    if type_name not in ("array", "map", "struct"):
        problem = f"Unknown type {type_name!r}" if type_name else "Missing type"
        raise ValueError(f"{problem}. Use array, map, struct or one of {', '.join(ATOMIC_TYPES)}.")
    _expect(tokens, "<")
    if type_name == "struct":
        return _fields(tokens, separator=":", end=">")
    inner = _type(tokens)
    if type_name == "array":
        _expect(tokens, ">")
        return T.ArrayType(inner)
    _expect(tokens, ",")
    value = _type(tokens)
    _expect(tokens, ">")
    return T.MapType(inner, value)


def _expect(tokens: Iterator[str], *allowed: str) -> str:
    actual = next(tokens, "")
    if actual not in allowed:
        found, *expected = (repr(token) if token else "end of schema" for token in (actual, *allowed))
        raise ValueError(f"Unexpected {found}. Expected {' or '.join(expected)}.")
    return actual
