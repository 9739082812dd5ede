"""Classification of Spark and Delta failures, and the errors reported for damaged or unwritable tables."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from concurrent.futures import BrokenExecutor
from contextlib import suppress
from urllib.parse import unquote

from py4j.protocol import Py4JError, Py4JNetworkError
from pyspark.errors import PySparkException

from pfspark.errors import DamageError, LakeError
from pfspark.model.schemas import STORED_TABLES
from pfspark.spark.session import jvm_has_exited

logger = logging.getLogger(__name__)

SPARK_ERRORS = (PySparkException, Py4JError)
"""Exceptions that Spark raises for a failed read or write. Failures inside a job arrive as JVM exceptions."""

_FAILED_READ = "FAILED_READ_FILE"
"""The condition in which Spark wraps every error of a file read, whatever its cause."""
_UNREADABLE_FILE = re.compile(rf"{_FAILED_READ}[.\w]*\].*? while reading file (?P<path>.+?\.(?:parquet|json))\b|"
                     r"(?:FileNotFoundException: |is not a Parquet file: )(?:File )?(?P<other>\S+\.parquet)\b")  # fmt: skip
_DAMAGE = re.compile(
    r"FILE_NOT_EXIST|CANNOT_READ_FILE_FOOTER|PARQUET_COLUMN_DATA_TYPE_MISMATCH|is not a Parquet file|[Cc]orrupted file|"
    r"(?:FileNotFound|NoSuchFile|Checksum|EOF|Parquet\w*|Zstd\w*|OutOfBounds|NegativeArraySize|BufferUnderflow)Exception|"
    r"can ?not read class org\.apache\.parquet|could not decompress|FAILED_TO_UNCOMPRESS|PARSING_ERROR"
)
"""The causes of a failed read that show a missing or corrupt file, unless `_INACCESSIBLE` matches too."""
_DECODER_FAILURE = re.compile(r"Caused by: java\.lang\.\w+Exception.*\n\s+at [\w.]*\.parquet\.")
"""Corrupt pages can make the Parquet reader fail with any runtime exception."""
_DENIED = re.compile(r"Permission denied|Operation not permitted|Access ?Denied|Forbidden|Unauthorized|AccessControlException")
_INTERRUPTED = re.compile(
    r"Input/output error|Stale file handle|Transport endpoint|Host is down|Too many open files|[Tt]imed out|"
    r"Connection (?:reset|refused)|Premature end|Expired ?Token|[Tt]oken (?:has|is) expired|"
    r"SlowDown|(?:Timeout|Throttled|Socket|Connect|UnknownHost|SSL\w*|Http\w*)Exception"
)
_INACCESSIBLE = re.compile(f"{_DENIED.pattern}|{_INTERRUPTED.pattern}")
"""The causes that say nothing about the file. Java reports several of them as a `FileNotFoundException`."""
_CONNECTORS = {
    "hadoop-aws": r"s3[an]?", "hadoop-azure": r"abfss?|wasbs?|azurebfs|azure", "gcs-connector": r"gs|gcs",
}  # fmt: skip
"""The URL schemes and Java package names of each connector."""
_NO_FILE_SYSTEM = re.compile(r'No FileSystem for scheme:? "?(\w+)|ClassNotFoundException:? (?:Class )?[\w.]*hadoop\.fs\.(\w+)\.')
_JVM_EXITED = "The JVM exited"
_DISK_FULL = re.compile(r"No space left on device|Disk quota exceeded")
_NOT_FOUND = re.compile(r"NOT_FOUND|MISSING|DOES_NOT_EXIST|NOT_A_DELTA_TABLE|SINGLE_PART_NAMESPACE")
_CONFLICT = re.compile(r"DELTA_CONCURRENT_|io\.delta\.exceptions\.Concurrent")
_UNKNOWN_OUTCOME = "Unknown outcome of conditional S3 write"
_CATALOG_MANAGED = re.compile(r"DELTA_UNSUPPORTED_(?:CATALOG_MANAGED_TABLE_OPERATION|VACUUM_ON_MANAGED_TABLE)")
_JVM_EXCEPTION = re.compile(r"(?<=: )(?:\w+\.)+\w*(?:Exception|Error): .+")
_WORKER_EXCEPTION = re.compile(r'(?m)^  File ".*\n(?:  .*\n)*([\w.]+(?::.*)?)$')
"""The line that follows the frames of a Python traceback."""
_QUOTES_NO_VALUE = re.compile(
    r"[\w.]+$|[\w.]*(?:Memory|Import|ModuleNotFound|Recursion|ArrowCapacity|ArrowNotImplemented)Error: |"
    r"[\w.]+: (?:Max recursion depth reached|Recursion level in Arrow\w+ struct exceeded|\[PYTHON_VERSION_MISMATCH\])"
)
"""The exceptions of a Python worker whose messages are about its environment, its limits or types."""
_NO_WORKER = re.compile(r'Cannot run program "[^"]*/python[\d.]*"')
_CAUSES = re.compile(rf"{_DISK_FULL.pattern}|Permission denied|Read-only file system|File too large")
_PROCESS_FAILURE = re.compile(
    rf"{_DISK_FULL.pattern}|{_JVM_EXITED}|OutOfMemoryError|Too many open files|ExecutorLostFailure|stopped SparkContext|"
    r"SparkContext (?:was|has been) shut ?down|SPARK_JOB_CANCELLED|OPERATION_CANCELED|RETRIES_EXCEEDED"
)


class RewrittenError(PySparkException):
    """New rows cannot be derived from a table's history because it contains commits other than appends."""


