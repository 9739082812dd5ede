"""Decode MAPI property values."""

from __future__ import annotations

import codecs
import re
import struct
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import webencodings

from pfspark.mail.outlook.code_pages import DOUBLE_BYTE, HTML_CODECS, UTF8, ansi_page, codec, decode, decode_body
from pfspark.mail.outlook.items import (
    BINARY,
    CURRENCY,
    DOUBLE,
    FIXED_SIZES,
    FLOAT,
    FLOATING_TIME,
    INTEGER,
    LONG,
    SHORT,
    UNICODE,
    ConversionError,
    Key,
    Lookup,
    Tag,
    Value,
)

_UTF16 = 1200
_EPOCH = datetime(1601, 1, 1, tzinfo=UTC)
_NO_DATE = datetime(4500, 1, 1, tzinfo=UTC)  # Outlook stores "none" as a date from this year on
_NUMBER_FORMATS = {SHORT: "<h", INTEGER: "<i", LONG: "<q", CURRENCY: "<q", FLOAT: "<f", DOUBLE: "<d", FLOATING_TIME: "<d"}
_META_CHARSET = re.compile(r"""(<meta\b[^<>]{0,200}?charset\s*=\s*["']?)([\w:.-]+)""", re.I | re.A)


def declare_utf8(html: str) -> str:
    """Make the charset declaration of an HTML document agree with its MIME part."""
    return _META_CHARSET.sub(r"\1utf-8", html)


def _is_byte_oriented(html: bytes) -> bool:
    """Return whether HTML cannot be UTF-16, which has an even length and a zero byte in each character of its markup."""
    has_odd_length = len(html) % 2 == 1
    return has_odd_length and b"\0" not in html[:-1]  # the last byte may be a terminator


def _declared_codec(html: bytes) -> str | None:
    if html.startswith(codecs.BOM_UTF8):
        return "utf-8-sig"
    declared = _META_CHARSET.search(html[:4096].decode("latin-1"))
    encoding = declared and webencodings.lookup(declared[2])
    # A declaration that can be read as ASCII is not in UTF-16.
    if not encoding or encoding.name.startswith(("utf-16", "replacement", "x-user-defined")):
        return None
    name: str = HTML_CODECS.get(encoding.name, encoding.codec_info.name)
    return name


def _integer(value: Value) -> int:
    return int.from_bytes(value.data[: FIXED_SIZES.get(value.type, 4)], "little")


@dataclass(frozen=True)
class Properties:
    """Typed access to properties. Recipients and attachments use the code page of their `parent`."""

    get: Lookup
    problems: list[str]
    parent: Properties | None = None

    def child(self, get: Lookup) -> Properties:
        """Return the properties of a recipient, attachment or embedded message."""
        return Properties(get, self.problems, self)

    def lenient(self) -> Properties:
        """Return a view in which a property that cannot be read is reported and counts as not set."""

        def get(key: Key) -> Value | None:
            try:
                return self.get(key)
            except ConversionError as error:
                name = key if isinstance(key, int) else key.name
                self.problems.append(f"property {f'0x{name:04X}' if isinstance(name, int) else repr(name)} omitted: {error}")
                return None

        return Properties(get, self.problems, self.parent)

    def binary(self, key: Key) -> bytes:
        """Return a property's bytes, which are empty if it is not set."""
        value = self.get(key)
        return value.data if value else b""

    def binaries(self, key: Key) -> list[bytes]:
        """Return the bytes of each value of a multi-valued property."""
        return [value.data for value in self._elements(key)]

    def integer(self, key: Key, default: int = 0) -> int:
        """Return an integer property of any width, without a sign."""
        value = self.get(key)
        return _integer(value) if value and value.data else default

    def boolean(self, key: Key) -> bool:
        """Return whether a property is set and true."""
        return bool(self.integer(key))

    def real(self, key: Key) -> float | None:
        """Return a floating-point, currency or integer property, with its sign."""
        value = self.get(key)
        if value is None or value.type not in _NUMBER_FORMATS or len(value.data) < FIXED_SIZES[value.type]:
            return None
        number: float = struct.unpack_from(_NUMBER_FORMATS[value.type], value.data)[0]
        return number / (10_000 if value.type == CURRENCY else 1)

    def time(self, key: Key) -> datetime | None:
        """Return a time property, if it holds a date."""
        elapsed = timedelta(seconds=int.from_bytes(self.binary(key)[:8], "little") // 10**7)
        return _EPOCH + elapsed if timedelta() < elapsed < _NO_DATE - _EPOCH else None

    def text(self, *keys: Key) -> str:
        """Return the first of these string properties that is not empty."""
        return next(filter(None, map(self.decode, filter(None, map(self.get, keys)))), "")

    def texts(self, key: Key) -> list[str]:
        """Return the values of a multi-valued string property."""
        return [self.decode(value) for value in self._elements(key)]

    def subject(self) -> str:
        """Return the subject without the two characters in which a PST file stores the length of its prefix."""
        text = self.text(Tag.SUBJECT)
        return text[2:] if text.startswith("\x01") else text

    def body(self) -> str:
        """Return the plain text body."""
        return self._body_text(Tag.BODY) or self._body_text(Tag.REPORT_TEXT)

    def html(self) -> str:
        """Return the HTML body. In binary form it uses the Internet code page, unlike string properties."""
        value = self.get(Tag.HTML)
        if value is None or value.type != BINARY:
            return self._body_text(Tag.HTML)
        page = self.integer(Tag.INTERNET_CODE_PAGE)
        declared = (codec(page) if page else None) or _declared_codec(value.data)
        if page == _UTF16 and _is_byte_oriented(value.data):
            declared = None  # the code page is wrong, so `decode_body` must detect the encoding
        if page and not codec(page) and not declared and not value.data.isascii():
            self.problems.append(f"the HTML body has the unknown code page {page}, so some characters may be wrong")
        return decode_body(value.data, declared, self._pages()[-1], self.problems).rstrip("\0")

    def _body_text(self, tag: Tag) -> str:
        value = self.get(tag)
        if value is None:
            return ""
        pages = self._pages()
        # A double-byte page can consume ASCII letters, so choosing UTF-8 instead would change the item's fingerprint.
        if value.type == UNICODE or pages[0] != UTF8 or pages[-1] in DOUBLE_BYTE or len(pages) == 1:
            return self.decode(value)
        return decode_body(value.data, None, pages[-1], self.problems).rstrip("\0")

    def _elements(self, key: Key) -> list[Value]:
        value = self.get(key)
        return value.elements() if value else []

    def decode(self, value: Value) -> str:
        """Decode a string with this item's code page."""
        return decode(value.data, (_UTF16,) if value.type == UNICODE else self._pages(), self.problems).rstrip("\0")

    def _pages(self) -> tuple[int, ...]:
        if (page := self.integer(Tag.MESSAGE_CODE_PAGE)) not in (0, _UTF16):
            return (page,)
        locale, internet = self.integer(Tag.LOCALE), self.integer(Tag.INTERNET_CODE_PAGE)
        if self.parent and not locale and not internet:
            return self.parent._pages()
        ansi = ansi_page(locale, internet)
        return (UTF8, ansi) if internet == UTF8 else (ansi,)
