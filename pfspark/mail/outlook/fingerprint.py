"""Recognize an Outlook item in a lake whose release identified it by the bytes of its conversion.

The fingerprint covers only what every release converts alike. `tests/golden/outlook` has conversions by such a release.
"""

from __future__ import annotations

import binascii
import hashlib
import re
from codecs import BOM_UTF8
from collections.abc import Iterator
from contextlib import suppress

from pfspark.mail import mime
from pfspark.mail.identity import OUTLOOK_PREFIX

_CLASS = b"x-outlook-message-class"
_NOT_ALPHANUMERIC = re.compile(rb"[^0-9A-Za-z]+")
_NOT_PRINTABLE = re.compile(rb"[^\s -~]")
_DELIMITER = re.compile(rb"[\s<>]+")
_JIS_TEXT, _JIS_END = re.compile(rb"\x1b(?:\$|\(I)[^\x1b]*"), re.compile(rb"\x1b\([BJ]")
_SINGLE_BYTE_CODECS = ("cp874", *(f"cp{page}" for page in range(1250, 1259)))
_NEC_CHARACTERS = frozenset(
    character
    for first in (0x87, 0xED, 0xEE)
    for second in range(0x40, 0xFD)
    for character in bytes([first, second]).decode("cp932", "ignore")
    if character > "\xff" and not character.encode("shift_jis", "ignore")
)
_CONVERTED_EARLIER = re.compile(
    r"(ipm)?$|(report|ipm\.(note|post|document|outlook\.recall|recall|conflict|schedule\.meeting|taskrequest|sharing))(\.|$)",
    re.I,
)
# How the headers of an item without a class end.
_BODY_HEADERS = re.compile(
    rb'\nContent-Type: (?:multipart/[\w =;-]+\n boundary="=_[0-9a-f]{32}"'
    rb"|text/\w+; charset=utf-8\nContent-Transfer-Encoding: quoted-printable)\Z"
)
_FIELD_NAME = re.compile(rb"\s*[\w-]+:")


def is_conversion(raw: bytes) -> bool:
    """Return whether a stored message may have been converted from an Outlook item."""
    head = b"\n" + raw[: mime.HEADER_BYTES].partition(b"\n\n")[0]
    return b"\n" + _CLASS + b":" in head.lower() or bool(_BODY_HEADERS.search(head))


def describe(raw: bytes) -> tuple[str, str | None]:
    """Return the fingerprint of a converted item, and the subject under which earlier releases stored it."""
    mail = mime.outline(raw)
    original = dict(mail.fields).get(b"x-original-subject", mail.headers.get(b"subject"))
    subject = mime.header_text(original, mail.charset)
    label = mail.headers.get(b"message-id") or (subject or "").encode()
    values = [label, mail.headers.get(b"date", b""), mail.headers.get(_CLASS, b"")]
    digest = hashlib.sha256(b"\0".join([*(b"".join(value.split()) for value in values), *_contents(mail)]))
    return OUTLOOK_PREFIX + digest.hexdigest(), subject


def _contents(mail: mime.Outline) -> Iterator[bytes]:
    """Yield the text of the body and the hash of each attached file."""
    if not _CONVERTED_EARLIER.match(mime.header_text(mail.headers.get(_CLASS), mail.charset) or ""):
        yield mail.raw.partition(b"\n\n")[2]  # only an export can match, and that has the fields too
        return
    leaves = [part for part in mail.parts if not part.kind.startswith(b"multipart/") and not _is_embedded(part)]
    for part in leaves:
        head, content = mail.raw[part.start : part.body], mail.raw[part.body : part.end]
        if part is leaves[0] and part.kind in (b"text/plain", b"text/html"):
            text = binascii.a2b_qp(content)
            yield _plain(text) if part.kind == b"text/plain" else _html(text)
        elif b"filename" in head and b"Content-Transfer-Encoding: base64\n" in head and not _starts_with_field(content):
            yield hashlib.sha256(content).digest()


def _plain(text: bytes) -> bytes:
    """Return a text body, or only its ASCII letters and digits if releases may have decoded it differently."""
    return _NOT_ALPHANUMERIC.sub(b"", text) if not text.isascii() and _is_damaged(text.decode(errors="replace")) else text


def _is_damaged(text: str) -> bool:
    """Return whether text had invalid bytes, as NEC characters in JIS and EUC-JP were for earlier releases.

    They also read mostly valid UTF-8 in a single-byte code page.
    """
    if "\ufffd" in text or not _NEC_CHARACTERS.isdisjoint(text):
        return True
    for codec in _SINGLE_BYTE_CODECS:
        with suppress(UnicodeEncodeError):
            original = text.encode(codec).decode(errors="replace")
            if 0 < 2 * original.count("\ufffd") <= len(original) - len(original.encode("ascii", "ignore")):
                return True
    return False


def _html(text: bytes) -> bytes:
    """Return the words of an HTML body, with a placeholder for each that is not ASCII: earlier releases garbled some."""
    text = _JIS_END.sub(b"", _JIS_TEXT.sub(b"\x80", text.removeprefix(BOM_UTF8)))
    return b" ".join(b"?" if _NOT_PRINTABLE.search(word) else word for word in _DELIMITER.split(text))


def _is_embedded(part: mime.Part) -> bool:
    return part.kind.startswith(b"message/") or (part.parent is not None and _is_embedded(part.parent))


def _starts_with_field(encoded: bytes) -> bool:
    """Return whether a base64 part is a report, a vCard or an iCalendar object. Earlier releases had none, or another type."""
    try:
        return bool(_FIELD_NAME.match(binascii.a2b_base64(encoded.partition(b"\n")[0])))
    except binascii.Error:
        return False