def damage_error(name: str, where: str, file: str) -> DamageError:
    """Return the error for a table with a missing or corrupt file."""
    return DamageError(
        f"Table `{name}` in {where} cannot be read: its file {file} is missing or corrupt. Copy it from a backup, or run "
        "`pfspark audit --repair`. If maintenance has just run, try again.",
        name, file,
    )  # fmt: skip


def as_damage_error(error: BaseException, table: str | None = None) -> DamageError | None:
    """Convert a Spark read error to a `DamageError`, or return None unless it shows that a file is missing or corrupt.

    `table` is the table that was read. It is needed if the file's directory has another name, as in Unity Catalog.
    """
    if isinstance(error, DamageError):
        return error
    if (path := unreadable_file(error)) is None or is_inaccessible(error):
        return None
    text = error_text(error)
    if not _DAMAGE.search(_without_names(text)) and not _DECODER_FAILURE.search(text):
        return None
    directory, _, file = path.rpartition("/")
    if directory.endswith("/_delta_log"):
        directory, file = directory.removesuffix("/_delta_log"), f"_delta_log/{file}"
    where, _, name = directory.rpartition("/")
    return damage_error(name, where, file) if name in STORED_TABLES or table is None else damage_error(table, directory, file)


def unreadable_file(error: BaseException) -> str | None:
    """Return the path of the file that Spark could not read, for any reason, or None if the error names none."""
    for each in _chain(error):
        with suppress(Py4JError, OSError):  # these methods call the JVM
            if isinstance(each, PySparkException) and (each.getCondition() or "").startswith(_FAILED_READ):
                path = (each.getMessageParameters() or {}).get("path")
                if path:
                    return plain_path(path)
    match = _UNREADABLE_FILE.search(error_text(error))  # a Py4JJavaError and a wrapped error have only text
    return plain_path(match["path"] or match["other"]) if match else None


def plain_path(uri: str) -> str:
    """Return a URI from Spark in the form of a lake's location: decoded, and without the scheme `file:`."""
    return re.sub("^file:/+", "/", unquote(uri))


def error_text(error: BaseException) -> str:
    """Return the messages of an error and its causes, with their JVM stack traces. This works even if the JVM has exited."""
    # `str` omits the JVM's causes by default. Classic sessions and Spark Connect keep them under different names.
    traces = (getattr(each, name, None) for each in _chain(error) for name in ("_stackTrace", "_stacktrace"))
    return "\n".join([*map(_message, _chain(error)), *filter(None, traces)])


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__


def _message(error: BaseException) -> str:
    """Return an error's message or, if the error shows that the JVM has exited, a message that says so and gives the remedy."""
    was_cut_off = type(error) is Py4JError and jvm_has_exited()  # a call that was in progress has no more specific error
    is_disconnected = isinstance(error, ConnectionError) and error.filename is None  # with a file, it is a network mount
    with suppress(Py4JError, OSError):  # formatting a Java exception calls the JVM
        if not was_cut_off and not is_disconnected and not isinstance(error, (Py4JNetworkError, BrokenExecutor)):
            return str(error)
    return (
        f"{_JVM_EXITED} ({type(error).__name__}), possibly because it ran out of memory. To increase the heap, set "
        "PFSPARK_MEMORY=4g or higher"
    )


def _without_names(text: str) -> str:
    """Remove the stack frames and paths, whose names could be mistaken for a cause."""
    return re.sub(r"(?m)^\s+at .*$|(?<!\S)\S*/\S*/\S*", "", text)


def is_inaccessible(error: BaseException) -> bool:
    """Return whether a read failed because of a timeout, credentials, permissions or the network."""
    return _INACCESSIBLE.search(_without_names(error_text(error))) is not None


def is_temporary(error: BaseException) -> bool:
    """Return whether a read failed because of a timeout, expired credentials or the network, and may succeed if repeated."""
    text = _without_names(error_text(error))
    return _INTERRUPTED.search(text) is not None and _DENIED.search(text) is None


