"""Windows code pages."""

from __future__ import annotations

import codecs
from contextlib import suppress
from functools import partial

from oxmsg.domain.encodings import encoding_from_codepage
from oxmsg.domain.model import UnrecognizedCodePageError, UnsupportedEncodingError

WESTERN, UTF8 = 1252, 65001

# Pages that Windows reads as a superset, or that have no usable name in oxmsg.
_JIS, _EUC = "iso2022_jp_ext", "euc_jp"
_CODECS = {
    936: "gb18030", 20127: "cp1252", 20932: _EUC, 28591: "cp1252", 38598: "iso8859-8", 50220: _JIS, 50221: _JIS, 50222: _JIS,
    51932: _EUC,
}  # fmt: skip
# The same for the names that an HTML document can declare.
HTML_CODECS = {"gbk": "gb18030", "iso-2022-jp": _JIS, "shift_jis": "cp932", "euc-kr": "cp949"}
DOUBLE_BYTE = (932, 936, 949, 950)
_NEC_ROWS = (13, 89, 90, 91, 92)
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
        if (text := _strict(data, name)) is not None:
            return text
    if names or not data.isascii():
        problems.append(f"some characters cannot be read in code page {pages[-1]}")
    return _replacing(data, names[-1] if names else "cp1252")


def decode_body(data: bytes, declared: str | None, pages: tuple[int, ...], problems: list[str]) -> str:
    """Decode a body with its declared codec, so that an invalid byte costs only one character.

    The declaration is overruled only by clear evidence: the whole body is valid UTF-8, or it is declared as UTF-8 and mostly
    is not. Then, and without a declaration, `pages` apply.
    """
    if declared and (text := _strict(data, declared)) is not None:
        return text
    if not data.isascii() and (text := _strict(data, "utf-8")) is not None:
        return text
    if declared in (None, "utf-8"):
        text = _replacing(data, "utf-8")
        invalid = text.count("\ufffd")
        if not invalid:
            return text
        if len(text) - len(text.encode("ascii", "ignore")) < 2 * invalid:
            if declared:
                problems.append(f"the body is declared as UTF-8 but was read in code page {pages[-1]}")
            return decode(data, pages, problems)
    problems.append(f"some characters of the body cannot be read as {declared or 'utf-8'} and were replaced")
    return _replacing(data, declared or "utf-8")


def _strict(data: bytes, name: str) -> str | None:
    try:
        return data.decode(name, "pfspark.strict").encode().decode()  # UTF-7 can produce lone surrogates
    except UnicodeError:
        return None


def _replacing(data: bytes, name: str) -> str:
    return data.decode(name, "pfspark.replace").encode(errors="replace").decode()


def _windows_character(error: UnicodeError, *, replace: bool) -> tuple[str, int]:
    """Handle a decoding error. Windows adds the NEC rows of code page 932 to JIS and EUC-JP, and 8-bit katakana to JIS."""
    if not isinstance(error, UnicodeDecodeError):
        raise error
    pair = error.object[error.start : error.start + 2]
    if error.encoding == _JIS and 0xA1 <= pair[0] <= 0xDF:
        return pair[:1].decode("cp932"), error.start + 1
    if error.encoding in (_JIS, _EUC) and len(pair) == 2:
        row, cell = (byte - (0x20 if error.encoding == _JIS else 0xA0) for byte in pair)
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
