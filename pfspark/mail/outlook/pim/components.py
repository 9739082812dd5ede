"""Write the values and the properties that vCard and iCalendar components share."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from urllib.parse import quote

from icalendar import Alarm, Component
from icalendar.prop import vInline

from pfspark.mail.outlook.items import Key, Tag
from pfspark.mail.outlook.pim.keys import CATEGORIES, LAST_MODIFIED, common
from pfspark.mail.outlook.pim.values import body_text, first_time
from pfspark.mail.outlook.properties import Properties

PRODUCT = "-//pfspark//Outlook import//EN"
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f]")
_LINE_BREAK = re.compile(r"\r\n|[\r\x0b\x0c]")
_PRIVATE, _SEARCH_KEY = common(0x8506), 0x300B
_CLASSES = {0: "PUBLIC", 1: "PRIVATE", 2: "PRIVATE", 3: "CONFIDENTIAL"}
_TEXTS: dict[Key, str] = {common(0x8534): "X-OUTLOOK-MILEAGE", common(0x8535): "X-OUTLOOK-BILLING"}
_LISTS: dict[Key, str] = {CATEGORIES: "CATEGORIES", common(0x8539): "X-OUTLOOK-COMPANIES", common(0x853A): "X-OUTLOOK-CONTACTS"}
_BODY_LENGTH = 1_000_000
_UNKNOWN_TIME = datetime(1970, 1, 1, tzinfo=UTC)


def add_encoded(component: Component, name: str, value: str, parameters: Mapping[str, str | list[str]] | None = None) -> None:
    """Add a property whose value needs no escaping. Empty parameters are left out."""
    cleaned = {key: _clean(text) if isinstance(text, str) else text for key, text in (parameters or {}).items() if text}
    component.add(name, vInline(value, params=cleaned), encode=False)


def add_text(component: Component, name: str, *values: str, separator: str = ";", **parameters: str | list[str]) -> None:
    """Add a property with one or several text values, unless all are empty."""
    if any(value.strip() for value in values):
        # icalendar's own text type takes a backslash before an N, as in a Windows path, for a line break.
        escaped = (re.sub(r"[\\;,]", r"\\\g<0>", _clean(value)).replace("\n", r"\n") for value in values)
        add_encoded(component, name, separator.join(escaped), parameters)


def add_uri(component: Component, name: str, uri: str, **parameters: str) -> None:
    """Add a property with a URI value, unless it is empty."""
    if uri := uri.strip():
        add_encoded(component, name, re.sub(r"[\x00-\x20\x7f\\]", lambda match: quote(match[0]), uri), parameters)


def add_body(component: Component, name: str, properties: Properties) -> None:
    """Add the body as plain text."""
    text = body_text(properties)
    if len(text) > _BODY_LENGTH:
        properties.problems.append(f"{name} omitted: the text is too long, and is kept only as the body")
    else:
        add_text(component, name, text)


def add_labels(component: Component, properties: Properties, class_name: str = "CLASS") -> None:
    """Add the sensitivity, the categories and the other fields that every Outlook form has."""
    sensitivity = properties.integer(Tag.SENSITIVITY) or (2 if properties.boolean(_PRIVATE) else 0)
    add_text(component, class_name, _CLASSES.get(sensitivity, "PRIVATE"))
    for key, name in _LISTS.items():
        add_text(component, name, *filter(None, properties.texts(key)), separator=",")
    for key, name in _TEXTS.items():
        add_text(component, name, properties.text(key))


def describe(component: Component, properties: Properties, uid: str, *stamps: Key) -> None:
    """Add the properties of every calendar component. DTSTAMP is the first of `stamps` that is set, or the last change."""
    add_text(component, "UID", uid)
    stamp = first_time(properties, *stamps, LAST_MODIFIED, Tag.SUBMIT_TIME, Tag.CREATION_TIME)
    component.add("DTSTAMP", stamp or _UNKNOWN_TIME)
    for name, key in ("CREATED", Tag.CREATION_TIME), ("LAST-MODIFIED", LAST_MODIFIED):
        if moment := properties.time(key):
            component.add(name, moment)
    add_text(component, "SUMMARY", properties.subject())
    add_body(component, "DESCRIPTION", properties)
    add_labels(component, properties)
    if component.name != "VJOURNAL" and (priority := {0: 9, 2: 1}.get(properties.integer(Tag.IMPORTANCE, 1))):
        component.add("PRIORITY", priority)


def add_reminder(component: Component, trigger: str, **parameters: str) -> None:
    """Add an alarm."""
    alarm = Alarm()
    add_text(alarm, "ACTION", "DISPLAY")
    add_text(alarm, "DESCRIPTION", "Reminder")
    add_encoded(alarm, "TRIGGER", trigger, parameters)
    component.add_component(alarm)


def derived_uid(properties: Properties, *keys: Key) -> str:
    """Return a UID for an item that stores none. The subject and `keys` tell it from a copy, which has the same search key."""
    origin = (_SEARCH_KEY,) if properties.binary(_SEARCH_KEY) else (Tag.CREATION_TIME, Tag.BODY)
    values = [properties.subject(), *map(properties.binary, (*origin, *keys))]
    return hashlib.sha256(ascii(values).encode()).hexdigest()[:32]


def _clean(text: str) -> str:
    """Normalize line breaks, and replace the control characters that neither format allows."""
    return _CONTROL.sub(" ", _LINE_BREAK.sub("\n", text))
