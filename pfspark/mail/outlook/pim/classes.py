"""Classify items by message class. A derived class such as `IPM.Contact.Customer` behaves as its base."""

from __future__ import annotations

import re
from enum import Enum

from pfspark.mail.outlook.items import Tag
from pfspark.mail.outlook.properties import Properties


class Kind(Enum):
    """An item that has a vCard or iCalendar form. The value names it in problems and file names."""

    APPOINTMENT = "appointment"
    MEETING = "meeting"
    TASK = "task"
    TASK_REQUEST = "task request"
    CONTACT = "contact"
    DISTRIBUTION_LIST = "distribution list"
    NOTE = "note"
    JOURNAL = "journal entry"


_BASES = {
    "ipm.appointment.": Kind.APPOINTMENT,
    "ipm.schedule.meeting.": Kind.MEETING,
    "ipm.task.": Kind.TASK,
    "ipm.taskrequest.": Kind.TASK_REQUEST,
    "ipm.contact.": Kind.CONTACT,
    "ipm.distlist.": Kind.DISTRIBUTION_LIST,
    "ipm.stickynote.": Kind.NOTE,
    "ipm.activity.": Kind.JOURNAL,
}
# Add-ins and servers put their own data in the user-defined fields of these classes.
_STANDARD_MAIL = re.compile(
    r"""(ipm|ipm\.note|ipm\.post|ipm\.taskrequest(\.(accept|decline|update))?|ipm\.schedule\.meeting\.(request|canceled))?\.$
    |ipm\.schedule\.meeting\.(resp\.(pos|neg|tent)\.$|notification\.)
    |ipm\.note\.(smime|secure|receipt|rules|microsoft|storagequotawarning|mobile)\.
    |ipm\.post\.rss\.|ipm\.(document|sharing|outlook\.recall|recall|conflict|ole\.class)\.|report\.""",
    re.X,
)


def message_class(properties: Properties) -> str:
    """Return the class in lower case and with a final dot, so that a prefix matches only whole words."""
    return properties.text(Tag.MESSAGE_CLASS).lower() + "."


def kind_of(properties: Properties) -> Kind | None:
    """Return an item's kind, or None for mail and for forms without a known base."""
    name = message_class(properties)
    return next((kind for base, kind in _BASES.items() if name.startswith(base)), None)


def has_custom_fields(properties: Properties) -> bool:
    """Return whether the user-defined fields of an item's class are converted."""
    return not _STANDARD_MAIL.match(message_class(properties))
