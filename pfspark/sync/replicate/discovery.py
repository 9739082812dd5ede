"""Name a schema of a catalog or a directory of tables, and list what it contains.

The lake may lie in the schema that is replicated, and must then be told apart from the user's tables.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from urllib.parse import unquote

from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from pfspark.config import presence, table_patterns
from pfspark.errors import LakeError, UsageError
from pfspark.model.paths import escape_name
from pfspark.model.schemas import OPTIONAL_TABLES, TABLES
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage import locations, new_locations
from pfspark.storage.delta.quoting import identifier
from pfspark.storage.failures import SPARK_ERRORS, error_text, is_missing, read_cause
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.sidecars.sidecar_files import SCRATCH_PREFIX
from pfspark.storage.tables import Tables
from pfspark.sync.table.delta.names import EXACT_PATHS, TableName


@dataclass(frozen=True)
class Schema:
    """A schema as the user has named it (`shown`). It has either the `parts` of its name in a catalog, or a `path`.

    Attributes:
        is_lake: Whether it also has the lake's tables.
        lake_directory: The name of its subdirectory that is the lake.
    """

    shown: str
    parts: tuple[str, ...] = ()
    path: str | None = None
    is_lake: bool = False
    lake_directory: str | None = None

    @property
    def name(self) -> str:
        """The last part of its name, in lower case."""
        return (self.parts[-1] if self.path is None else self.path.rpartition("/")[2]).lower()

    @property
    def default_folder(self) -> str:
        """The path of its folder, unless the user names another."""
        return f"/{escape_name(self.name)}"

    @property
    def target(self) -> str:
        """A pattern for the SQL names of its tables, which identifies it in the lake."""
        # For a directory, `[:-1]` removes the closing backtick, so that `/*` becomes a part of the quoted path.
        return f"{identifier(*self.parts)}.*" if self.path is None else f"{identifier('delta', self.path)[:-1]}/*`"

    def table(self, name: str) -> TableName:
        """Return the full name of a table. Raise UsageError if the name would lead out of the schema."""
        if self.path is None:
            return TableName(self.show(name), identifier(*self.parts, name.lower()), None)
        if "/" in name or self.is_hidden(name):
            raise UsageError(f"A directory cannot have a table named {name!r}. Leave it out with --exclude.")
        return TableName(self.show(name), identifier("delta", f"{self.path}/{name}"), f"{self.path}/{name}")

    def show(self, name: str) -> str:
        """Return the name of one of its tables as the user would write it."""
        return f"{self.shown}.{name}" if self.path is None else f"{self.shown.rstrip('/')}/{name}"

    def unqualified(self, pattern: str) -> str:
        """Return a pattern in lower case, and without any name of this schema before it, as in `sales.salaries`."""
        return table_patterns.unqualified(pattern, self.name)

    def can_have(self, name: str) -> bool:
        """Return whether a table of this name can be created in the schema. The name must not be reserved, hidden or a path."""
        return not (self.is_lake_table(name) or self.is_hidden(name) or (self.path is not None and "/" in name))

    def is_hidden(self, name: str) -> bool:
        """Return whether a subdirectory of this name belongs to another program, or to a Delta table at the schema's own path."""
        return self.path is not None and (name.startswith(".") or name.lower() in ("_delta_log", "_change_data"))

    def name_in(self, sql: str) -> str:
        """Return the last part of a table's full SQL name or path, such as `orders` for `main.sales.orders`."""
        return locations.split_schema(sql)[-1].rpartition("/")[2]

    def is_lake_table(self, name: str) -> bool:
        """Return whether a table of this name in the schema is, or would be taken for, a part of the lake."""
        # The lake reserves the names of its own tables, and a prefix for its temporary ones.
        is_reserved = name.lower() in (*TABLES, *OPTIONAL_TABLES) or name.startswith(SCRATCH_PREFIX)
        return name == self.lake_directory or (self.is_lake and is_reserved)


def resolve_schema(lake: Tables, schema: str | os.PathLike[str]) -> Schema:
    """Return the schema that a name or a path stands for. A name that is also an existing directory stands for that."""
    spark, text = lake.spark, os.fspath(schema)
    if not text.strip():
        raise UsageError("The schema's name is empty. Specify a name, such as main.sales, or a directory.")
    if isinstance(schema, str) and locations.is_name(text) and not os.path.isdir(text):
        named = locations.split_schema(text)
        parts = tuple(each.lower() for each in (named if len(named) > 1 else [spark.catalog.currentCatalog(), *named]))
        # The lake is in this schema if its ledger, a table that every lake has, is there.
        return Schema(text, parts, is_lake=lake.name(LEDGER).lower() == identifier(*parts, LEDGER))
    path, lake_path = locations.absolute_path(spark, text), lake.location.absolute_path() or ""
    parent, _, name = lake_path.rpartition("/")
    return Schema(text, path=path, is_lake=path == lake_path, lake_directory=name if parent == path else None)


def list_names(spark: SparkSession, schema: Schema) -> list[str] | None:
    """Return the names of everything in a schema that may be a table, or None if it does not exist.

    Raises:
        LakeError: If it cannot be listed.
    """
    try:
        with suppress_error_logs():
            if schema.path is None:
                listed = spark.sql(f"SHOW TABLES IN {identifier(*schema.parts)}").collect()
                return sorted(row["tableName"] for row in listed if not row["isTemporary"])
            if directory := locations.listable_directory(spark, schema.path):
                return sorted(each.name for each in directory.iterdir() if presence.is_dir(each))
            return _directories_with_logs(spark, schema.path)
    except FileNotFoundError:
        return None
    except (OSError, *SPARK_ERRORS) as error:
        if not isinstance(error, OSError) and (is_missing(error) or "SCHEMA_NOT_FOUND" in error_text(error)):
            return None
        raise LakeError(f"Cannot list the tables of {schema.shown}: {read_cause(error)}. Fix the cause and try again.") from error


def _directories_with_logs(spark: SparkSession, path: str) -> list[str]:
    """Return the names of the subdirectories of `path` that have a Delta log.

    Spark lists the logs, because a client of Spark Connect has no other access to the storage.
    """
    escaped = re.sub(r"[*?\[\]{}\\]", r"\\\g<0>", path)
    try:
        logs = spark.read.format("binaryFile").option("pathGlobFilter", "*.json").load(f"{escaped}/[^.]*/_delta_log")
    except PySparkException as error:
        if not is_missing(error):
            raise
        spark.read.format("binaryFile").options(**EXACT_PATHS).load(path)  # this fails unless the directory exists
        return []
    return sorted({unquote(each.split("/")[-3]) for each in logs.inputFiles()})


def create_schema(spark: SparkSession, schema: Schema) -> None:
    """Create a missing schema or directory, without access for other users."""
    try:
        if schema.path is None:
            new_locations.create_schema(spark, identifier(*schema.parts))
        else:
            new_locations.create_directory(spark, schema.path)
    except SPARK_ERRORS as error:
        raise LakeError(f"Cannot create schema {schema.shown}: {read_cause(error)}. Check its name, or create it.") from error
