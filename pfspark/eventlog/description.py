"""Parse the description of a replication event, whose fields may share a line or span several."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from typing import Any

from pfspark import cntext
from pfspark.errors import CnSetError, EventLogError
from pfspark.eventlog.dates import TIMESTAMP, DateParser
from pfspark.eventlog.event import (
    EMPTY_SET,
    NEW_INCARNATION,
    REMOVED,
    DeletionEntry,
    Event,
    FolderEntry,
    ItemEntry,
    event_id_for,
    from_log_path,
)
from pfspark.eventlog.lines import Lines, split_lines
from pfspark.model.constants import HIERARCHY, MessageType


def _pattern(source: str) -> re.Pattern[str]:
    """Compile a case-insensitive pattern in which `~` stands for optional white space, including line breaks."""
    return re.compile(source.replace("~", r"\s*+"), re.IGNORECASE)


_REF = r"[0-9a-f]++-[0-9a-f]++"
_ROOT = r"(?:NON_)?IPM_SUBTREE"
_LABEL = (
    r"(?:(?:Type|Message~IDs?|RFIs|Folder(?:s|\(s\))?|CN~m(?:in|ax)|CNSET~(?:\(FAI\))?|(?:IDCN|MIDSET)~deleted|Server)~:"
    r'|Database~:?~["“]|For~more~information,)'
)
_ENTRY = rf"(?:\d++\)~FID:|\d++:~{_REF}|\({_REF}\)~{_ROOT})"
_WORD = rf"(?:~(?!{_LABEL}|{_ENTRY})(?P<value>[^\s,]+))?"
# The first token is taken even if malformed, so that it causes an error instead of an empty set.
_PAIRS = rf"(?P<value>(?:[ \t]*+(?!{_LABEL})[^\s,]++(?:,~{_REF})?)?(?:[\s,]*+(?:{_REF}(?:~,~{_REF})?|\{{0\}}))*+)"

OPENING = _pattern(
    r"An~(?:outgoing|(?P<incoming>incoming))~replication~message~was~(?:issued|processed)\.?"
    r"|(?:Outgoing|(?P<received>Incoming))~message~type:?~(?P<type>0x[0-9a-f]+)"
    rf"|A~replica~of~public~folder~\((?P<id>{_REF})\)~(?:(?P<removed>was~removed)|begins~a~new~life)\.?"
)
ITEM_TIME = _pattern(rf"\s:\s(?P<at>{TIMESTAMP})")
_ITEM_NAME = r"~[^\s:]{1,8} : "
_NAME_TO_LINE_END = _pattern(rf"{_ITEM_NAME}(?P<name>.*){ITEM_TIME.pattern}")
_NAME_TO_FIRST_TIME = _pattern(rf"{_ITEM_NAME}(?P<name>(?:(?!\s{_ENTRY})[\s\S])*?){ITEM_TIME.pattern}")
_FIELD_START = _pattern(rf"[, ]*(?:{_LABEL}|{_ENTRY}|{_REF},|{_ROOT}|\{{0\}}|--- :)")
_LINE_END = _pattern(rf"\n|\Z|,? \({_REF}\) {_ROOT}")
_FIELD_END = _pattern(rf"\n|\Z|,?\s(?:{_LABEL}|{_ENTRY})")
_NEXT_FIELD = _pattern(rf"\b(?:{_LABEL}|\d++\)~FID:)")
_GAP = _pattern(r"[\s,.]*")
_BEFORE_PATH = _pattern(rf"~(?={_ROOT})")
_SERVER_NAME = _pattern(r"~/(?:[^\n]*\n){0,4}?[^\n]*?M~D~B\b")
_SERVER = _pattern(r"/CN~=([^/]+)/CN~=~MICROSOFT~PUBLIC~MDB")


def starts_field(line: str) -> bool:
    """Return whether a line starts with a field or list entry of a description."""
    return bool(_FIELD_START.match(line))


def parse_count(text: str) -> int | None:
    """Parse an optional decimal number, or raise ValueError."""
    if text and not (text.isascii() and text.isdigit() and len(text) < 19):
        raise ValueError(f"Invalid value {text!r}. Use a number or nothing")
    return int(text) if text else None


@lru_cache(maxsize=4096)
def shared(text: str) -> str:
    """Return a recent equal string, so that events share their repeated values. Python 3.12 never frees an interned one."""
    return text


class Description:
    """A scanner that assigns every part of one description to a field or to `unrecognized`."""

    def __init__(self, lines: Lines, origins: Mapping[str | int, str], dates: DateParser) -> None:
        self.unrecognized = Lines()
        self._lines, self._origins, self._dates = lines, origins, dates
        self._text = lines.joined()
        # A name may end in a space, so trailing spaces count as padding only if most lines have them.
        self._padded = sum(1 if text.endswith((" ", "\t")) else -1 for text in split_lines(self._text) if text) > 0
        self._position = 0
        self._opened = self._incoming = self._flattened = self._lenient = False
        self._values: dict[str, Any] = {}
        self._subjects: list[tuple[str, str]] = []
        self._folders: list[FolderEntry] = []
        self._items: list[ItemEntry] = []
        self._deleted: list[DeletionEntry] = []

    def parse(self) -> list[Event]:
        """Return one event for each folder that the message is about, or none if it is not a replication event."""
        start = index = 0
        while self._take(_GAP) and self._position < len(self._text):
            start, index = self._position, index + self._text.count("\n", start, self._position)
            number = self._lines.numbers[index]
            try:
                recognized = self._field() if self._opened else self._opening()
            except (CnSetError, ValueError) as error:
                raise EventLogError(f"line {number} of the log: {str(error).splitlines()[0]}") from error
            if not recognized:
                self.unrecognized.add(number, self._rest())
        return self._events() if self._opened else []

    def extract(self, number: int) -> Event:
        """Return an event with the valid fields that occur anywhere in free text, and the first folder that it names."""
        self._flattened, self._lenient = len(self._lines) == 1, True
        while label := _NEXT_FIELD.search(self._text, self._position):
            self._position = label.start()
            with suppress(CnSetError, ValueError):  # The value remains visible in the description.
                self._field()
            self._position = max(self._position, label.end())
        id, path = [*self._subjects, *((folder.id, folder.path) for folder in self._folders), ("", "")][0]
        event = Event(number, id=id, folder=path, **self._values)
        return replace(event, type=event.type.rstrip(".") if event.type.startswith("0x") else "")

    def _events(self) -> list[Event]:
        number = self._values.pop("event", 0)
        event = Event(0, folders=tuple(self._folders), items=tuple(self._items), deleted=tuple(self._deleted), **self._values)
        if not number and event.type not in {*MessageType}:
            if not event.type:
                raise ValueError("The description has no message type. Export the log again with complete descriptions")
            raise ValueError(f"Unknown message type {event.type}. Use one of {', '.join(MessageType)}")
        if event.type in (MessageType.HIERARCHY, MessageType.HIERARCHY_RESPONSE):
            self._subjects = [(HIERARCHY, HIERARCHY)]
        return [
            replace(
                event,
                id=id,
                folder=path,
                event=number or event_id_for(event.type, incoming=self._incoming, hierarchy=id == HIERARCHY),
            )
            for id, path in self._subjects or [("", "")]
        ]

    def _take(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        if match := pattern.match(self._text, self._position):
            self._position = match.end()
        return match

    def _rest(self) -> str:
        """Consume the rest of the line. Names may contain anything, so a label ends it only if line breaks were removed."""
        end = (_FIELD_END if self._flattened else _LINE_END).search(self._text, self._position)
        assert end is not None
        text, self._position = self._text[self._position : end.start()], end.start()
        return text.rstrip() if self._flattened or self._padded else text

    def _set(self, name: str, value: object) -> None:
        if self._values.setdefault(name, shared(value) if isinstance(value, str) else value) != value:
            raise ValueError(f"The event has two values for {name}. Check that the start of the next event is not missing")

    def _opening(self) -> bool:
        match = self._take(OPENING)
        if match is None:
            return False
        self._opened, self._incoming = True, bool(match["incoming"] or match["received"])
        self._flattened = bool(self._text[self._position :].partition("\n")[0].strip())
        if match["type"]:
            self._set("type", match["type"].lower())
        elif match["id"]:
            self._set("event", REMOVED if match["removed"] else NEW_INCARNATION)
            self._subjects.append((self._id(match["id"]), ""))
        return True

    def _field(self) -> bool:
        for pattern, handler in _FIELDS:
            if match := self._take(pattern):
                if handler:
                    handler(self, match.groupdict(""))
                return True
        return False

    def _type(self, parts: dict[str, str]) -> None:
        self._set("type", parts["value"].lower())

    def _message_id(self, parts: dict[str, str]) -> None:
        self._set("message_id", parts["address"].replace("\n", "") or parts["value"])

    def _count(self, parts: dict[str, str]) -> None:
        self._set("rfis" if parts["rfis"] else "message_ids", parse_count(parts["value"]))

    def _database(self, parts: dict[str, str]) -> None:
        self._set("database", parts["value"].replace("\n", " "))

    def _bound(self, parts: dict[str, str]) -> None:
        self._set("cn_min" if parts["min"] else "cn_max", self._id(parts["value"], change_number=True))

    def _cnset(self, parts: dict[str, str]) -> None:
        ranges = cntext.parse_log(" ".join(_pairs(parts["value"])), self._origins)
        self._set("cnset_fai" if parts["fai"] else "cnset", cntext.show(ranges))

    def _deletions(self, parts: dict[str, str]) -> None:
        for pair in _pairs(parts["value"]):
            id, comma, cn = pair.partition(",")
            if not comma:
                raise ValueError(f"Invalid value {pair!r}. Use an id and a number such as 5-2B19,5-38B6, or {EMPTY_SET}")
            self._deleted.append(DeletionEntry(self._id(id), self._id(cn, change_number=True)))

    def _server(self, parts: dict[str, str]) -> None:
        name = _SERVER_NAME.match(self._text, self._position)
        if name and (server := _SERVER.search(name[0].replace("\n", ""))):
            self._position = name.end()
            self._set("server", server[1].strip())
        else:
            self._set("server", self._rest().strip())

    def _subject(self, parts: dict[str, str]) -> None:
        self._subjects.append((parts["id"] and self._id(parts["id"]), self._path() or from_log_path(self._rest().strip())))

    def _folder(self, parts: dict[str, str]) -> None:
        self._folders.append(FolderEntry(self._id(parts["id"]), self._id(parts["parent"]), int(parts["offset"]), self._path()))

    def _path(self) -> str:
        if not self._take(_BEFORE_PATH):
            return ""
        root, separator, names = self._rest().partition("\\")
        if re.fullmatch(_ROOT, root.rstrip(), re.IGNORECASE):
            root = root.rstrip().upper()
        return shared(from_log_path(root + separator + names))

    def _item(self, parts: dict[str, str]) -> None:
        item = ItemEntry(self._id(parts["id"]), self._id(parts["cn"], change_number=True))
        if match := (None if self._flattened else self._take(_NAME_TO_LINE_END)) or self._take(_NAME_TO_FIRST_TIME):
            item = replace(item, name=match["name"].replace("\n", " "), at=self._dates.parse(match["at"]))
        self._items.append(item)

    def _id(self, text: str, change_number: bool = False) -> str:
        """Convert an ID or change number to the form `PFS1:211`. The ID 1-1 denotes the hierarchy (R5)."""
        if not re.fullmatch(_REF, text, re.IGNORECASE):
            raise ValueError(f"Invalid value {text!r}. Use a REPLID and a number in hex such as 5-2B19")
        if text == HIERARCHY and not change_number:
            return HIERARCHY
        replid, counter = (int(digits, 16) for digits in text.split("-"))
        if replid not in self._origins:
            if self._lenient:
                return ""
            known = ", ".join(f"{each:X}" for each in sorted(map(int, self._origins))) or "none"
            raise ValueError(f"Unknown REPLID {replid:X} in {text!r}. Map it with --replid. Known REPLIDs: {known}")
        if not 1 <= counter <= cntext.MAX_CN:
            raise ValueError(f"Invalid value {text!r}. Use a number from 1 to 2^63-1")
        return shared(f"{self._origins[replid]}:{counter}")


def _pairs(text: str) -> Iterator[str]:
    pairs = re.finditer(r"[^\s,]+(?:\s*,\s*[^\s,]+)?", text.replace(EMPTY_SET, " "))
    return ("".join(pair[0].split()).rstrip(".") for pair in pairs if pair[0] != ".")


_FIELDS: list[tuple[re.Pattern[str], Callable[[Description, dict[str, str]], None] | None]] = [
    (_pattern(rf"Type~:{_WORD}"), Description._type),
    (_pattern(rf"Message~ID~:(?:~(?P<address><[^<>\n]*+\n?[^<>\s]*>)|{_WORD})"), Description._message_id),
    (_pattern(rf"(?:Message~IDs|(?P<rfis>RFIs))~:{_WORD}"), Description._count),
    (_pattern(r'Database~:?~["“](?P<value>[^"”\n]*+\n?[^"”\n]*)["”]'), Description._database),
    (_pattern(rf"CN~(?:(?P<min>min)|max)~:{_WORD}"), Description._bound),
    (_pattern(rf"CNSET~(?P<fai>\(FAI\))?~:{_PAIRS}"), Description._cnset),
    (_pattern(rf"IDCN~deleted~:{_PAIRS}"), Description._deletions),
    (_pattern(rf"Server~:(?:~(?!{_LABEL})(?=/|[\w.-]++[ \t]*+(?:\n|\Z)))?"), Description._server),
    (_pattern(rf"Folder(?:s|\(s\))?~:(?:~\((?P<id>{_REF})\))?"), Description._subject),
    (_pattern(rf"\((?P<id>{_REF})\)(?=~{_ROOT})"), Description._subject),
    (_pattern(rf"\d++\)~FID:~(?P<id>{_REF}),~PFID:~(?P<parent>{_REF}),~Offset:~(?P<offset>\d+)"), Description._folder),
    (_pattern(rf"\d++:~(?P<id>{_REF}),~(?P<parent>{_REF}),~(?P<offset>\d+)"), Description._folder),
    (_pattern(rf"\d++:~(?P<id>{_REF}),~(?P<cn>{_REF})"), Description._item),
    (_pattern(r"MIDSET~deleted~:~\{0\}"), None),
    (_pattern(r"For~more~information,~(?:click|see~Help~and~Support~Center~at)~http\S+"), None),
]
"""The pattern and handler of each field. Text without a handler carries no information."""
