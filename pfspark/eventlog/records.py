"""The format-independent form of a log record, and the names that export tools give its fields."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from functools import lru_cache

from pfspark.eventlog.event import Level
from pfspark.eventlog.lines import Lines

_ALIASES = {
    "id": "eventid event id eventcode ereignisid ereigniskennung",
    "instance": "instanceid",
    "date": "date dateandtime datetime logged timecreated timegenerated datum datumunduhrzeit",
    "written": "timewritten",
    "time": "time zeit uhrzeit",
    "computer": "computer computername machinename",
    "source": "source src eventsource sourcename providername quelle ereignisquelle",
    "description": "description message beschreibung",
    "level": "eventtype type level leveldisplayname entrytype ereignistyp typ ebene",
    "category": "category eventcategory task taskcategory taskdisplayname ereigniskategorie aufgabenkategorie kategorie",
    "unused": "logname opcode keyword keywords user username protokollname schlüsselwörter benutzer",
}
_FIELDS = {alias: name for name, aliases in _ALIASES.items() for alias in aliases.split()}
# CSV exports of any language are read by position. XML and PowerShell give the level as a number.
_LEVELS = {
    Level.ERROR: re.compile(r"[12]$|err|[ck]riti|fehler|fout|ошибка|エラー|错误", re.IGNORECASE),
    Level.WARNING: re.compile(r"3$|warn|a[dv]?vert|avviso|aviso|waarsch|предупр|警告", re.IGNORECASE),
    Level.INFORMATION: re.compile(r"[45]$|info|succ|verbose|сведения|уведомл|情報|信息", re.IGNORECASE),
}
_NO_CATEGORY = re.compile(r"\(?\d*\)?|None|N/A|Keine", re.IGNORECASE)
# Windows puts direction marks into formatted dates.
_INVISIBLE = str.maketrans("", "", "\u200e\u200f")


@lru_cache(maxsize=256)
def field_name(label: str) -> str | None:
    """Return the field that a header label or column title stands for, if any."""
    return _FIELDS.get(re.sub(r"[\W_]", "", label).lower())


@dataclass
class Record:
    """One record of any event source. Text between records is a record without a header."""

    line: int
    header: dict[str, str] = field(default_factory=dict)
    body: Lines = field(default_factory=Lines)
    data: list[str] = field(default_factory=list)
    """The values that Windows inserts into the description, which an XML export has even if it lacks the description."""

    def set(self, name: str, value: str, line: int) -> None:
        """Store a field whose value starts at `line`."""
        if name == "description":
            self.body.add(line, value)
            return
        value = " ".join(value.translate(_INVISIBLE).split())
        if name == "data":
            self.data.extend([value] if value else [])
        elif name == "level":
            if level := next((level for level, pattern in _LEVELS.items() if pattern.match(value)), None):
                self.header[name] = level.value
        elif name != "category" or not _NO_CATEGORY.fullmatch(value):
            self.header[name] = value

    @property
    def timestamp(self) -> str:
        """The date and time as written."""
        return f"{self.header.get('date') or self.header.get('written', '')} {self.header.get('time', '')}".strip()

    @property
    def event_id(self) -> str:
        """The event ID as written, or the low 16 bits of the instance ID, which is all that Get-EventLog lists by default."""
        instance = self.header.get("instance", "")
        return self.header.get("id") or (str(int(instance) & 0xFFFF) if re.fullmatch(r"\d{1,10}", instance) else "")
