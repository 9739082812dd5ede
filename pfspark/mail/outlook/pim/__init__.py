"""Convert the fields of contacts, appointments, tasks, notes and custom forms to MIME entities."""

from __future__ import annotations

from dataclasses import replace
from importlib.util import find_spec

from pfspark.errors import MailError
from pfspark.mail.outlook.items import ConversionError, Item, Key, Value
from pfspark.mail.outlook.pim import custom_fields, occurrences
from pfspark.mail.outlook.pim.classes import Kind, has_custom_fields, kind_of
from pfspark.mail.outlook.pim.values import optional
from pfspark.mail.outlook.properties import Properties

__all__ = ["entities", "is_consumed"]


def entities(item: Item, properties: Properties) -> list[bytes]:
    """Return the vCard or iCalendar entity of an item and the entity with its user-defined fields. Ordinary mail has neither.

    Whatever is not converted is appended to `properties.problems`.

    Raises:
        MailError: If the `outlook` extra is not installed.
    """
    result = []
    if kind := kind_of(properties):
        if not find_spec("icalendar"):
            raise MailError(
                "Converting contacts and calendar items requires the `outlook` extra. "
                "Run `pip install '.[outlook]'` in a clone of the repository."
            )
        from pfspark.mail.outlook.pim.documents import entity

        with optional(properties, f"{kind.value} fields"):
            result.append(entity(kind, item, _tolerant(properties)))
    if has_custom_fields(properties):
        with optional(properties, "user-defined fields"):
            result += custom_fields.entities(item, properties)
    return result


def is_consumed(attachment: Properties) -> bool:
    """Return whether an attachment is a modified occurrence that the iCalendar entity of its parent represents completely."""
    series = attachment.parent
    try:
        # Attachment names identify mail that an earlier release imported, so mail keeps all attachments at every depth.
        if series is None or series.parent or kind_of(series) is not Kind.APPOINTMENT:
            return False
        return occurrences.is_represented(attachment, replace(series, problems=[]))
    except ConversionError:
        return False  # the attachment is kept, and `entities` reports the damage


def _tolerant(properties: Properties) -> Properties:
    """Report a damaged property and treat it as absent, so that the other fields are converted."""

    def get(key: Key) -> Value | None:
        with optional(properties, "a field"):
            return properties.get(key)
        return None

    return replace(properties, get=get)
