"""Whether a session or another engine commits to S3 *conditionally*, with a request that fails if the version's file exists.

Writers that all do so lose no commit. A single one that does not can still replace the commits of the others.
"""

from __future__ import annotations

import logging
import re
import threading
import uuid
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from pfspark.spark.runtime.external_session import is_classic
from pfspark.spark.runtime.file_systems import HadoopApi
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage import log_stores
from pfspark.storage.delta.quoting import identifier, literal
from pfspark.storage.failures import SPARK_ERRORS, error_text, is_process_failure, is_temporary, short_cause
from pfspark.storage.log_stores import CONDITIONAL_STORE

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

logger = logging.getLogger(__name__)

FIRST_DELTA = (4, 5)
"""The first release of Delta that has the `CONDITIONAL_STORE`, and chooses it by default."""
_SPARK_ENGINE = re.compile(r"Apache-Spark/\S+ Delta-Lake/(\d+)\.(\d+)\.\d+")
_S3A = "org.apache.hadoop.fs.s3a.S3AFileSystem"
_CONDITIONAL_S3A = "org.apache.hadoop.fs.s3a.impl.write.WriteObjectFlags"
"""A class that came to S3A together with conditional writes, in Hadoop 3.4.2."""
_SERVER_FAILURE = re.compile(r"Status Code: 5(?!01)")
"""A server that lacks conditional writes answers with 501. Any other such error says nothing about them."""

_KNOWN: dict[tuple[str | None, str, str], bool] = {}
"""The results by Spark Connect session, scheme and bucket. The classic sessions of a process share their file systems."""
_KNOWN_GUARD = threading.Lock()


def is_conditional_engine(engine: str) -> bool:
    """Return whether the `engineInfo` of a commit names a writer that commits conditionally by default.

    delta-rs did so before it began to log its name. A vendor's build of Delta may have another log store.

    >>> [*map(is_conditional_engine, ["Apache-Spark/4.3.0 Delta-Lake/4.5.0", "delta-rs:py-1.8.0"])]
    [True, True]
    >>> [*map(is_conditional_engine, ["Apache-Spark/4.2.0 Delta-Lake/4.4.0", "Apache-Spark/4.3.0 Delta-Lake/4.5.0-amzn-0", ""])]
    [False, False, False]
    """
    if release := _SPARK_ENGINE.fullmatch(engine):
        return (int(release[1]), int(release[2])) >= FIRST_DELTA
    return engine.startswith("delta-rs:")


def commits_conditionally(spark: SparkSession, directory: str) -> bool:
    """Return whether the session commits conditionally to the tables in or below a directory. If in doubt, it does not.

    Spark's errors are raised if they are temporary, or if the session has failed.
    """
    url = urlsplit(log_stores.url_of(spark, directory))
    if not log_stores.may_use_conditional_store(spark, url.scheme):
        return False
    key = (None if is_classic(spark) else getattr(spark, "session_id", None), url.scheme, url.netloc)
    with _KNOWN_GUARD:
        if key not in _KNOWN:
            try:
                with suppress_error_logs():
                    _KNOWN[key] = _probe(spark, directory) if is_classic(spark) else _infer(spark, url.scheme, url.netloc)
            except SPARK_ERRORS as error:
                if is_process_failure(error) or is_temporary(error) or _SERVER_FAILURE.search(error_text(error)):
                    raise
                logger.info("Assuming that commits to %s are not conditional: %s", directory, short_cause(error))
                return False  # it is not remembered, because the session may have more permissions in another directory
        return _KNOWN[key]


def _probe(spark: SparkSession, directory: str) -> bool:
    """Return whether Delta chooses the conditional store, and the server obeys it. Some imitations of S3 ignore the condition."""
    api = HadoopApi(spark)
    if (store := api.find_class(CONDITIONAL_STORE)) is None:
        return False
    files, path = api.file_system(directory), api.path(f"{directory}/_pfspark_probe_{uuid.uuid4().hex}")
    if not store.hasNativeWriteCapabilities(files, files.makeQualified(path)):
        return False
    try:
        api.put_empty_if_absent(files, path)  # it is refused too if the connector repeats it after a lost response
        return not api.put_empty_if_absent(files, path)
    finally:
        try:
            api.delete_file(files, path)
        except (OSError, *SPARK_ERRORS) as error:
            logger.info("Leaving an empty object in %s: %s", directory, short_cause(error))


def _infer(spark: SparkSession, scheme: str, bucket: str) -> bool:
    """Return whether the classes and settings of a Spark Connect server make it choose the conditional store."""

    def hadoop_setting(name: str) -> str | None:
        value = str(spark.sql(f"SET {identifier(name)}").collect()[0]["value"]).strip()  # unlike `conf`, it sees core-site.xml
        return None if value == "<undefined>" else value

    if scheme != "s3a" or hadoop_setting("fs.s3a.impl") not in (None, _S3A):
        return False
    switches = (hadoop_setting(f"{prefix}.create.conditional.enabled") for prefix in (f"fs.s3a.bucket.{bucket}", "fs.s3a"))
    if next(filter(None, switches), "true").lower() != "true":
        return False
    # `Class.forName` would not see the classes of `--packages`.
    found = (
        f"reflect('org.apache.spark.util.Utils', 'classIsLoadable', {literal(each)})"
        for each in (CONDITIONAL_STORE, _CONDITIONAL_S3A)
    )
    return all(each == "true" for each in spark.sql(f"SELECT {', '.join(found)}").collect()[0])
