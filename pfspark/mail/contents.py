"""Decode a whole message: its headers, its text and the description of its attachments."""

from __future__ import annotations

import binascii
import hashlib
import logging
import re
from collections.abc import Iterator
from datetime import datetime
from email.message import Message
from email.policy import compat32
from typing import NamedTuple

from pfspark.mail import mime
from pfspark.mail.addresses import decode_name, mailboxes, sender
from pfspark.mail.charsets import decode_body, decode_raw
from pfspark.mail.dates import parse_date
from pfspark.mail.html_text import html_text
from pfspark.mail.mime import Outline, Part, Reason

logger = logging.getLogger(__name__)

_MEDIA_TYPE = re.compile(rb"[\w.+-]+/[\w.+-]+")
_NOT_BASE64 = re.compile(rb"[^A-Za-z0-9+/]")
_DELETED_SPACE = re.compile(rb"""delsp\s*=[\s"]*yes""", re.I)
_EMBEDDED = ("message/rfc822", "message/global")
_ENCODINGS = (b"base64", b"quoted-printable")
_META_BYTES = 2048
"""The start of an HTML part that is searched for a charset if its headers name none."""


class Attachment(NamedTuple):
    """A description of an attachment. The size and hash are those of its decoded bytes."""

    name: str | None
    media_type: str
    size: int
    sha256: str


class Contents(NamedTuple):
    """A decoded message. If `unparsed` has a `mime.Reason`, all other fields are None."""

    message_id: str | None = None
    in_reply_to: str | None = None
    references: list[str] | None = None
    subject: str | None = None
    sender: str | None = None
    sender_name: str | None = None
    to: list[str] | None = None
    cc: list[str] | None = None
    bcc: list[str] | None = None
    sent_at: datetime | None = None
    text: str | None = None
    attachments: list[Attachment] | None = None
    unparsed: str | None = None
    recipient_names: list[str] | None = None


def parse_contents(raw: bytes) -> Contents:
    r"""Decode a message within the limits of `mime`. Never raises.

    >>> mail = parse_contents(b"To: Jean <jean@example.com>\nContent-Type: text/html\n\n<p>caf&eacute;")
    >>> mail.to, mail.text, parse_contents(b'{"key": 1}').unparsed
    (['jean@example.com'], 'café', 'no_headers')
    """
    try:
        return _parse_contents(mime.outline(_with_regular_lines(raw)))
    except Exception as error:  # the email package raises arbitrary types on malformed input; one mail must not fail the job
        logger.info("Could not parse the message: %r", error)
        return Contents(unparsed=Reason.UNPARSABLE.value)


def _with_regular_lines(raw: bytes) -> bytes:
    """Convert the line ends of a message that has only CR, or CR CR LF from a repeated conversion."""
    first = raw.find(b"\n")
    if first < 0:
        return raw.replace(b"\r", b"\n")
    return raw.replace(b"\r\r\n", b"\r\n") if raw.endswith(b"\r\r", 0, first) else raw


def _parse_contents(mail: Outline) -> Contents:
    headers, charset = mail.headers, mail.charset
    # An importer knows that its input is mail. An item may be any document that starts with a word and a colon.
    if mime.COMMON_FIELDS.isdisjoint(headers):
        return Contents(unparsed=Reason.NO_HEADERS.value)
    if mail.reason:
        return Contents(unparsed=mail.reason.value)

    def recipients(header: bytes) -> list[tuple[str, str]]:
        values = [value for name, value in mail.fields if name == header] if header in headers else ()
        return [mailbox for value in values for mailbox in mailboxes(value, charset)]

    to, cc, bcc = map(recipients, (b"to", b"cc", b"bcc"))
    return Contents(
        mime.header_id(headers.get(b"message-id")),
        mime.header_id(headers.get(b"in-reply-to")),
        mime.MESSAGE_ID.findall(decode_raw(headers.get(b"references", b""), charset)),
        mime.header_text(headers.get(b"subject"), charset),
        *sender(headers.get(b"from", b""), charset),
        _addresses(to),
        _addresses(cc),
        _addresses(bcc),
        parse_date(headers.get(b"date", b"")),
        *_text_and_attachments(mail),
        recipient_names=[decoded for _, name in (*to, *cc) if (decoded := decode_name(name, charset))],
    )


def _addresses(found: list[tuple[str, str]]) -> list[str]:
    return [address for address, _ in found if address]


