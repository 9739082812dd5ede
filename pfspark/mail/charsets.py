"""Decode text as mail clients do: encoded words (RFC 2047), charset labels and raw 8-bit bytes."""

from __future__ import annotations

import binascii
import codecs
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import groupby

import webencodings

from pfspark.model.decoding import JIS, decode, decode_as, wide_codec

ENCODED_WORD = re.compile(r"=\?([^?]*)\?([qQbB])\?(.*?)\?=")
CODE_PAGE = re.compile(r"^(?:windows|win|ms|cp|ibm|dos)[-_ ]?(?=\d+$)")
JIS_ESCAPE = re.compile(rb"\x1b(?:\$[@B]|\([IJ])")

ALIASES = {
    "unicode-1-1-utf-7": "utf-7", "windows-31j": "cp932", "cp50220": "iso-2022-jp", "cp50221": "iso-2022-jp",
    "cp51932": "euc-jp", "iso-2022-jp-ms": "iso-2022-jp", "mac-ce": "mac-latin2",
}  # fmt: skip
"""Labels found in mail that neither the WHATWG Encoding Standard nor every Python version knows."""
SUPERSETS = {
    "ascii": "cp1252", "iso8859-1": "cp1252", "iso8859-9": "cp1254", "tis-620": "cp874", "gb2312": "gb18030", "gbk": "gb18030",
    "big5": "big5hkscs", "shift_jis": "cp932", "euc_kr": "cp949", "iso2022_jp": JIS, "utf-16-le": "utf-16",
}  # fmt: skip
"""The superset to use for each charset, because senders often use its extra characters under the smaller label."""
NOT_CHARSETS = frozenset({"unicode-escape", "raw-unicode-escape", "punycode"})
UNLABELLED = frozenset({"", "unknown", "unknown-8bit", "x-unknown", "x-user-defined", "default", "default_charset"})
NOT_LIKE_ASCII = ("utf-16", "utf-32", "utf-7", "iso2022", "hz")
"""The codecs in which ASCII bytes can have another meaning."""


def wide_mail_codec(raw: bytes) -> str | None:
    """Return the codec of mail that was saved as UTF-16 or UTF-32. Its first character is ASCII, and so has a zero byte."""
    return wide_codec(raw) if b"\0" in raw[:4] else None


def decode_body(data: bytes, label: str) -> str:
    """Decode a text part, whose label may be wrong."""
    codec = _codec(label)
    if data.isascii() and not (codec and codec.startswith(NOT_LIKE_ASCII)):
        return decode_raw(data, label)
    return decode(data, codec).text.removeprefix("\ufeff")


def decode_raw(data: bytes, declared: str) -> str:
    """Decode unlabelled bytes. Unless they are Unicode, the charset `declared` for the body applies."""
    if data.isascii():
        return decode_as(data, JIS).text if JIS_ESCAPE.search(data) else data.decode()
    codec = _codec(declared)
    # A header cannot be in UTF-16, or use the high bit in a 7-bit charset.
    return decode(data, None if codec is None or codec.startswith(("utf", "iso2022")) else codec).text


def decode_words(text: str, declared: str) -> str:
    """Decode the encoded words of an unfolded header. Malformed words stay as they are.

    Adjacent words in one charset are decoded together, because senders split characters between them.

    >>> decode_words("=?utf-8*fr?q?caf=C3?= =?UTF8?b?qQ==?= noir", "")
    'café noir'
    """
    decoded = []
    for codec, chunks in groupby(_chunks(text), lambda chunk: chunk[0]):
        data = b"".join(data for _, data in chunks)
        decoded.append(decode_as(data, codec).text.replace("\ufeff", "") if codec else decode_raw(data, declared))
    return "".join(decoded)


def _chunks(text: str) -> Iterator[tuple[str | None, bytes]]:
    """Yield the codec and bytes of each encoded word and of the text between words. Unlabelled words have no codec."""
    end = 0
    for word in ENCODED_WORD.finditer(text):
        label, encoding, payload = word[1].lower(), word[2].lower(), word[3].encode()
        try:
            data = binascii.a2b_qp(payload, header=True) if encoding == "q" else binascii.a2b_base64(payload + b"==")
        except binascii.Error:
            continue
        if (between := text[end : word.start()]).strip(" \t"):
            yield "utf-8", between.encode()
        if encoding == "q" and not payload.isascii():  # `decode_raw` has converted these characters already
            data = binascii.a2b_qp(word[3].encode(_codec(label) or "utf-8", "replace"), header=True)
        yield None if label in UNLABELLED else _codec(label) or "utf-8", data
        end = word.end()
    yield "utf-8", text[end:].encode()


@lru_cache(maxsize=256)
def _codec(label: str) -> str | None:
    """Return the Python codec for a charset label with an optional language suffix (RFC 2231), or None if it is unknown."""
    label = label.partition("*")[0].strip(" \t\"'").lower()
    for spelling in (label, CODE_PAGE.sub("cp", label.removeprefix("x-"))):
        name = ALIASES.get(spelling, spelling)
        with suppress(LookupError, ValueError):
            web = webencodings.lookup(name)
            # Browsers disable ISO-2022-KR and HZ by mapping them to "replacement", but old mail uses them.
            codec: str = web.codec_info.name if web and web.name != "replacement" else codecs.lookup(name).name
            b"a".decode(codec, "replace")  # raises for codecs such as zip and idna
            return None if codec in NOT_CHARSETS else SUPERSETS.get(codec, codec)
    return None
