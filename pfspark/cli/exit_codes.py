"""Exit codes, and the translation of exceptions into user-facing errors."""

from __future__ import annotations

import errno
import sys

from pfspark.cli import daemon
from pfspark.errors import JVM_EXITED_MESSAGE, LakeError, PfsparkError, SparkStartError, UsageError
from pfspark.model.units import short_repr

INTERRUPTED = daemon.INTERRUPTED
BROKEN_PIPE = 141  # 128 + SIGPIPE
USAGE_ERROR = 2
UNEXPECTED_ERROR = 1
SPARK_MODULES = ("pyspark", "py4j", "delta")
"""The modules that a cluster provides and the `local` extra installs."""


def exit_code(error: BaseException | None) -> int:
    """Return the exit code for an error: 0 success, 1 refused, 2 usage, 3 violation, 4 another writer, 130 Ctrl-C."""
    if error is None:
        return 0
    if is_interrupt(error):
        return INTERRUPTED
    if expected := translate(error):
        return expected.exit_code
    return USAGE_ERROR if hasattr(error, "format_message") else UNEXPECTED_ERROR  # only Typer's usage errors have this method


def is_interrupt(error: BaseException | None) -> bool:
    """Return whether Ctrl-C caused the error. An interrupted py4j call raises other exceptions afterwards."""
    while error is not None and not isinstance(error, KeyboardInterrupt):
        error = error.__cause__ or error.__context__
    return error is not None


def translate(error: BaseException) -> PfsparkError | None:
    """Return the PfsparkError that explains an error, or None if it is unexpected.

    Recognizes a missing Spark installation, an overlong path, a damaged or inaccessible file, and a JVM that has exited.
    """
    if isinstance(error, PfsparkError):
        return error
    if isinstance(error, ModuleNotFoundError) and error.name in SPARK_MODULES:
        message = f"Spark is not installed (no module `{error.name}`). Run `pip install '.[local]'` in a clone of the repository."
        return SparkStartError(message)
    if isinstance(error, OSError) and error.errno == errno.ENAMETOOLONG:
        return UsageError(f"Path {short_repr(error.filename)} is too long. Use at most 255 bytes per name and 4,095 in total.")
    if not isinstance(error, Exception) or "pyspark" not in sys.modules:
        return None
    from pfspark.spark.session import jvm_has_exited
    from pfspark.storage.failures import as_damage_error, read_cause, unreadable_file

    from_spark = type(error).__module__.startswith(("py4j", "pyspark"))
    if from_spark and (damaged := as_damage_error(error)):
        return damaged
    if from_spark and unreadable_file(error):
        return LakeError(f"The {read_cause(error)}. Fix the cause and try again.")
    return SparkStartError(JVM_EXITED_MESSAGE) if (from_spark or isinstance(error, OSError)) and jvm_has_exited() else None
