"""Classification of the errors of Spark, mostly on imitated messages."""

from __future__ import annotations

import pytest
from py4j.protocol import Py4JNetworkError
from pyspark.errors import PySparkException, PythonException

from pfspark.cli.exit_codes import translate
from pfspark.replication.hosts.peers import Peer, unreachable
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, is_process_failure, read_error, short_cause, write_error
from pfspark.storage.rounds.cursors import PeerRecord
from pfspark.sync.control.health import message_of
from pfspark.sync.table.delta.write_errors import storable_cause

FILE = "s3a://mail/Forbidden/content/part-0.parquet"


def failed_read(kind, *causes, wording="Encountered error", file=FILE):
    frame = "\n\tat org.apache.parquet.hadoop.ParquetFileReader.readFooter(ParquetFileReader.java:1)"
    return PySparkException(
        f"[FAILED_READ_FILE.{kind}] {wording} while reading file {file}. SQLSTATE: KD001"
        + "".join(f"\nCaused by: {cause}{frame}" for cause in causes)
    )


@pytest.mark.parametrize(
    "error",
    [
        failed_read("FILE_NOT_EXIST"),
        failed_read("DBR_FILE_NOT_EXIST", wording="Error"),
        failed_read("CANNOT_READ_FILE_FOOTER", f"java.lang.RuntimeException: {FILE} is not a Parquet file."),
        failed_read("NO_HINT", "org.apache.hadoop.fs.ChecksumException: Checksum error"),
        failed_read("NO_HINT", "org.apache.parquet.io.ParquetDecodingException: Failed to read 4 bytes"),
        failed_read("NO_HINT", "java.lang.IllegalArgumentException: bitWidth must be >= 0"),
    ],
)
def test_missing_or_corrupt_file_is_damage(error):
    damage = as_damage_error(error)
    assert (damage.table, damage.file) == ("content", "part-0.parquet")


@pytest.mark.parametrize(
    ("kind", "causes", "reported"),
    [
        ("NO_HINT", ["java.net.SocketTimeoutException: Read timed out"], "Read timed out"),
        ("NO_HINT", ["org.apache.parquet.io.ParquetDecodingException: page", "java.net.SocketException: Broken"], "Broken"),
        ("NO_HINT", ["org.apache.hadoop.fs.s3a.AWSBadRequestException: The provided token has expired."], "token has expired"),
        ("CANNOT_READ_FILE_FOOTER", ["java.nio.file.AccessDeniedException: 403"], "AccessDeniedException"),
        ("FILE_NOT_EXIST", [f"java.io.FileNotFoundException: {FILE} (Permission denied)"], "Permission denied"),
        ("NO_HINT", ["java.io.IOException: unheard of"], "unheard of"),
    ],
)
def test_inaccessible_file_is_no_damage_and_has_a_clear_error(kind, causes, reported):
    error = failed_read(kind, *causes)
    assert as_damage_error(error) is None
    message = str(translate(error))
    assert message.startswith(f"The file {FILE} cannot be read: ") and reported in message


@pytest.mark.parametrize(
    ("error", "is_local"),
    [
        (Py4JNetworkError("Answer from Java side is empty"), True),
        (ConnectionRefusedError(111, "Connection refused"), True),
        (failed_read("NO_HINT", "java.lang.OutOfMemoryError: Java heap space"), True),
        (ConnectionAbortedError(103, "Software caused connection abort", "/mnt/paris"), False),
        (failed_read("NO_HINT", "java.net.ConnectException: Connection refused"), False),
    ],
)
def test_failure_of_the_process_is_recognized(error, is_local):
    assert is_process_failure(error) == is_local


def test_file_comes_from_the_parameters_and_table_from_the_caller():
    path = "abfss://unity/tables/7f3a/part%200.parquet"
    error = PySparkException("Reworded", errorClass="FAILED_READ_FILE.FILE_NOT_EXIST", messageParameters={"path": path})
    damage = as_damage_error(error, "content")
    assert (damage.table, damage.file) == ("content", "part 0.parquet")
    assert as_damage_error(failed_read("FILE_NOT_EXIST", file="file:///lake/state/0.parquet"), "content").table == "state"


