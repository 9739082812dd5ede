"""The format-independent form of a log record, and the names that export tools give its fields."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

Line = tuple[int, str]
"""A line number and the text of that line."""

_ALIASES = {
    "id": "eventid event id eventcode ereignisid ereigniskennung",
    "instance": "instanceid",
    "date": "date dateandtime datetime logged timecreated timegenerated datum datumunduhrzeit",
    "written": "timewritten",
    "time": "time zeit uhrzeit",
    "computer": "computer computername machinename",
    "source": "source src eventsource sourcename providername quelle ereignisquelle",
    "description": "description message beschreibung",
    "unused": "logname eventtype type level category eventcategory task taskcategory opcode keyword keywords user username "
    "protokollname ereignistyp ereigniskategorie aufgabenkategorie ebene schlüsselwörter benutzer",
}
_FIELDS = {alias: name for name, aliases in _ALIASES.items() for alias in aliases.split()}
# Windows puts direction marks into formatted dates.
_INVISIBLE = str.maketrans("", "", "\u200e\u200f")


def field_name(label: str) -> str | None:
    """Return the field that a header label or column title stands for, if any."""
    return _FIELDS.get(re.sub(r"[\W_]", "", label).lower())


@dataclass
class Record:
    """One record of any event source. Text between records is a record without a header."""

    line: int
    header: dict[str, str] = field(default_factory=dict)
    body: list[Line] = field(default_factory=list)

    def set(self, name: str, value: str, line: int) -> None:
        """Store a field whose value starts at `line`."""
        if name == "description":
            self.body.extend(enumerate(value.split("\n"), line))
        else:
            self.header[name] = " ".join(value.translate(_INVISIBLE).split())

    @property
    def timestamp(self) -> str:
        """The date and time as written."""
        return f"{self.header.get('date') or self.header.get('written', '')} {self.header.get('time', '')}".strip()

    @property
    def event_id(self) -> str:
        """The event ID as written, or the low 16 bits of the instance ID, which is all that Get-EventLog lists by default."""
        instance = self.header.get("instance", "")
        return self.header.get("id") or (str(int(instance) & 0xFFFF) if re.fullmatch(r"\d{1,10}", instance) else "")
