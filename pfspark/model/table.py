"""The classes that declare a schema, and the nested types that several schemas share."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

STABLE_JSON = {"ignoreNullFields": "true"}
"""Options of `to_json` for text that is hashed or compared. A session setting can change their defaults."""
EXACT_JSON = {**STABLE_JSON, "timestampFormat": "yyyy-MM-dd HH:mm:ss.SSSSSS"}
"""By default, `to_json` rounds times to milliseconds."""

RANGE = "struct<origin:string,cn_min:bigint,cn_max:bigint>"
STAMP = "struct<at:timestamp,origin:string,cn:bigint>"
PROPERTY = f"struct<name:string,value:string,stamp:{STAMP}>"
STATUS_RANGE = "struct<about:string,entry:string,origin:string,cn_min:bigint,cn_max:bigint>"
PREDECESSOR = "struct<origin:string,cn:bigint>"
ROW_VERSION_FIELDS = {"origin": "string", "cn": "bigint", "made_at": "timestamp", "rank": "int", "hash": "bigint"}
"""The type of each field of a version of a table's row. Records and batches store them in this order."""
ROW_VERSION = f"struct<{','.join(map(':'.join, ROW_VERSION_FIELDS.items()))}>"
RECIPIENT = "struct<store:string,due:timestamp,lost:string>"
BLOCK_LIST = "struct<hashes:array<string>,size:bigint,checksum:string>"
CHANGE_COUNTS = "struct<carried:bigint,new:bigint>"
MESSAGE_TYPES = (
    "0x2 (hierarchy), 0x4 (content), 0x8 (backfill request), 0x10 (status), 0x20 (status request), "
    "0x80000002 (hierarchy backfill response) or 0x80000004 (content backfill response)"
)


@dataclass(frozen=True)
class Column:
    """A column's name, Spark type and description."""

    name: str
    type: str
    description: str


@dataclass(frozen=True)
class Table:
    """The schema of a table, view or intermediate result, with its row description, key and writer."""

    name: str
    row_description: str
    key: tuple[str, ...]
    columns: tuple[Column, ...]
    written_by: str = "round"

    @property
    def ddl(self) -> str:
        """The schema as a Spark DDL string, including nested fields.

        >>> Table("rounds", "a ledger entry", ("round",), columns("round | bigint | round number")).ddl
        'round bigint'
        """
        return ", ".join(f"{column.name} {column.type}" for column in self.columns)

    @property
    def names(self) -> tuple[str, ...]:
        """The column names in order."""
        return tuple(column.name for column in self.columns)


def columns(text: str) -> tuple[Column, ...]:
    """Parse column declarations, one per line in the form `name | type | description`."""
    rows = (line.split(" | ", 2) for line in text.strip().splitlines())
    return tuple(Column(name.strip(), kind.strip(), description.strip()) for name, kind, description in rows)


def one_of(values: Iterable[str]) -> str:
    """Join the allowed values of a column for its description."""
    return ", ".join(values)


def by_name(tables: Iterable[Table]) -> dict[str, Table]:
    """Index tables by name."""
    return {table.name: table for table in tables}