def is_process_failure(error: BaseException) -> bool:
    """Return whether this process or its Spark cluster failed: it ran out of disk space or memory, exited or was cancelled."""
    return _PROCESS_FAILURE.search(_without_names(error_text(error))) is not None


def short_cause(error: BaseException) -> str:
    """Extract the line that states the cause from an error message, which may be a long JVM stack trace."""
    if cause := fixed_cause(error):
        return cause
    if cause := _worker_cause(error):
        return cause
    text, message = error_text(error), _message(error)
    causes = re.findall(r"(?m)^Caused by: (.+)", text) if _FAILED_READ in message else []
    match = _JVM_EXCEPTION.search(message)
    lines = [*causes[-1:], *([match[0]] if match else []), *filter(None, map(str.strip, message.splitlines()))]
    return next(iter(lines), type(error).__name__)[:300].rstrip(".")


def _worker_cause(error: BaseException) -> str | None:
    """Return the exception that a Python worker has raised, or None if the error has no traceback of one.

    A cause may be stored in the lake, where a row's value could never be erased. A message that may quote one is only logged.
    """
    raised: list[str] = _WORKER_EXCEPTION.findall(error_text(error)) if isinstance(error, SPARK_ERRORS) else []
    if not raised:
        return None
    line = raised[-1][:300].rstrip(". ")
    if _QUOTES_NO_VALUE.match(line):
        return f"a Python worker raised {line}"
    logger.warning("A Python worker raised %s.", line)
    return f"a Python worker raised {line.partition(':')[0]} (the message may quote a row, so only the call's output has it)"


def fixed_cause(error: BaseException) -> str | None:
    """Return the cause of an error if it is one of a few whose text is fixed, and so quotes no path and no value."""
    text = error_text(error)
    if connector := _missing_connector(text):
        return f"Spark lacks the connector {connector}; `pfspark docs deployment` shows how to add it"
    if _NO_WORKER.search(text):  # its "Permission denied" would seem to be about the table
        return "Spark cannot start its Python workers; check that Spark's account can run their Python"
    return match[0] if (match := _CAUSES.search(text)) else None


def may_quote_other_table(error: BaseException) -> bool:
    """Return whether an error of the lake may repeat what Spark has said about another table that the same query has read."""
    if not any(isinstance(each, SPARK_ERRORS) for each in _chain(error)) or _JVM_EXITED in str(error):
        return False
    directory = (unreadable_file(error) or "").rpartition("/")[0].removesuffix("/_delta_log")
    return directory.rpartition("/")[2] not in STORED_TABLES


def _missing_connector(text: str) -> str | None:
    match = _NO_FILE_SYSTEM.search(text)
    return match and next((name for name, ids in _CONNECTORS.items() if re.fullmatch(ids, match[1] or match[2])), None)


def read_cause(error: BaseException) -> str:
    """Return the cause of a failed read, with the file if it is known. The error may be that of a write which did the read."""
    if (path := unreadable_file(error)) is None:
        return short_cause(error)
    if as_damage_error(error):
        return f"file {path} is missing or corrupt"
    return f"file {path} cannot be read: {short_cause([*_chain(error)][-1])}"


def write_error(where: str, name: str, error: Exception) -> LakeError:
    """Return the error for a table that cannot be written."""
    outcome = "may have been committed, so check that first" if _UNKNOWN_OUTCOME in _message(error) else "was not committed"
    return LakeError(
        f"Table `{name}` in {where} could not be written: {short_cause(error)}. The write {outcome}. Fix the cause and try again."
    )


def read_error(where: str, name: str, error: Exception) -> LakeError:
    """Return the error for a table that cannot be read although no file is known to be missing or corrupt."""
    return LakeError(f"Table `{name}` in {where} cannot be read: {short_cause(error)}. Fix the cause and try again.")


def is_missing(error: BaseException) -> bool:
    """Return whether Spark reported that the table, schema or catalog does not exist."""
    condition = error.getCondition() if isinstance(error, PySparkException) else None
    return _NOT_FOUND.search(condition or "") is not None


def is_write_conflict(error: BaseException) -> bool:
    """Return whether a commit conflicted with a concurrent write and can be retried."""
    return _CONFLICT.search(str(error)) is not None


def is_metadata_conflict(error: BaseException | None) -> bool:
    """Return whether Delta has aborted a write, because another one has changed the table's properties or columns."""
    return "[DELTA_METADATA_CHANGED" in str(error)


def is_blocked_by_catalog(error: BaseException | None) -> bool:
    """Return whether Delta refused a maintenance command because a catalog manages the table."""
    return _CATALOG_MANAGED.search(str(error)) is not None


def is_disk_full(error: LakeError) -> bool:
    """Return whether a write failed because the disk is full or a quota is exceeded."""
    return _DISK_FULL.search(str(error)) is not None
