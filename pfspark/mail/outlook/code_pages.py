"""Windows code pages."""

from __future__ import annotations

import codecs

from oxmsg.domain.encodings import encoding_from_codepage
from oxmsg.domain.model import UnrecognizedCodePageError, UnsupportedEncodingError

WESTERN, UTF8 = 1252, 65001

# Pages that Windows reads as a superset, or that have no usable name in oxmsg.
_CODECS = {936: "gb18030", 20127: "cp1252", 28591: "cp1252", 38598: "iso8859-8", 50220: "iso2022_jp_ext", 50221: "iso2022_jp_ext"}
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
    """Decode text with the first code page that fits. If none does, replace invalid bytes and record a problem."""
    names = [name for name in map(codec, pages) if name]
    for name in names:
        try:
            return data.decode(name).encode().decode()  # UTF-7 can produce lone surrogates
        except UnicodeError:
            continue
    if names or not data.isascii():
        problems.append(f"some characters cannot be read in code page {pages[-1]}")
    return data.decode(names[-1] if names else "cp1252", "replace").encode(errors="replace").decode()
