"""Convert one MAPI message to MIME and record whatever is left out."""

from __future__ import annotations

import re
from typing import NamedTuple

from pfspark.mail.files import RawMessage, extracted_message
from pfspark.mail.mime import LEVELS, PARTS
from pfspark.mail.outlook import flags, headers, media_types, parts, pim, rtf
from pfspark.mail.outlook.identity import identify
from pfspark.mail.outlook.items import CONTENT_BYTES, EMBEDDED, ConversionError, Item, Tag, check_size
from pfspark.mail.outlook.pim.classes import kind_of
from pfspark.mail.outlook.pim.values import optional
from pfspark.mail.outlook.properties import Properties, declare_utf8

_MAIL = re.compile(
    r"(ipm)?$|(report|ipm\.(note|post|document|outlook\.recall|recall|conflict|schedule\.meeting|taskrequest|sharing))(\.|$)",
    re.I,
)
_NAMES = Tag.FILENAME, Tag.SHORT_FILENAME, Tag.DISPLAY_NAME
_LINKED = (2, 3, 4, 7)
_MAX_DEPTH = LEVELS // 4
_LISTED_PROBLEMS = 20
_NAME_LENGTH = 100


def is_user_item(item: Item) -> bool:
    """Return whether an item is mail, a contact or the like, rather than possibly Outlook's own data."""
    properties = Properties(item.get, [])
    return _is_mail(properties) or kind_of(properties) is not None


def _is_mail(properties: Properties) -> bool:
    return bool(_MAIL.match(properties.text(Tag.MESSAGE_CLASS)))


def convert(item: Item, position: int) -> RawMessage:
    """Convert an item of any class, or raise ConversionError if none of its properties can be read."""
    conversion = _Conversion()
    properties = Properties(item.get, conversion.problems)
    raw = conversion.message(item, properties, 0)
    fields = properties.lenient()
    label = f"item {headers.subject(fields)[:_NAME_LENGTH]!r}"
    delivery = flags.delivery(fields, is_mail=_is_mail(fields))
    problems = list(dict.fromkeys(conversion.problems))
    if len(problems) > _LISTED_PROBLEMS:
        problems[_LISTED_PROBLEMS:] = [f"{len(problems) - _LISTED_PROBLEMS} more problems"]
    message = extracted_message(position, raw, f"{label}: {'; '.join(problems)}" if problems else None)
    return message._replace(delivery=delivery, identity=identify(item))


class _Part(NamedTuple):
    entity: bytes
    media_type: str
    inline: bool = False


