"""Read from Unity Catalog what decides whether a policy applies: its definition, the user's groups and the table's tags."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import cached_property

from pyspark.sql import Row, SparkSession

from pfspark.errors import UsageError
from pfspark.storage import locations
from pfspark.storage.delta.quoting import identifier, literal
from pfspark.sync.table.delta import policy_conditions
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.policy_conditions import Tags, Truth

_LEVELS = ("CATALOG", "SCHEMA", "TABLE")


class PolicyFacts:
    """The facts about one table of a catalog and the session's user. Each is read only if a policy needs it."""

    def __init__(self, spark: SparkSession, name: TableName) -> None:
        self._spark, self._name, self._parts = spark, name, locations.split_schema(name.sql)

    def applies(self, policy: str, scope: Sequence[str | None]) -> Truth:
        """Return whether a policy applies. `scope` has the catalog, the schema and the table on which it is defined, if any."""
        depth = len([*filter(None, scope)])
        securable = f"{_LEVELS[depth - 1]} {identifier(*self._parts[:depth])}" if depth else "METASTORE"
        try:
            rows = self._read(f"DESCRIBE POLICY {identifier(policy)} ON {securable}")
        except UsageError:  # no statement can name it
            return Truth.UNKNOWN
        if not rows or len(rows[0]) < 2:
            return Truth.UNKNOWN
        fields = [(str(field or "").strip().lower(), str(value).strip()) for field, value, *_ in rows if value]
        if len(dict(fields)) < len(fields):
            return Truth.UNKNOWN
        return policy_conditions.applies(dict(fields), self._is_among, lambda: self._tags)

    def _is_among(self, principals: Collection[str]) -> Truth:
        tests = (f"lower(current_user()) = lower({each}) OR is_account_group_member({each})" for each in map(literal, principals))
        if not (rows := self._read(f"SELECT {' OR '.join(tests)}")) or rows[0][0] is None:
            return Truth.UNKNOWN
        return Truth.TRUE if rows[0][0] else Truth.FALSE

    @cached_property
    def _tags(self) -> Tags | None:
        """The table's tags, or None if the information schema does not show the table, and so may hide its tags too."""
        views = identifier(self._parts[0], "information_schema")
        catalog, schema, table = (literal(each.lower()) for each in self._parts)
        of_catalog, of_table = f"catalog_name = {catalog}", f"schema_name = {schema} AND table_name = {table}"
        rows = self._read(
            f"""SELECT 0 AS level, NULL AS name, tag_name, tag_value FROM {views}.catalog_tags WHERE {of_catalog}
            UNION ALL SELECT 1, NULL, tag_name, tag_value FROM {views}.schema_tags WHERE {of_catalog} AND schema_name = {schema}
            UNION ALL SELECT 2, NULL, tag_name, tag_value FROM {views}.table_tags WHERE {of_catalog} AND {of_table}
            UNION ALL SELECT 3, column_name, tag_name, tag_value FROM {views}.column_tags WHERE {of_catalog} AND {of_table}
            UNION ALL SELECT 4, column_name, NULL, NULL FROM {views}.columns
            WHERE table_catalog = {catalog} AND table_schema = {schema} AND table_name = {table}"""
        )
        if not (rows and any(key is None for _, _, key, _ in rows)):
            return None
        # A table inherits the tags that it does not override. A column inherits none.
        inherited, of_columns = dict[str, str](), dict[str, dict[str, str]]()
        for _, name, key, value in sorted(rows, key=lambda each: each[0]):
            tags = inherited if name is None else of_columns.setdefault(name.lower(), {})
            if key is not None:
                tags[key] = value or ""
        return Tags(inherited, of_columns.values())

    def _read(self, query: str) -> list[Row] | None:
        return try_read(lambda: self._spark.sql(query).collect(), f"A policy may apply to {self._name.shown}")