@pytest.mark.parametrize(
    ("message", "connector"),
    [
        ("java.lang.ClassNotFoundException: Class org.apache.hadoop.fs.s3a.S3AFileSystem not found", "hadoop-aws"),
        ("ClassNotFoundException: Class org.apache.hadoop.fs.azurebfs.SecureAzureBlobFileSystem not found", "hadoop-azure"),
        ("ClassNotFoundException: Class com.google.cloud.hadoop.fs.gcs.GoogleHadoopFileSystem not found", "gcs-connector"),
        ('org.apache.hadoop.fs.UnsupportedFileSystemException: No FileSystem for scheme "gs"', "gcs-connector"),
    ],
)
def test_missing_connector_is_named(message, connector):
    error = read_error("url", "rounds", cause := PySparkException(message))
    error.__cause__ = cause
    warning = unreachable(Peer("main", "paris", "url", PeerRecord()), error).error
    assert f"Spark lacks the connector {connector}; `pfspark docs deployment`" in warning


WORKER_OPENINGS = {
    "classic": "An exception was thrown from the Python worker:\n",
    "connect": "\n  An exception was thrown from the Python worker. Please see the stack trace below.\n",
    "write": "[TASK_WRITE_FAILED] Task failed while writing rows.\nCaused by: org.apache.spark.api.python.PythonException: ",
}


def failed_worker(line, opening=WORKER_OPENINGS["classic"]):
    frames = 'Traceback (most recent call last):\n  File "encoding.py", line 1, in write\n    write(batch)\n    ^^^^^\n'
    handled = f"{frames}KeyError: 1\n\nDuring handling of the above exception, another exception occurred:\n\n"
    return PythonException(f"{opening}{handled}{frames}{line}\n\n\tat org.apache.spark.Task.run(Task.scala:1)")


@pytest.mark.parametrize("opening", WORKER_OPENINGS.values(), ids=list(WORKER_OPENINGS))
@pytest.mark.parametrize(
    "line",
    ["pyarrow.lib.ArrowInvalid: Max recursion depth reached", "ModuleNotFoundError: No module named 'pfspark'", "MemoryError"],
)
def test_exception_of_a_python_worker_is_the_cause(line, opening):
    error = failed_worker(line, opening)
    assert short_cause(error) == storable_cause(error) == f"a Python worker raised {line}"


@pytest.mark.parametrize("stored", [storable_cause, message_of, lambda error: str(write_error("lake", "content", error))])
def test_value_in_the_exception_of_a_worker_is_logged_but_not_stored(stored, caplog):
    line = "pyarrow.lib.ArrowInvalid: Failed to parse value: Alice"
    text = stored(failed_worker(line))
    assert "pyarrow.lib.ArrowInvalid" in text and "Alice" not in text
    assert line in caplog.text


@pytest.mark.parametrize("error", [ConnectionRefusedError(111, "Connection refused"), Py4JNetworkError("Answer is empty")])
def test_exit_of_the_jvm_is_reported_with_its_probable_cause_and_remedy(error):
    cause = storable_cause(error)
    assert cause.startswith("The JVM exited") and "out of memory" in cause and "PFSPARK_MEMORY" in cause


@pytest.mark.exhaustive
def test_python_that_spark_cannot_run_is_named_as_the_cause(spark, tmp_path, monkeypatch):
    (python := tmp_path / "python3").touch()
    monkeypatch.setattr(spark.sparkContext, "pythonExec", str(python))
    with pytest.raises(SPARK_ERRORS, match="Permission denied") as failure:
        spark.range(1).mapInArrow(lambda batches: batches, "id bigint").collect()
    assert storable_cause(failure.value).startswith("Spark cannot start its Python workers")
