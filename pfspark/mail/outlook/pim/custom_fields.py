"""List the user-defined fields of an item as text."""

from __future__ import annotations

import base64
import re
from datetime import datetime, timedelta
from decimal import Decimal
from uuid import UUID

from pfspark.mail.outlook import parts
from pfspark.mail.outlook.items import (
    BINARY,
    BOOLEAN,
    CURRENCY,
    DOUBLE,
    FLOAT,
    FLOATING_TIME,
    GUID,
    INTEGER,
    LONG,
    SHORT,
    STRING8,
    TIME,
    UNICODE,
    ConversionError,
    Item,
    Named,
    Value,
)
from pfspark.mail.outlook.names import PUBLIC_STRINGS
from pfspark.mail.outlook.pim.keys import CATEGORIES, common
from pfspark.mail.outlook.pim.values import DamagedError, Reader, optional
from pfspark.mail.outlook.properties import Properties

_NUMBERS = {SHORT: "h", INTEGER: "i", LONG: "q", FLOAT: "f", DOUBLE: "d"}
_UNSUPPORTED = "its type is not supported"
_SERVER_FIELD = re.compile(r"urn:schemas[:-]|http://schemas\.microsoft\.com/|DAV:")
_FORM_DEFINITION = common(0x850F)


def entities(item: Item, properties: Properties) -> list[bytes]:
    """Return an entity with a line for each field, if there are any. It has no file name, so it reads as part of the body."""
    keys = [key for key in item.keys() if isinstance(key, Named)]  # noqa: SIM118 (an item is no mapping)
    if _FORM_DEFINITION in keys:
        properties.problems.append("the layout and script of the embedded form were not converted")
    lines = []
    for key in sorted(keys, key=lambda key: str(key.name)):
        if key.set == PUBLIC_STRINGS and key != CATEGORIES and not _SERVER_FIELD.match(str(key.name)):
            with optional(properties, f"field {str(key.name)[:100]!r}"):
                if text := "\n".join(_values(properties, key)):
                    lines.append(re.sub(r"\r\n?|\n", "\n    ", f"{key.name}: {text}") + "\n")
    return [parts.disposition("inline", "") + parts.text("plain", "".join(["User-defined fields\n\n", *lines]))] if lines else []


def _values(properties: Properties, key: Named) -> list[str]:
    value = properties.get(key)
    if value is None:
        raise ConversionError(_UNSUPPORTED)
    return [_format(properties, element) for element in value.elements()]


def _format(properties: Properties, value: Value) -> str:
    if value.type in (UNICODE, STRING8):
        return properties.decode(value)
    if value.type == BINARY:
        return base64.b64encode(value.data).decode()
    reader = Reader(value.data)
    if value.type == BOOLEAN:
        return "Yes" if any(value.data[:1]) else "No"
    if value.type in _NUMBERS:
        return str(reader.unpack(_NUMBERS[value.type])[0])
    if value.type == CURRENCY:
        return str(Decimal(reader.unpack("q")[0]) / 10_000)
    if value.type == GUID:
        return str(UUID(bytes_le=reader.take(16)))
    if value.type == TIME:
        return moment.isoformat() if (moment := properties.child(lambda _: value).time(0)) else ""
    if value.type != FLOATING_TIME:
        raise ConversionError(_UNSUPPORTED)
    try:
        return (datetime(1899, 12, 30) + timedelta(seconds=round(reader.unpack("d")[0] * 86400))).isoformat()
    except (OverflowError, ValueError) as error:
        raise DamagedError from error
