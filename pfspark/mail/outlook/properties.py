"""Decode MAPI property values."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import webencodings

from pfspark.mail.outlook.code_pages import UTF8, ansi_page, decode
from pfspark.mail.outlook.items import BINARY, UNICODE, Lookup, Tag

_UTF16 = 1200
_EPOCH = datetime(1601, 1, 1, tzinfo=UTC)
_NO_DATE = datetime(4500, 1, 1, tzinfo=UTC)  # Outlook stores "none" as a date from this year on
_META_CHARSET = re.compile(r"""(<meta\b[^<>]{0,200}?charset\s*=\s*["']?)([\w:.-]+)""", re.I | re.A)


def declare_utf8(html: str) -> str:
    """Make the charset declaration of an HTML document agree with its MIME part."""
    return _META_CHARSET.sub(r"\1utf-8", html)


@dataclass(frozen=True)
class Properties:
    """Typed access to properties. Recipients and attachments use the code page of their `parent`."""

    get: Lookup
    problems: list[str]
    parent: Properties | None = None

    def child(self, get: Lookup) -> Properties:
        """Return the properties of a recipient, attachment or embedded message."""
        return Properties(get, self.problems, self)

    def binary(self, tag: Tag) -> bytes:
        """Return a property's bytes, which are empty if it is not set."""
        value = self.get(tag)
        return value.data if value else b""

    def integer(self, tag: Tag, default: int = 0) -> int:
        """Return a 32-bit property."""
        data = self.binary(tag)
        return int.from_bytes(data[:4], "little") if data else default

    def time(self, tag: Tag) -> datetime | None:
        """Return a time property, if it holds a date."""
        elapsed = timedelta(seconds=int.from_bytes(self.binary(tag)[:8], "little") // 10**7)
        return _EPOCH + elapsed if timedelta() < elapsed < _NO_DATE - _EPOCH else None

    def text(self, *tags: Tag) -> str:
        """Return the first of these string properties that is not empty."""
        for value in filter(None, map(self.get, tags)):
            pages = (_UTF16,) if value.type == UNICODE else self._pages()
            if text := decode(value.data, pages, self.problems).rstrip("\0"):
                return text
        return ""

    def subject(self) -> str:
        """Return the subject without the two characters in which a PST file stores the length of its prefix."""
        text = self.text(Tag.SUBJECT)
        return text[2:] if text.startswith("\x01") else text

    def html(self) -> str:
        """Return the HTML body. In binary form it uses the Internet code page, unlike string properties."""
        value = self.get(Tag.HTML)
        if value is None or value.type != BINARY:
            return self.text(Tag.HTML)
        page = self.integer(Tag.INTERNET_CODE_PAGE)
        declared = _META_CHARSET.search(value.data[:4096].decode("latin-1"))
        if not page and declared and (encoding := webencodings.lookup(declared[2])):
            text: str = webencodings.decode(value.data, encoding)[0]
            if "\ufffd" not in text and "<" in text:
                return text.rstrip("\0")
        return decode(value.data, (page, UTF8, *self._pages()), self.problems).rstrip("\0")

    def _pages(self) -> tuple[int, ...]:
        if (page := self.integer(Tag.MESSAGE_CODE_PAGE)) not in (0, _UTF16):
            return (page,)
        locale, internet = self.integer(Tag.LOCALE), self.integer(Tag.INTERNET_CODE_PAGE)
        if self.parent and not locale and not internet:
            return self.parent._pages()
        ansi = ansi_page(locale, internet)
        return (UTF8, ansi) if internet == UTF8 else (ansi,)
