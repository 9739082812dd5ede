"""Serialize an item as a vCard or iCalendar entity."""

from __future__ import annotations

from pfspark.mail.outlook import parts
from pfspark.mail.outlook.items import Item
from pfspark.mail.outlook.pim.classes import Kind
from pfspark.mail.outlook.pim.contacts import contact
from pfspark.mail.outlook.pim.distribution_lists import distribution_list
from pfspark.mail.outlook.pim.events import events
from pfspark.mail.outlook.pim.journals import journal
from pfspark.mail.outlook.pim.tasks import single_task, task_request
from pfspark.mail.outlook.properties import Properties


def entity(kind: Kind, item: Item, properties: Properties) -> bytes:
    """Convert an item, or raise ConversionError if it lacks a required field. Base64 preserves the CRLF line ends."""
    name = kind.value.replace(" ", "-")
    match kind:
        case Kind.CONTACT | Kind.DISTRIBUTION_LIST:
            card = contact(item, properties) if kind is Kind.CONTACT else distribution_list(properties)
            # Named attachments help to recognize mail that an earlier release imported, so an attached contact adds none.
            head = parts.disposition("attachment", "" if properties.parent else f"{name}.vcf")
            return head + parts.binary("text/vcard; charset=utf-8", card.to_ical(sorted=False))
        case Kind.APPOINTMENT | Kind.MEETING:
            calendar = events(item, properties)
        case Kind.TASK:
            calendar = single_task(item, properties)
        case Kind.TASK_REQUEST:
            calendar = task_request(item, properties)
        case Kind.NOTE | Kind.JOURNAL:
            calendar = journal(properties)
    media_type = f"text/calendar; charset=utf-8; method={calendar.method}"
    return parts.disposition("attachment", f"{name}.ics") + parts.binary(media_type, calendar.root().to_ical(sorted=False))
