"""Search a lake for the values of replicated rows, with nothing but Arrow."""

from datetime import timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable

from pfspark.storage.delta import table_creation

ARROW_STREAM = b"\xff\xff\xff\xff"


def bodies(lake: Path) -> dict[str, bytes]:
    """Return the bodies in the latest version of `content`, by their hashes."""
    files = DeltaTable(lake / "content").file_uris()
    return {row["hash"]: row["body"] for each in files for row in pq.read_table(each, columns=["hash", "body"]).to_pylist()}


def rows_of(body: bytes) -> pa.Table:
    """Decode a batch."""
    return pa.ipc.open_stream(body).read_all() if body else pa.table({})


def _texts(rows: pa.Table):
    """Yield the text of each column, and that of any batch among its values."""
    for column in rows.columns:
        values = column.to_pylist()
        yield repr(values)
        for body in (each for each in values if isinstance(each, bytes) and each.startswith(ARROW_STREAM)):
            yield from _texts(rows_of(body))


def in_bodies(lake: Path, values) -> set[str]:
    """Return those of some texts that occur in a body of the latest version of `content`."""
    return {value for body in bodies(lake).values() for text in _texts(rows_of(body)) for value in values if value in text}


def in_any_file(lake: Path, values) -> dict[str, Path]:
    """Decode every file of a lake, and return a file for each of some texts that occurs in one."""
    found = {}
    for file in (each for each in lake.rglob("*") if each.is_file()):
        raw = file.read_bytes()
        texts = [raw.decode("latin-1"), *(_texts(pq.ParquetFile(file).read()) if raw.startswith(b"PAR1") else ())]
        found |= {value: file for value in values if any(value in each for each in texts)}
    return found


def without_history(monkeypatch, *lakes) -> None:
    """Let Delta delete what some lakes replace at once, because its clock does not follow that of a test."""
    monkeypatch.setattr(table_creation, "_retention_for", lambda _: dict.fromkeys(table_creation.RETENTION, "interval 0 hours"))
    for each in lakes:
        table_creation.set_history(each._context.tables, timedelta(days=2))
