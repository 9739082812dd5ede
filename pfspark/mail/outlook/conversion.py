"""Convert one MAPI message to MIME and record whatever is left out."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from pfspark.mail.mime import LEVELS, PARTS
from pfspark.mail.outlook import headers, parts, rtf
from pfspark.mail.outlook.items import CONTENT_BYTES, ConversionError, Converted, Item, Tag, check_size
from pfspark.mail.outlook.properties import Properties, declare_utf8

_MAIL = re.compile(r"(ipm)?$|(report|ipm\.(note|post|document|outlook\.recall|recall|conflict))(\.|$)", re.I)
# These are sent as mail, but have fields that MIME cannot express.
_REQUEST = re.compile(r"ipm\.(schedule\.meeting|taskrequest|sharing)(\.|$)", re.I)
_MEDIA_TYPE = re.compile(r"(?!multipart/|message/)[\w.+-]{1,127}/[\w.+-]{1,127}", re.A)  # composite types forbid base64
_LINKED, _EMBEDDED = (2, 3, 4, 7), 5
_MAX_DEPTH = LEVELS // 4
_LISTED_PROBLEMS = 20
_NAME_LENGTH = 100


def is_mail(item: Item) -> bool:
    """Return whether the item's message class is one that is converted."""
    kind = Properties(item.get, []).text(Tag.MESSAGE_CLASS)
    return bool(_MAIL.match(kind) or _REQUEST.match(kind))


def convert(item: Item, position: int) -> Converted:
    """Convert an item, or raise ConversionError if its basic properties cannot be read."""
    conversion = _Conversion()
    properties = Properties(item.get, conversion.problems)
    label = f"item {properties.subject()[:_NAME_LENGTH]!r}"
    if not is_mail(item):
        kind = properties.text(Tag.MESSAGE_CLASS)[:_NAME_LENGTH]
        return Converted(position, None, f"{label} is not mail (class {kind!r}); export it from Outlook separately")
    raw = conversion.message(item, properties, 0)
    problems = list(dict.fromkeys(conversion.problems))
    if len(problems) > _LISTED_PROBLEMS:
        problems[_LISTED_PROBLEMS:] = [f"{len(problems) - _LISTED_PROBLEMS} more problems"]
    return Converted(position, raw, f"{label}: {'; '.join(problems)}" if problems else None)


class _Conversion:
    """The problems and limits that a message shares with the messages embedded in it."""

    def __init__(self) -> None:
        self.problems: list[str] = []
        self._bytes_left = CONTENT_BYTES
        self._attachments_left = PARTS

    def message(self, item: Item, properties: Properties, depth: int) -> bytes:
        if depth > _MAX_DEPTH:
            raise ConversionError(f"messages are nested more than {_MAX_DEPTH} deep")
        kind = properties.text(Tag.MESSAGE_CLASS)
        if not _MAIL.match(kind):
            self.problems.append(f"only the headers, body and attachments of class {kind[:_NAME_LENGTH]!r} were converted")
        head = self._charge(headers.build(item, properties))
        if ".smime" in kind.lower():
            with self._optional("S/MIME content"):
                if entity := self._smime(item, properties):
                    return head + entity
        bodies, html = self._bodies(properties)
        related, attached = self._attachments(item, properties, html, depth)
        body = parts.multipart("related", [parts.multipart("alternative", bodies), *related])
        return head + parts.multipart("mixed", [body, *attached])

    @contextmanager
    def _optional(self, part: str) -> Iterator[None]:
        try:
            yield
        except ConversionError as error:
            self.problems.append(f"{part} omitted: {error}")

    def _charge(self, content: bytes) -> bytes:
        check_size(len(content), self._bytes_left)
        self._bytes_left -= len(content)
        return content

    def _smime(self, item: Item, properties: Properties) -> bytes | None:
        """Return the signed or encrypted entity, which Outlook stores as the only attachment."""
        if item.attachment_count() != 1:
            return None
        with item.attachment(0) as attachment:
            media_type = properties.child(attachment.get).text(Tag.MIME_TYPE).lower()
            if media_type.startswith("multipart/signed"):
                return self._charge(attachment.content(self._bytes_left))
            if "pkcs7-mime" in media_type:
                return parts.binary("application/pkcs7-mime; name=smime.p7m", self._charge(attachment.content(self._bytes_left)))
        return None

    def _bodies(self, properties: Properties) -> tuple[list[bytes], str]:
        """Return the alternative bodies, plainest first, and the HTML."""
        plain = html = ""
        bodies = []
        with self._optional("text body"):
            plain = properties.text(Tag.BODY, Tag.REPORT_TEXT)
        with self._optional("HTML body"):
            html = properties.html()
        with self._optional("RTF body"):
            if compressed := properties.binary(Tag.RTF):
                document = rtf.decompress(compressed)
                original = rtf.original_format(document)
                if document and original == "rtf":
                    bodies.append(parts.binary("text/rtf", self._charge(document)))
                if original == "html":
                    html = html or rtf.extract(document, self.problems)
                else:
                    plain = plain or rtf.extract(document, self.problems)
        if plain:
            with self._optional("text body"):
                bodies.insert(0, self._charge(parts.text("plain", plain)))
        if html:
            with self._optional("HTML body"):
                bodies.append(self._charge(parts.text("html", declare_utf8(html))))
        return bodies or [parts.text("plain", "")], html

    def _attachments(self, item: Item, parent: Properties, html: str, depth: int) -> tuple[list[bytes], list[bytes]]:
        """Return the attachments that the HTML body refers to, and the others."""
        related: list[bytes] = []
        attached: list[bytes] = []
        with self._optional("attachments"):
            for index in range(item.attachment_count()):
                if not self._attachments_left:
                    raise ConversionError(f"only the first {PARTS} are converted")
                self._attachments_left -= 1
                with self._optional(f"attachment {index + 1}"), item.attachment(index) as attachment:
                    properties = parent.child(attachment.get)
                    name = properties.text(Tag.FILENAME, Tag.SHORT_FILENAME, Tag.DISPLAY_NAME)
                    content_id = properties.text(Tag.CONTENT_ID).strip("<>")
                    inline = content_id and f"cid:{content_id}" in html
                    head = self._charge(
                        parts.disposition("inline" if inline else "attachment", name)
                        + parts.header("Content-ID", content_id and f"<{content_id}>")
                        + parts.header("Content-Location", properties.text(Tag.CONTENT_LOCATION))
                    )
                    with self._optional(f"attachment {index + 1} ({name[:_NAME_LENGTH]!r})"):
                        (related if inline else attached).append(head + self._entity(attachment, properties, depth))
        return related, attached

    def _entity(self, attachment: Item, properties: Properties, depth: int) -> bytes:
        method = properties.integer(Tag.ATTACHMENT_METHOD)
        if method in _LINKED:
            raise ConversionError("it is a link to a file that is stored elsewhere")
        if method == _EMBEDDED:
            with attachment.embedded() as inner:
                return parts.message(self.message(inner, properties.child(inner.get), depth + 1))
        content = self._charge(attachment.content(self._bytes_left))
        media_type = properties.text(Tag.MIME_TYPE).partition(";")[0].strip().lower()
        if media_type == "message/rfc822" and b"\0" not in content:
            return parts.message(content)
        return parts.binary(media_type if _MEDIA_TYPE.fullmatch(media_type) else "application/octet-stream", content)
