"""Decompress RTF bodies (MS-OXRTFCP) and extract their text or encapsulated HTML (MS-OXRTFEX).

This is not left to a library because the output is part of an item's fingerprint and must not change with an upgrade.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import groupby

from pfspark.mail.outlook.checksums import crc
from pfspark.mail.outlook.code_pages import WESTERN, decode
from pfspark.mail.outlook.items import ConversionError, check_size

_DICTIONARY = (
    rb"{\rtf1\ansi\mac\deff0\deftab720{\fonttbl;}{\f0\fnil \froman \fswiss \fmodern \fscript \fdecor MS Sans SerifSymbolArial"
    rb"Times New RomanCourier{\colortbl\red0\green0\blue0" + b"\r\n" + rb"\par \pard\plain\f0\fs20\b\i\u\tab\tx"
)
_WINDOW = 4096
_MAX_DEPTH = 1000
_UTF16 = 1200
_TOKEN = re.compile(rb"\\([a-zA-Z]{1,32})(-?\d{1,10})? ?|\\'([0-9a-fA-F]{2})|\\(.)|([{}])|([^\\{}\r\n\0]+)", re.S)
_HIDDEN = {b"*", b"colortbl", b"fldinst", b"fonttbl", b"info", b"objdata", b"pict", b"stylesheet"}
_CHARACTERS = {
    b"par": "\n", b"line": "\n", b"row": "\n", b"\n": "\n", b"\r": "\n", b"tab": "\t", b"cell": "\t", b"~": "\xa0", b"_": "-",
    b"lquote": "‘", b"rquote": "’", b"ldblquote": "“", b"rdblquote": "”", b"bullet": "•", b"endash": "–", b"emdash": "—",
}  # fmt: skip
_FONT_PAGES = {
    0: 1252, 77: 10000, 128: 932, 129: 949, 134: 936, 136: 950, 161: 1253, 162: 1254, 163: 1258, 177: 1255, 178: 1256,
    186: 1257, 204: 1251, 222: 874, 238: 1250,
}  # fmt: skip


def decompress(data: bytes) -> bytes:
    """Return the document in a compressed RTF property, or raise ConversionError."""
    stored, size, method, checksum = struct.unpack("<II4sI", data[:16].ljust(16, b"\0"))
    if method == b"MELA":
        return data[16 : 16 + size]
    data = data[16 : stored + 4]
    if method != b"LZFu" or crc(data) != checksum:
        raise ConversionError("the compressed data is damaged")
    output = bytearray(_WINDOW) + _DICTIONARY
    first, stream = len(output), iter(data)
    for control in stream:
        check_size(len(output) - first)
        for bit, byte in zip(range(8), stream, strict=False):
            if not control >> bit & 1:
                output.append(byte)
                continue
            offset, length = divmod(byte << 8 | next(stream, 0), 16)
            distance = (len(output) - offset) % _WINDOW
            if not distance:
                return bytes(output[first:])
            for _ in range(length + 2):
                output.append(output[-distance])
    return bytes(output[first:])


def original_format(document: bytes) -> str:
    """Return the format in which the body was written: `html`, `text` or `rtf`."""
    found = re.match(rb"\{[^{]{0,200}?\\from(html|text)", document)
    return found[1].decode() if found else "rtf"


def extract(document: bytes, problems: list[str]) -> str:
    """Return the encapsulated HTML of a document if it has any, and otherwise its text."""
    # A character can span tokens, as two escaped bytes or a surrogate pair.
    runs = groupby(_fragments(document), key=lambda fragment: fragment[0])
    return "".join(decode(b"".join(data for _, data in run), (page,), problems) for page, run in runs)


def _tokens(document: bytes) -> Iterator[tuple[bytes, int, bytes]]:
    """Yield a control word or brace with its parameter, or literal text."""
    position = 0
    while token := _TOKEN.search(document, position):
        position = token.end()
        word, number, escaped, symbol, brace, text = token.groups(b"")
        if word == b"bin":
            position += max(int(number or 0), 0)
        elif symbol in (b"\\", b"{", b"}"):
            yield b"", 0, symbol
        else:
            yield word or symbol or brace, int(number or 1), text or bytes.fromhex(escaped.decode())


@dataclass
class _Group:
    font: int | None = None
    fallback_length: int = 1
    hidden: bool = False
    rtf_only: bool = False


def _fragments(document: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield each visible fragment with its code page."""
    stack = [_Group()]
    pages: dict[int | None, int] = {None: WESTERN}
    default_font, skip = None, 0
    for word, number, text in _tokens(document):
        group = stack[-1]
        visible = not group.hidden and not group.rtf_only
        text, skip = text[skip:], max(skip - len(text), 0) if text else 0
        match word:
            case b"" if visible and text:
                yield pages.get(group.font, pages[None]), text
            case b"{":
                if len(stack) > _MAX_DEPTH:
                    raise ConversionError(f"it has more than {_MAX_DEPTH} nested groups")
                stack.append(replace(group))
            case b"}" if len(stack) > 1:
                stack.pop()
            case b"ansicpg":
                pages[None] = number
            case b"deff":
                group.font = default_font = number
            case b"plain":
                group.font = default_font
            case b"f":
                group.font = number
            case b"fcharset" if number in _FONT_PAGES:
                pages[group.font] = _FONT_PAGES[number]
            case b"htmltag":
                stack[-1] = _Group(fallback_length=group.fallback_length)
            case b"htmlrtf":
                group.rtf_only = number != 0
            case b"uc":
                group.fallback_length = max(number, 0)
            case b"u" if visible:
                skip = group.fallback_length
                yield _UTF16, (number & 0xFFFF).to_bytes(2, "little")
            case _ if word in _HIDDEN:
                group.hidden = True
            case _ if visible and word in _CHARACTERS:
                yield _UTF16, _CHARACTERS[word].encode("utf-16-le")
