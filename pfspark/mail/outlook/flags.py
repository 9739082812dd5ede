"""Read the delivery time, flags and categories of an item."""

from __future__ import annotations

from pfspark.mail.dates import YEARS
from pfspark.mail.delivery import Delivery
from pfspark.mail.outlook.items import Tag
from pfspark.mail.outlook.pim.keys import CATEGORIES
from pfspark.mail.outlook.pim.values import optional
from pfspark.mail.outlook.properties import Properties

_READ, _UNSENT = 0x1, 0x8
_ANSWERED_STATUS = 0x200
_REPLY_VERBS = (102, 103, 108)  # to the sender, to all, to the folder
_REPLIED_ICON = 0x105
_FOLLOW_UP = 2  # 1 is a completed flag


def delivery(properties: Properties, *, is_mail: bool) -> Delivery:
    """Return an item's state. Only mail can be a draft: Outlook also marks contacts and tasks as unsent."""
    integer, time = properties.integer, properties.time(Tag.DELIVERY_TIME)
    flags = {
        "seen": integer(Tag.MESSAGE_FLAGS) & _READ,
        "draft": is_mail and integer(Tag.MESSAGE_FLAGS) & _UNSENT,
        "flagged": integer(Tag.FLAG_STATUS) == _FOLLOW_UP,
        "answered": integer(Tag.LAST_VERB) in _REPLY_VERBS
        or integer(Tag.ICON) == _REPLIED_ICON
        or integer(Tag.MESSAGE_STATUS) & _ANSWERED_STATUS,
    }
    categories = []
    with optional(properties, "categories"):
        categories = properties.texts(CATEGORIES)
    return Delivery(
        time if time and time.year in YEARS else None,
        frozenset(flag for flag, is_set in flags.items() if is_set),
        tuple(dict.fromkeys(filter(None, map(str.strip, categories)))),
    )
