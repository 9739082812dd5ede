"""Serialize MIME entities. The `email` generator is not used because its output differs between Python releases."""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
from collections.abc import Sequence
from urllib.parse import quote

_CONTROL = re.compile(r"[\x00-\x1f\x7f]+")
_LINE = re.compile(r".{1,76}(?= \S|$)|.+?(?= \S|$)")
_LONGEST_WORD = 900  # a line may have 998 bytes
_WORD_BYTES = re.compile(rb".{1,39}(?![\x80-\xbf])", re.S)  # an encoded word contains whole UTF-8 characters


def header(name: str, value: str) -> bytes:
    """Return a folded header, or nothing for an empty value. Control characters become spaces."""
    value = _CONTROL.sub(" ", value).strip()
    return (f"{name}: " + "\n".join(_LINE.findall(value)) + "\n").encode() if value else b""


def words(text: str, *, quoted: bool = False) -> str:
    """Encode header text, as RFC 2047 words if necessary."""
    text = _CONTROL.sub(" ", text)
    if text.isascii() and len(text) <= _LONGEST_WORD:
        return '"' + re.sub(r'["\\]', r"\\\g<0>", text) + '"' if quoted else text
    return " ".join(f"=?utf-8?b?{base64.b64encode(chunk).decode()}?=" for chunk in _WORD_BYTES.findall(text.encode()))


def disposition(kind: str, filename: str) -> bytes:
    """Return a Content-Disposition header."""
    return header("Content-Disposition", kind + parameter("filename", filename))


def parameter(name: str, value: str) -> str:
    """Return a parameter to append to a header, or nothing for an empty value."""
    if not value:
        return ""
    if value.isascii() and len(value) <= 60:
        return f"; {name}={words(value, quoted=True)}"
    sections = [quote(value[start : start + 60], safe="") for start in range(0, len(value), 60)]
    sections[0] = f"utf-8''{sections[0]}"
    return "".join(f"; {name}*{n}*={text}" for n, text in enumerate(sections))


def text(subtype: str, content: str) -> bytes:
    """Return a text entity in UTF-8."""
    encoded = binascii.b2a_qp(re.sub(r"\r\n?", "\n", content).encode())
    if encoded and not encoded.endswith(b"\n"):
        encoded += b"=\n"  # an mbox export needs a final line break; a soft one leaves the text unchanged
    return f"Content-Type: text/{subtype}; charset=utf-8\nContent-Transfer-Encoding: quoted-printable\n\n".encode() + encoded


def binary(media_type: str, content: bytes) -> bytes:
    """Return a base64 entity."""
    return header("Content-Type", media_type) + b"Content-Transfer-Encoding: base64\n\n" + base64.encodebytes(content)


def message(content: bytes, media_type: str = "message/rfc822") -> bytes:
    """Return an entity that contains a message or a report."""
    encoding = "7bit" if media_type != "message/rfc822" and content.isascii() else "8bit"
    return f"Content-Type: {media_type}\nContent-Transfer-Encoding: {encoding}\n\n".encode() + content


def multipart(subtype: str, entities: Sequence[bytes]) -> bytes:
    """Combine entities under a boundary derived from their content. A single entity is returned unchanged."""
    if len(entities) == 1:
        return entities[0]
    boundary = b"=_" + hashlib.sha256(b"".join(entities)).hexdigest()[:32].encode()
    content = b"".join(b"--%b\n%b\n" % (boundary, entity) for entity in entities)
    return b'Content-Type: multipart/%b;\n boundary="%b"\n\n%b--%b--\n' % (subtype.encode(), boundary, content, boundary)
