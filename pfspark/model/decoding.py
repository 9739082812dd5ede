"""Turn the bytes of mail and event logs into text.

Only Unicode is detected. Statistics that tell legacy code pages apart misread short texts such as a name or a subject.
"""

from __future__ import annotations

import codecs
from contextlib import suppress
from functools import partial
from typing import NamedTuple

WESTERN, JIS, EUC = "cp1252", "iso2022_jp_ext", "euc_jp"
_WIDE = ("utf-16", "utf-32")
# `WESTERN` stands for all legacy code pages. Without it, the last byte of `café` would pass for truncated UTF-8.
_CANDIDATES = ("utf-8", "utf-8-sig", "utf-16", "utf-32", WESTERN)
# Only for whole files: one NUL can make a short string pass for UTF-16.
_WITHOUT_MARK = ("utf-16-le", "utf-16-be")
_HEAD_BYTES = 4096
_NEC_ROWS = (13, 89, 90, 91, 92)


class Decoded(NamedTuple):
    """Text that can be encoded as UTF-8, the codec that read it, and the offset of the first byte that had to be replaced."""

    text: str
    codec: str
    invalid_at: int | None = None


def decode(data: bytes, declared: str | None = None, default: str = WESTERN) -> Decoded:
    """Decode text whose `declared` codec may be wrong or missing. Text that is neither Unicode nor declared is in `default`."""
    if declared in (None, "utf-8"):
        declared = "utf-8" if _is_mostly_utf8(data) else default
    return decode_as(data, declared if declared.startswith(_WIDE) else _detect(data, _CANDIDATES) or declared)


def wide_codec(file: bytes) -> str | None:
    """Return the codec of a file in UTF-16, with or without a byte order mark, or in UTF-32. Otherwise return None."""
    codec = _detect(file[:_HEAD_BYTES], _CANDIDATES + _WITHOUT_MARK)
    return codec if codec and codec.startswith(_WIDE) else None


def decode_as(data: bytes, codec: str) -> Decoded:
    """Decode text whose codec is certain. Raises LookupError if it is not a text encoding."""
    try:
        return Decoded(data.decode(codec, "pfspark.strict").encode().decode(), codec)  # UTF-7 can produce lone surrogates
    except (UnicodeDecodeError, UnicodeEncodeError) as error:
        return Decoded(data.decode(codec, "pfspark.replace").encode(errors="replace").decode(), codec, error.start)


def _detect(data: bytes, candidates: tuple[str, ...]) -> str | None:
    """Return the codec of Unicode text. ASCII gives None, because it may be text in a 7-bit codec."""
    import chardet  # slow to load, and ASCII mail does not need it

    codec = chardet.detect(data, include_encodings=candidates, max_bytes=len(data) + 1, compat_names=False)["encoding"]
    return None if codec == WESTERN or (codec == "utf-8" and data.isascii()) else codec


def _is_mostly_utf8(data: bytes) -> bool:
    """Tell damaged UTF-8 from another codec. Detectors reject it at the first invalid byte, which would garble the whole text."""
    text = data.decode(errors="replace")
    return len(text) - len(text.encode("ascii", "ignore")) >= 2 * text.count("\ufffd")


def _windows_character(error: UnicodeError, *, replace: bool) -> tuple[str, int]:
    """Handle a decoding error. Windows adds NEC's rows to JIS and EUC-JP, 8-bit katakana to JIS, and the euro sign to Big5."""
    if not isinstance(error, UnicodeDecodeError):
        raise error
    pair = error.object[error.start : error.start + 2]
    if error.encoding == "big5hkscs":
        with suppress(UnicodeDecodeError):
            return pair.decode("cp950"), error.start + 2
    if error.encoding == JIS and 0xA1 <= pair[0] <= 0xDF:
        return pair[:1].decode("cp932"), error.start + 1
    if error.encoding in (JIS, EUC) and len(pair) == 2:
        row, cell = (byte - (0x20 if error.encoding == JIS else 0xA0) for byte in pair)
        if 1 <= row <= 94 and 1 <= cell <= 94:
            lead, trail = divmod((row - 1) * 94 + cell - 1, 188)
            shifted = bytes([lead + (0x81 if lead < 0x1F else 0xC1), trail + (0x40 if trail < 0x3F else 0x41)])
            with suppress(UnicodeDecodeError):
                if row in _NEC_ROWS:
                    return shifted.decode("cp932"), error.start + 2
            if replace:  # skipping one byte would pair the other with the next character
                return "\ufffd", error.start + 2
    if replace:
        return "\ufffd", error.end
    raise error


codecs.register_error("pfspark.strict", partial(_windows_character, replace=False))
codecs.register_error("pfspark.replace", partial(_windows_character, replace=True))