class _Leaf:
    """A part whose content is used whole."""

    def __init__(self, mail: Outline, part: Part) -> None:
        self.part, self._mail = part, mail
        self._headers = mail.headers
        if part.parent:
            fields = mime.FIELD.findall(mail.raw[part.start : part.body])
            self._headers = {name.lower(): value for name, value in reversed(fields)}
        found = _MEDIA_TYPE.search(part.kind)
        self.media_type = found[0].decode() if found else "text/plain"
        self.disposition = self._keyword(b"content-disposition")
        self.encoding = self._keyword(b"content-transfer-encoding")

    def _keyword(self, header: bytes) -> bytes:
        return self._headers.get(header, b"").partition(b";")[0].strip(b' \t\r\n"').lower()

    def is_text(self) -> bool:
        """Return whether a client would show the part as text. A multipart is a leaf only if its boundary is missing."""
        if not self.media_type.startswith(("text/", "multipart/")):
            return False
        return self.disposition == b"inline" or (self.disposition != b"attachment" and self.name() is None)

    def name(self) -> str | None:
        """Return the file name, decoded according to RFC 2231 or RFC 2047."""
        for header, parameter in ((b"content-disposition", "filename"), (b"content-type", "name")):
            if b"name" in (value := self._headers.get(header, b"")).lower():
                message = Message(compat32)
                message["Content-Type"] = mime.FOLD.sub(" ", value[: mime.TEXT_CHARS].decode("latin-1"))
                name = message.get_param(parameter) or ""
                if isinstance(name, tuple):
                    name = decode_body(name[2].encode("latin-1"), name[0] or "").encode(errors="replace").decode("latin-1")
                if text := mime.header_text(name.encode("latin-1"), self._mail.charset):
                    return text
        return None

    def content(self) -> bytes:
        """Return the content without its transfer encoding."""
        data = self._mail.raw[self.part.body : self.part.end]
        if self.encoding == b"quoted-printable":
            return binascii.a2b_qp(data)
        if self.encoding != b"base64":
            return data
        data = data.partition(b"=")[0]  # Python 3.14 reads on after the padding, where a mailing list puts its footer
        try:
            return binascii.a2b_base64(data + b"==")
        except binascii.Error:  # truncated after one character of a group
            return binascii.a2b_base64(_NOT_BASE64.sub(b"", data)[:-1])

    def text(self) -> str:
        """Return the content as plain text with LF line ends."""
        data, content_type, is_html = self.content(), self._headers.get(b"content-type", b""), self.media_type == "text/html"
        label = mime.CHARSET.search(content_type) or (mime.CHARSET.search(data, 0, _META_BYTES) if is_html else None)
        text = decode_body(data, label[1].decode() if label else "").replace("\r\n", "\n")
        if is_html:
            text = html_text(text)
        elif _DELETED_SPACE.search(content_type):  # the sender may have wrapped lines within words (RFC 3676)
            text = text.replace(" \n", "")
        return text if text.isascii() else text.encode(errors="replace").decode()  # UTF-7 can yield lone surrogates


def _text_and_attachments(mail: Outline) -> tuple[str, list[Attachment]]:
    """Join the text parts, and describe the others. Of alternatives, only the plain text is used unless it is blank."""
    shown, attachments = [], []
    for leaf in _leaves(mail):
        if leaf.is_text():
            shown.append(leaf)
        else:
            data = leaf.content()
            attachments.append(Attachment(leaf.name(), leaf.media_type, len(data), hashlib.sha256(data).hexdigest()))
    plain = {leaf: leaf.text() for leaf in shown if leaf.media_type == "text/plain"}
    with_plain = {_alternative(leaf.part) for leaf, text in plain.items() if text.strip()} - {None}
    texts = (plain[leaf] if leaf in plain else "" if _alternative(leaf.part) in with_plain else leaf.text() for leaf in shown)
    return "\n".join(text for text in texts if text.strip()), attachments


def _leaves(mail: Outline) -> Iterator[_Leaf]:
    """Yield the parts in order, without containers and signatures. An attached message is a leaf, and an inline one is not."""
    containers = {part.parent for part in mail.parts}
    opened: set[Part | None] = {None}
    for part in mail.parts:
        if part.parent not in opened:
            continue
        leaf = _Leaf(mail, part)
        is_inline_message = leaf.media_type in _EMBEDDED and leaf.disposition != b"attachment" and leaf.encoding not in _ENCODINGS
        if part in containers and (is_inline_message or part.kind.startswith(b"multipart/")):
            opened.add(part)
        elif not (part.parent and part.parent.kind == b"multipart/signed" and part.kind.endswith(b"-signature")):
            yield leaf


def _alternative(part: Part) -> Part | None:
    """Return the innermost `multipart/alternative` that contains a part."""
    container = part.parent
    while container and container.kind != b"multipart/alternative":
        container = container.parent
    return container
