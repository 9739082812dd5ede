"""Convert the fields of contacts, appointments, tasks, notes and custom forms to MIME entities."""

from __future__ import annotations

from importlib.util import find_spec

from pfspark.errors import MailError
from pfspark.mail.outlook.items import Item
from pfspark.mail.outlook.pim import custom_fields
from pfspark.mail.outlook.pim.classes import has_custom_fields, kind_of
from pfspark.mail.outlook.pim.occurrences import is_consumed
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
            result.append(entity(kind, item, properties.lenient()))
    if has_custom_fields(properties):
        with optional(properties, "user-defined fields"):
            result += custom_fields.entities(item, properties)
    return result
