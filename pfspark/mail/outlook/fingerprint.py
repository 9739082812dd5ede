"""Recognize an Outlook item in a lake whose release identified it by the bytes of its conversion.

The fingerprint covers only what every release converts alike. `tests/golden/outlook` has conversions by such a release.
"""

from __future__ import annotations

import binascii
import hashlib
import re
from collections.abc import Iterator

from pfspark.mail import mime
from pfspark.mail.identity import OUTLOOK_PREFIX

_CLASS = b"x-outlook-message-class"
_NOT_ALPHANUMERIC = re.compile(rb"[^0-9A-Za-z]+")
_NOT_PRINTABLE = re.compile(rb"[^\s -~]")
_FIELD_NAME = re.compile(rb"\s*[\w-]+:")


def is_conversion(raw: bytes) -> bool:
    """Return whether a stored message was converted from an Outlook item."""
    return b"\n" + _CLASS + b":" in b"\n" + raw[: mime.HEADER_BYTES].partition(b"\n\n")[0].lower()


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
    """Yield the letters and digits of the body, and the hash of each attached file."""
    leaves = [part for part in mail.parts if not part.kind.startswith(b"multipart/") and not _is_embedded(part)]
    for part in leaves:
        head, content = mail.raw[part.start : part.body], mail.raw[part.body : part.end]
        if part is leaves[0] and part.kind in (b"text/plain", b"text/html"):
            text = binascii.a2b_qp(content)
            if part.kind == b"text/plain" or not _NOT_PRINTABLE.search(text):  # earlier releases garbled other HTML
                yield _NOT_ALPHANUMERIC.sub(b"", text)
        elif b"filename" in head and b"Content-Transfer-Encoding: base64\n" in head and not _starts_with_field(content):
            yield hashlib.sha256(content).digest()


def _is_embedded(part: mime.Part) -> bool:
    return part.kind.startswith(b"message/") or (part.parent is not None and _is_embedded(part.parent))


def _starts_with_field(encoded: bytes) -> bool:
    """Return whether a base64 part is a report, a vCard or an iCalendar object. Earlier releases had none, or another type."""
    try:
        return bool(_FIELD_NAME.match(binascii.a2b_base64(encoded.partition(b"\n")[0])))
    except binascii.Error:
        return False
