"""The DDL parser gives the same schemas as Spark, without a session."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from pyspark.sql import types as T

from pfspark.model import ddl
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.output_schemas import RECORD_SCHEMAS
from pfspark.model.schemas import TABLES_AND_VIEWS

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

TEXTS = [
    "a string", "`a b` string, c boolean", " a  map<string , array<int>> ", "a struct<b:struct<c:timestamp,d:double>,e:binary>",
    "timestamp timestamp, map map<string,struct<array:array<bigint>>>",
]  # fmt: skip


def test_parser_matches_spark(spark: SparkSession) -> None:
    declared = [each.ddl for tables in (TABLES_AND_VIEWS, INTERMEDIATE_SCHEMAS, RECORD_SCHEMAS) for each in tables.values()]
    assert len(declared) > 50
    for text in [*declared, *TEXTS]:
        assert ddl.parse(text) == T.StructType.fromDDL(text), text


def test_column_descriptions_have_no_placeholders() -> None:
    tables = [*TABLES_AND_VIEWS.values(), *INTERMEDIATE_SCHEMAS.values()]
    descriptions = {f"{table.name}.{column.name}": column.description for table in tables for column in table.columns}
    assert "create_folder" in descriptions["edits.action"]
    assert not {name for name, text in descriptions.items() if "{" in text or not text}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a", "Missing type. Use array, map, struct or one of string"),
        ("a text", "Unknown type 'text'. Use array, map, struct or one of string"),
        ("a string b string", "Unexpected 'b'. Expected ',' or end of schema"),
        ("a array<string", "Unexpected end of schema. Expected '>'"),
        ("a map<string>", "Unexpected '>'. Expected ','"),
        ("a struct<b string>", "Unexpected 'string'. Expected ':'"),
        ("a string; drop", "Unexpected '; drop' in schema 'a string; drop'. Use a name"),
    ],
)
def test_malformed_ddl_is_rejected(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=r"\. (Use|Expected) ") as raised:
        ddl.parse(text)
    assert str(raised.value).startswith(message)
