"""Decode the bytes of an exported event log."""

from __future__ import annotations

import codecs

from pfspark.errors import EventLogError, UsageError

EXPORT_HINT = (
    "Save the log as CSV or text in Event Viewer, or run `wevtutil qe Application /f:text /uni:true > log.txt` on the "
    "Exchange server. For a saved log, replace `Application` with `FILE.evtx /lf:true`. See `pfspark docs troubleshooting`."
)
# UTF-32 comes first because its little-endian mark starts with that of UTF-16.
_BYTE_ORDER_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
    codecs.BOM_UTF8: "utf-8",
}


def decode(raw: bytes, encoding: str | None = None) -> tuple[str, list[str]]:
    """Decode a log file.

    Args:
        raw: The contents of the file.
        encoding: A codec name or Windows code page number. A byte order mark takes precedence.

    Returns:
        The text, and notices about an assumed encoding or replaced bytes.

    Raises:
        EventLogError: If the file is a binary event log.
        UsageError: If `encoding` is not a text encoding.
    """
    if raw.startswith(b"ElfFile\0") or raw[4:8] == b"LfLe":
        raise EventLogError(f"Cannot read a binary event log (.evtx or .evt). {EXPORT_HINT}")
    if encoding and encoding.isdigit():
        encoding = f"cp{encoding}"
    marked = next((name for mark, name in _BYTE_ORDER_MARKS.items() if raw.startswith(mark)), None)
    try:
        return _decode(raw, marked or encoding or _unmarked_utf16(raw))
    except (LookupError, UnicodeError):
        raise UsageError(f"Unknown encoding {encoding!r}. Use a name such as cp1251, cp850 or utf-16-le.") from None


def _decode(raw: bytes, encoding: str | None) -> tuple[str, list[str]]:
    try:
        return raw.decode(encoding or "utf-8"), []
    except UnicodeDecodeError as error:
        if encoding:
            problem = f"Replaced bytes that are not valid {encoding}, first at offset {error.start}."
        else:
            problem = "The log is not UTF-8; assumed Windows-1252."
        return raw.decode(encoding or "cp1252", "replace"), [f"{problem} If names look wrong, set --encoding, such as cp1251."]


def _unmarked_utf16(raw: bytes) -> str | None:
    """Detect UTF-16 without a byte order mark. Logs are mostly ASCII, so nearly every second byte is then zero."""
    head = raw[:4096]
    for start, name in enumerate(("utf-16-be", "utf-16-le")):
        if head[start::2].count(0) > len(head) / 4:
            return name
    return None
