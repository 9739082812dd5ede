"""Resolution of a lake's location to a local directory, a path on another file system or a catalog schema."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Sequence
from pathlib import Path

from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from pfspark.config import presence
from pfspark.errors import LakeError, NoPlaceError, UsageError
from pfspark.spark.runtime.external_session import EXTERNAL_SESSION_VARIABLES, is_classic, visible_setting
from pfspark.spark.runtime.file_systems import files_are_local
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.temp_dirs import contains
from pfspark.storage.delta import quoting

REMOTE = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:/")
PART = re.compile(r"`((?:[^`]|``)+)`|([^./\\:`]+)")
SCHEMA = re.compile(rf"(?:{PART.pattern})(?:\.(?:{PART.pattern}))+")
"""A catalog and a schema: two names, or more for nested schemas. Each may be quoted with backticks as in SQL."""
_TABLE_NAME = re.compile(rf"(?:{PART.pattern})(?:\.(?:{PART.pattern}))*")
SESSION_CATALOG = "spark_catalog"
"""The built-in catalog of every Spark session."""


def normalize_path(location: str) -> str:
    """Strip the `file:` scheme and trailing slashes from a location."""
    return re.sub(r"^file:(//(?=/))?", "", location).rstrip("/") or "/"


def split_schema(schema: str) -> list[str]:
    """Split a qualified schema name into its unquoted parts.

    >>> split_schema("main.`my.lake`")
    ['main', 'my.lake']
    """
    return [quoted.replace("``", "`") or plain for quoted, plain in PART.findall(schema)]


def local_folder(where: str | os.PathLike[str]) -> Path | None:
    """Return the local directory of a location without starting Spark, or None if it may be a schema or remote."""
    location = os.fspath(where)
    path = normalize_path(location)
    cluster_variables = {"HADOOP_CONF_DIR", "DATABRICKS_RUNTIME_VERSION"} & os.environ.keys()
    if location.startswith("file:") or (presence.exists(Path(path)) and not cluster_variables):
        return Path(path).absolute()
    may_be_remote = REMOTE.match(path) or SCHEMA.fullmatch(path) or cluster_variables
    session = SparkSession.getActiveSession()
    return None if may_be_remote or (session and not files_are_local(session)) else Path(path).absolute()


def unambiguous_local_folder(location: str) -> Path | None:
    """Return the local directory of a location, or None if any setting might make Spark resolve it differently."""
    spark_variables = {*EXTERNAL_SESSION_VARIABLES, "HADOOP_CONF_DIR", "SPARK_CONF_DIR"} & os.environ.keys()
    defaults = Path(os.environ.get("SPARK_HOME", "/nowhere")) / "conf" / "spark-defaults.conf"
    path = normalize_path(location)
    is_ambiguous = (
        spark_variables
        or presence.exists(defaults)
        or REMOTE.match(path)
        or (SCHEMA.fullmatch(path) and not presence.exists(Path(path)))
    )
    return (
        Path(path).absolute() if location.startswith("file:") or not (is_ambiguous or SparkSession.getActiveSession()) else None
    )


def resolve(location: str, session: Callable[[], SparkSession]) -> tuple[Path | None, list[str] | None]:
    """Return `(directory, None)` if local, `(None, parts)` for a schema, or `(None, None)` for a remote path.

    The session is used only if the location is ambiguous.

    Raises:
        NoPlaceError: If it is a relative path, and Spark's default file system is not the local one.
    """
    path = normalize_path(location)
    if location.startswith("file:"):
        return Path(path).absolute(), None
    if SCHEMA.fullmatch(path) and not presence.exists(Path(path)) and is_catalog(session(), path):
        return None, split_schema(path)
    is_local = not REMOTE.match(path) and files_are_local(session())
    if not (is_local or REMOTE.match(path) or os.path.isabs(path)):
        raise _relative_path_error(session(), path)
    return (Path(path).absolute() if is_local else None), None


def _relative_path_error(spark: SparkSession, path: str) -> NoPlaceError:
    cause = (
        f"the catalog {split_schema(path)[0]!r} does not exist, or you may not use it"
        if SCHEMA.fullmatch(path)
        else "a relative path needs a Spark session that uses the local file system"
    )
    catalogs = ", ".join(sorted(catalog.name for catalog in spark.catalog.listCatalogs()))
    return NoPlaceError(
        f"Cannot use {path!r} as a lake: {cause}. Specify an absolute path, or CATALOG.SCHEMA with one of these catalogs: "
        f"{catalogs}. The current catalog is {spark.catalog.currentCatalog()}."
    )


def is_catalog(spark: SparkSession, schema: str) -> bool:
    """Return whether the first part of a schema name is a catalog of the session."""
    name = split_schema(schema)[0]
    if name.casefold() in {catalog.name.casefold() for catalog in spark.catalog.listCatalogs()}:
        return True
    return visible_setting(spark, f"spark.sql.catalog.{name}") is not None  # a catalog is listed only after its first use


def schema_location(spark: SparkSession, schema: str) -> str | None:
    """Return the `described_location` of a schema, or None if it cannot be described, as when it does not exist."""
    with contextlib.suppress(PySparkException):
        return described_location(spark, schema)
    return None


def described_location(spark: SparkSession, schema: str) -> str | None:
    """Return the URL under which an existing schema stores its tables, or None if the catalog shows none."""
    with suppress_error_logs():
        described = spark.sql(f"DESCRIBE SCHEMA {quoting.identifier(*split_schema(schema))}").collect()
    return next((str(row[1]) for row in described if row[0] == "Location" and row[1]), None)  # the columns differ by runtime


def schema_directory(spark: SparkSession, schema: str) -> Path | None:
    """Return the directory in which a schema stores its tables, if it is on this machine."""
    location = schema_location(spark, schema) or ""
    return Path(path) if location.startswith("file:") and os.path.isdir(path := normalize_path(location)) else None


def require_persistent(spark: SparkSession, parts: Sequence[str]) -> None:
    """Raise `LakeError` if the tables of the schema with these name parts would be stored in this process's temporary directory.

    They would be deleted when the process exits, even if the catalog is persistent.
    """
    if not (parts and parts[0].casefold() == SESSION_CATALOG and is_classic(spark)):
        return
    if contains(schema_location(spark, quoting.identifier(*parts)) or spark.conf.get("spark.sql.warehouse.dir") or ""):
        raise LakeError(
            f"Schema {'.'.join(parts)} would be stored in a temporary directory and deleted when this Spark session ends. "
            "Specify a directory, set spark.sql.warehouse.dir and a metastore in PYSPARK_SUBMIT_ARGS, or use a catalog in an "
            "external Spark session (SPARK_REMOTE, spark-submit or Databricks)."
        )


def absolute(location: str, directory: Path) -> str:
    """Make a relative directory absolute. URLs and `catalog.schema` names are kept as they are."""
    is_schema = SCHEMA.fullmatch(location) and not presence.exists(directory / location)
    if is_schema or REMOTE.match(location):
        return location.rstrip("/")
    return os.path.normpath(directory / os.path.expanduser(location))


def as_directory(location: str) -> Path | None:
    """Return the directory that a location names if it is used without Spark, or None for a URL."""
    path = normalize_path(location)
    return None if REMOTE.match(path) else Path(path)


def is_absolute_directory(location: str) -> bool:
    """Return whether a location has the form of a local directory. This needs no session and does not touch the location."""
    return os.path.isabs(normalize_path(location))


def resolve_table(spark: SparkSession, table: str | os.PathLike[str]) -> tuple[str, str | None]:
    """Return the quoted, fully qualified name of a user's Delta table, and its path unless it is in a catalog.

    Raises:
        UsageError: If it is neither a name nor a path.
    """
    text = os.fspath(table)
    parts = split_schema(text) if is_name(text) and isinstance(table, str) else []
    if len(parts) == 2 and parts[0].lower() == "delta" and "/" in parts[1]:
        text, parts = parts[1], []
    if parts and not os.path.isdir(os.path.join(text, "_delta_log")):
        defaults = [spark.catalog.currentCatalog(), spark.catalog.currentDatabase()] if len(parts) < 3 else []
        return quoting.identifier(*(each.lower() for each in (*defaults[: 3 - len(parts)], *parts))), None
    if not text.strip():
        raise UsageError("The table's name is empty. Specify a name, such as sales.products, or a path.")
    path = absolute_path(spark, text)
    return quoting.identifier("delta", path), path


def is_name(text: str) -> bool:
    """Return whether a text has the form of a name in a catalog, with any number of parts."""
    return _TABLE_NAME.fullmatch(text) is not None


def absolute_path(spark: SparkSession, text: str) -> str:
    """Return the one spelling of a path to users' data. That of a local directory starts with `file:`, and has no links."""
    path = normalize_path(text)
    if not REMOTE.match(path) and (text.startswith("file:") or files_are_local(spark)):
        return f"file:{os.path.realpath(os.path.expanduser(path))}"
    return path


def listable_directory(spark: SparkSession, path: str) -> Path | None:
    """Return the directory of an `absolute_path` if this process sees the same files there as the session."""
    return Path(normalize_path(path)) if path.startswith("file:") and files_are_local(spark) else None
