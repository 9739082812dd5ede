"""Quoting of SQL identifiers and string literals."""

from __future__ import annotations

from collections.abc import Iterable, Mapping


def identifier(*parts: str) -> str:
    """Return a quoted multi-part identifier.

    >>> identifier("main", "my.lake")
    '`main`.`my.lake`'
    """
    return ".".join("`" + part.replace("`", "``") + "`" for part in parts)


def literal(text: str) -> str:
    r"""Return a quoted string literal.

    >>> literal("O'Neill")
    "'O\\'Neill'"
    """
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"


def in_list(column: str, values: Iterable[str]) -> str:
    """Return an SQL `IN` condition. The values are hex-encoded, so they cannot break out of their quotes."""
    literals = [f"CAST(X'{text.encode().hex()}' AS STRING)" for text in values]
    return f"{column} IN ({', '.join(literals)})"


def table_properties(properties: Mapping[str, str]) -> str:
    """Return a TBLPROPERTIES clause."""
    pairs = ", ".join(f"{literal(key)} = {literal(value)}" for key, value in properties.items())
    return f"TBLPROPERTIES ({pairs})"
