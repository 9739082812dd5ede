"""Decode the bytes of an exported event log."""

from __future__ import annotations

from pfspark.errors import EventLogError, UsageError
from pfspark.model import decoding

EXPORT_HINT = (
    "Save the log as CSV or text in Event Viewer, or run `wevtutil qe Application /f:text /uni:true > log.txt` on the "
    "Exchange server. For a saved log, replace `Application` with `FILE.evtx /lf:true`. See `pfspark docs troubleshooting`."
)


def decode(raw: bytes, encoding: str | None = None) -> tuple[str, list[str]]:
    """Decode a log file.

    Args:
        raw: The contents of the file.
        encoding: A codec name or Windows code page number. A log in Unicode is recognized without it.

    Returns:
        The text, and notices about an assumed encoding or replaced bytes.

    Raises:
        EventLogError: If the file is a binary event log or is compressed.
        UsageError: If `encoding` is not a text encoding.
    """
    if raw.startswith(b"ElfFile\0") or raw[4:8] == b"LfLe":
        raise EventLogError(f"Cannot read a binary event log (.evtx or .evt). {EXPORT_HINT}")
    if raw.startswith((b"\x1f\x8b", b"PK\x03\x04")):
        raise EventLogError("Cannot read a compressed event log (gzip or zip). Unpack it first.")
    if encoding and encoding.isdigit():
        encoding = f"cp{encoding}"
    try:
        text, codec, invalid_at = decoding.decode(raw, encoding or decoding.wide_codec(raw))
    except (LookupError, UnicodeError):
        raise UsageError(f"Unknown encoding {encoding!r}. Use a name such as cp1251, cp850 or utf-16-le.") from None
    if codec == decoding.WESTERN != encoding:
        problem = "The log is not UTF-8; assumed Windows-1252."
    elif invalid_at is not None:
        problem = f"Replaced bytes that are not valid {codec}, first at offset {invalid_at}."
    else:
        return text, []
    return text, [f"{problem} If names look wrong, set --encoding, such as cp1251."]