class _Conversion:
    """The problems and limits that a message shares with the messages embedded in it."""

    def __init__(self) -> None:
        self.problems: list[str] = []
        self._bytes_left = CONTENT_BYTES
        self._attachments_left = PARTS

    def message(self, item: Item, properties: Properties, depth: int) -> bytes:
        if depth > _MAX_DEPTH:
            raise ConversionError(f"messages are nested more than {_MAX_DEPTH} deep")
        item.get(Tag.MESSAGE_FLAGS)  # fails only if no property can be read
        fields = properties.lenient()
        kind = fields.text(Tag.MESSAGE_CLASS)
        head = self._charge(headers.build(item, fields))
        added: list[bytes] = []
        with optional(properties, "fields"):
            added = [self._charge(entity) for entity in pim.entities(item, properties)]
        if ".smime" in kind.lower():
            with optional(properties, "S/MIME content"):
                if entity := self._smime(item, fields):
                    return head + parts.multipart("mixed", [entity, *added])
        bodies, html = self._bodies(properties)
        attachments = self._attachments(item, properties, html, depth, has_fields=bool(added))
        related = [part.entity for part in attachments if part.inline]
        attached = [part for part in attachments if not part.inline]
        body = parts.multipart("related", [parts.multipart("alternative", bodies), *related])
        if kind.lower().startswith("report.") or media_types.bare(headers.content_type(fields)) == "multipart/report":
            # RFC 6522: the explanation, the report and optionally the returned message.
            reports = [part for part in attached if part.media_type in media_types.REPORTS]
            if len(reports) == 1 and len(attached) <= 2 and not added:
                returned = [part.entity for part in attached if part is not reports[0]]
                subtype = f"report; report-type={reports[0].media_type.removeprefix('message/')}"
                return head + parts.multipart(subtype, [body, reports[0].entity, *returned])
        return head + parts.multipart("mixed", [body, *added, *(part.entity for part in attached)])

    def _charge(self, content: bytes) -> bytes:
        check_size(len(content), self._bytes_left)
        self._bytes_left -= len(content)
        return content

    def _smime(self, item: Item, properties: Properties) -> bytes | None:
        """Return the signed or encrypted entity, which Outlook stores as the only attachment."""
        if item.attachment_count() != 1:
            return None
        with item.attachment(0) as attachment:
            declared = properties.child(attachment.get).text(Tag.MIME_TYPE)
            media_type = media_types.bare(declared)
            if media_type.startswith("multipart/signed"):
                return self._charge(attachment.content(self._bytes_left))
            if "pkcs7-mime" in media_type:
                content = self._charge(attachment.content(self._bytes_left))
                return parts.binary(media_types.of_smime(content, declared, headers.content_type(properties)), content)
        return None

    def _bodies(self, properties: Properties) -> tuple[list[bytes], str]:
        """Return the alternative bodies, plainest first, and the HTML."""
        plain = html = ""
        bodies = []
        with optional(properties, "text body"):
            plain = properties.body()
        with optional(properties, "HTML body"):
            html = properties.html()
        with optional(properties, "RTF body"):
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
            with optional(properties, "text body"):
                bodies.insert(0, self._charge(parts.text("plain", plain)))
        if html:
            with optional(properties, "HTML body"):
                bodies.append(self._charge(parts.text("html", declare_utf8(html))))
        return bodies or [parts.text("plain", "")], html

    def _attachments(self, item: Item, parent: Properties, html: str, depth: int, *, has_fields: bool) -> list[_Part]:
        """Convert the attachments. With `has_fields`, those that the vCard or iCalendar entity represents are left out."""
        converted: list[_Part] = []
        with optional(parent, "attachments"):
            for index in range(item.attachment_count()):
                if not self._attachments_left:
                    raise ConversionError(f"only the first {PARTS} are converted")
                self._attachments_left -= 1
                with optional(parent, f"attachment {index + 1}"), item.attachment(index) as attachment:
                    properties = parent.child(attachment.get)
                    if has_fields and pim.is_consumed(properties):
                        continue
                    name = properties.lenient().text(*_NAMES)
                    with optional(properties, f"attachment {index + 1} ({name[:_NAME_LENGTH]!r})"):
                        converted.append(self._attachment(attachment, properties, name, html, depth))
        return converted

    def _attachment(self, attachment: Item, properties: Properties, name: str, html: str, depth: int) -> _Part:
        fields = properties.lenient()
        method = properties.integer(Tag.ATTACHMENT_METHOD)
        if method in _LINKED:
            raise ConversionError("it is a link to a file that is stored elsewhere")
        content_id, declared = fields.text(Tag.CONTENT_ID).strip("<>"), fields.text(Tag.MIME_TYPE)
        inline = bool(content_id) and f"cid:{content_id}" in html
        # Earlier releases left out a file with a damaged description. Without `filename`, it stays out of the fingerprint.
        filename, type_name = (name, "") if method == EMBEDDED or _is_described(properties) else ("", name)
        head = self._charge(
            parts.disposition("inline" if inline else "attachment", filename)
            + parts.header("Content-ID", content_id and f"<{content_id}>")
            + parts.header("Content-Location", fields.text(Tag.CONTENT_LOCATION))
        )
        if method == EMBEDDED:
            with attachment.embedded() as inner:
                content = self.message(inner, properties.child(inner.get), depth + 1)
            return _Part(head + parts.message(content), "message/rfc822", inline)
        content = self._charge(attachment.content(self._bytes_left))
        if media_types.is_message(declared, content):
            media_type = media_types.bare(declared)
            return _Part(head + parts.message(content, media_type), media_type, inline)
        media_type = media_types.of_file(declared)
        return _Part(head + parts.binary(media_type + parts.parameter("name", type_name), content), media_type, inline)


def _is_described(attachment: Properties) -> bool:
    """Return whether an attachment's name and the other properties of its headers can be read."""
    try:
        for tags in _NAMES, (Tag.CONTENT_ID,), (Tag.CONTENT_LOCATION,), (Tag.MIME_TYPE,):
            attachment.text(*tags)
    except ConversionError:
        return False
    return True
