"""Windows code pages."""

from __future__ import annotations

import codecs

from oxmsg.domain.encodings import encoding_from_codepage
from oxmsg.domain.model import UnrecognizedCodePageError, UnsupportedEncodingError

from pfspark.model import decoding
from pfspark.model.decoding import EUC, JIS, decode_as

WESTERN, UTF8 = 1252, 65001

# Pages that Windows reads as a superset, or that have no usable name in oxmsg.
_CODECS = {
    936: "gb18030", 20127: "cp1252", 20932: EUC, 28591: "cp1252", 38598: "iso8859-8", 50220: JIS, 50221: JIS, 50222: JIS,
    51932: EUC,
}  # fmt: skip
# The same for the names that an HTML document can declare.
HTML_CODECS = {"gbk": "gb18030", "iso-2022-jp": JIS, "shift_jis": "cp932", "euc-kr": "cp949"}
DOUBLE_BYTE = (932, 936, 949, 950)
# For each ANSI code page: the Internet code pages of the same script, and the locales or primary languages that use it.
_ANSI = {
    874: ((), (0x1E,)),
    932: ((20932, 50220, 50221, 50222, 51932), (0x11,)),
    936: ((20936, 51936, 52936, 54936), (0x04,)),
    949: ((50225, 51949), (0x12,)),
    950: ((), (0x0404, 0x0C04, 0x1404)),
    1250: ((852, 28592), (0x05, 0x0E, 0x15, 0x18, 0x1A, 0x1B, 0x1C, 0x24)),
    1251: ((866, 20866, 21866, 28595), (0x02, 0x19, 0x22, 0x23, 0x2F, 0x3F, 0x0C1A)),
    1253: ((28597,), (0x08,)),
    1254: ((28599,), (0x1F,)),
    1255: ((28598, 38598), (0x0D,)),
    1256: ((28596,), (0x01, 0x20, 0x29)),
    1257: ((28594, 28603), (0x25, 0x26, 0x27)),
    1258: ((), (0x2A,)),
}
_BY_INTERNET = {page: ansi for ansi, (pages, _) in _ANSI.items() for page in (ansi, *pages)}
_BY_LOCALE = {locale: ansi for ansi, (_, locales) in _ANSI.items() for locale in locales}


def ansi_page(locale: int, internet_page: int) -> int:
    """Infer the code page of 8-bit strings in a message that does not declare it."""
    return _BY_LOCALE.get(locale) or _BY_LOCALE.get(locale & 0x3FF) or _BY_INTERNET.get(internet_page, WESTERN)


def codec(page: int) -> str | None:
    """Return Python's codec for a code page, if there is one."""
    try:
        return _CODECS.get(page) or codecs.lookup(f"cp{page}").name
    except LookupError:
        try:
            return codecs.lookup(encoding_from_codepage(page)).name
        except (LookupError, UnrecognizedCodePageError, UnsupportedEncodingError):
            return None


def decode(data: bytes, pages: tuple[int, ...], problems: list[str]) -> str:
    """Decode a string in the last of the code pages. If there are two, it may be UTF-8 instead."""
    name = codec(pages[-1])
    text, _, invalid_at = (decoding.decode if len(pages) > 1 else decode_as)(data, name or decoding.WESTERN)
    if invalid_at is not None or not (name or data.isascii()):
        problems.append(f"some characters cannot be read in code page {pages[-1]}")
    return text


def decode_body(data: bytes, declared: str | None, page: int, problems: list[str]) -> str:
    """Decode a body. One that is neither declared nor Unicode is in code page `page`."""
    # A declaration that fits is never overruled, because the text is part of the item's fingerprint.
    if declared and (body := decode_as(data, declared)).invalid_at is None:
        return body.text
    body = decoding.decode(data, declared, codec(page) or decoding.WESTERN)
    if body.invalid_at is not None:
        problems.append(f"some characters of the body cannot be read as {body.codec} and were replaced")
    elif declared == "utf-8":
        problems.append(f"the body is declared as UTF-8 but was read in code page {page}")
    elif not codec(page) and body.codec == decoding.WESTERN:
        problems.append(f"some characters cannot be read in code page {page}")
    return body.text
