"""Decide which columns of a user's table are replicated, and in which types.

Every read of a table's rows goes through a `Projection`, so nothing else need know what the table declares beyond that.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from pyspark.sql import DataFrame
from pyspark.sql.types import DataType, NullType, StructField, StructType

from pfspark.storage.delta.quoting import column
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.key_filter import KeyFilter

_CHAR = re.compile(r"\bchar\(")


@dataclass(frozen=True)
class Projection:
    """The replicated columns of one version of a table.

    Attributes:
        fields: These as the table declares them, with nullability, collations and metadata. Its layout is read from them too.
        all_fields: These and the local columns.
    """

    fields: StructType
    all_fields: StructType

    @property
    def local_names(self) -> list[str]:
        """The names of the columns that are not replicated."""
        return [each for each in self.all_fields.names if each not in self.fields.names]

    @property
    def local_fields(self) -> dict[str, StructField]:
        """The local columns that can have values, by the names `local_0`, `local_1`, ... that they have in a statement."""
        fields = (self.all_fields[name] for name in self.local_names)
        return {f"local_{index}": each for index, each in enumerate(fields) if not isinstance(each.dataType, NullType)}

    @cached_property
    def schema(self) -> StructType:
        """The portable schema of the `fields`. RefusedError is raised if they cannot be replicated."""
        columns.require_within_limits(self.fields)
        return columns.portable(self.fields)

    @property
    def padded_columns(self) -> dict[str, str]:
        """The declared type of each column that has CHAR values, which Spark pads when it reads them."""
        types = {name.lower(): columns.declared_type(self.fields[name]) for name in self.schema.names}
        return {name: each for name, each in types.items() if _CHAR.search(each)}

    def values(self, rows: DataFrame, *others: str) -> DataFrame:
        """Select the replicated columns of the table's rows as `c0`, `c1`, ..., followed by the expressions `others`."""
        values = (
            f"CAST({self.as_read(column(each.name), each.name)} AS {columns.sql_type(each.dataType)}) AS {name}"
            for name, each in zip(columns.value_names(self.schema), self.schema, strict=True)
        )
        return rows.selectExpr(*values, *others)

    def as_read(self, value: str, name: str) -> str:
        """Return SQL for a `value` of the column `name` as it is replicated: with CHAR values padded, and without void fields.

        Spark does not pad CHAR values in every statement.
        """
        declared = self.fields[name]
        has_void_fields = any(isinstance(kind, NullType) for _, kind in columns.nested_fields(declared.dataType))
        has_padding = _CHAR.search(with_lengths := columns.declared_type(declared))
        if not (has_padding or has_void_fields):
            return value
        source = DataType.fromDDL(with_lengths) if has_padding else declared.dataType
        return columns.converted(value, source, self.schema[name].dataType)

    def condition(self, keys: KeyFilter, key: Sequence[str], *alias: str) -> str:
        """Return an SQL condition on the table's own columns, by which Delta skips the files that have none of the `keys`.

        If the table has no `key`, all columns identify a row. Floats and collated strings are left out, because SQL takes some of
        their distinct values for equal. A statement that gives the table an `alias` passes that.
        """
        identifying = (name for name in self.schema.names if name.lower() in key or not key)
        exact = (name for name in identifying if columns.is_compared_exactly(self.fields[name]))
        return keys.condition({name.lower(): column(*alias, name) for name in exact})
