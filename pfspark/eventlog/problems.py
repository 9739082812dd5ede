"""Recognize replication errors and warnings, whose descriptions are free text in any language."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from itertools import islice

from pfspark.eventlog.dates import DateParser
from pfspark.eventlog.description import Description
from pfspark.eventlog.event import INCOMING_ERROR, ROUTINE_IDS, Event, Level
from pfspark.eventlog.lines import Lines
from pfspark.eventlog.records import Record

_KNOWN_IDS = {3044, 3079, 3084, 3085, 3086, INCOMING_ERROR, 3092, 3093, 3094}
"""The errors in KB 272999, Q177673, Q258056, KB 898785, KB 936000 and Q177251. Exchange logs some of them as information."""
_REPLICATION_RANGE = range(3000, 3100)
_ERROR_WORD = r"(?:error|fehler|erreur|errore|erro|fout|ошибка|エラー|错误)"
_REPLICATION = re.compile(r"r[eé]pli[ck]|реплик|レプリケーション|复制", re.IGNORECASE)
_ERROR = re.compile(_ERROR_WORD, re.IGNORECASE)
_WORDINGS = {
    id: re.compile(wording.replace(" ", r"\s+"), re.IGNORECASE)
    for id, wording in {
        3079: r"Unexpected replication thread error",
        3085: r"Error \S+ occurred while generating an outgoing replication message",
        INCOMING_ERROR: r"Error \S+ occurred while processing an incoming replication message",
        3092: r"Error \S+ occurred while processing a replication event",
    }.items()
}
_CODE = re.compile(rf"{_ERROR_WORD}(?:\s*code)?[\s:(]*(0x[0-9a-f]+|-?\d+)\b(?!-)", re.IGNORECASE)
# A failure HRESULT or a database error. The message types 0x80000002 and 0x80000004 and property tags are neither.
_BARE_CODE = re.compile(r"(?<!property\s)\b(0x(?:800[47]|ffff)[0-9a-f]{4})\b", re.IGNORECASE)
_DATABASE = re.compile(r'(?:Store|Datenbank|Informationsspeicher(?: für Öffentliche Ordner)?)\s+["“„]([^"“”]+)["“”]', re.I)
_GERMAN_LABELS = {"typ": "Type", "nachrichten-id": "Message ID", "nachrichtenkennung": "Message ID", "ordner": "Folder"}
_GERMAN_LABEL = re.compile(rf"^(?:{'|'.join(_GERMAN_LABELS)})(?=:)", re.IGNORECASE | re.ASCII)


def id_by_wording(text: str) -> int | None:
    """Return the usual event ID if a text starts like the English description of a known error."""
    return next((id for id, wording in _WORDINGS.items() if wording.match(text)), None)


def problem_id(record: Record) -> int | None:
    """Return the event ID of a record if it is a replication error or warning.

    A record from another source than `MSExchangeIS` never is. Any other is one if:

    - it has a known ID or English wording of an error, or a category such as `Replication Errors`, whatever its level, or
    - it names its source, has a replication category or an ID from 3000 to 3099, and its level is error or warning. In an export
      without levels, it counts unless its ID is that of an ordinary message or a replica removal.
    """
    source, category = record.header.get("source", ""), record.header.get("category", "")
    if source and "msexchangeis" not in source.lower():
        return None
    usual_id = id_by_wording(" ".join(line for _, line in islice(record.body, 5)).lstrip())
    if not re.fullmatch(r"[0-9]{1,10}", record.event_id):
        return usual_id
    id, level = int(record.event_id), record.header.get("level")
    in_category = _REPLICATION.search(category)
    if usual_id or id in _KNOWN_IDS or (in_category and _ERROR.search(category)):
        return id
    # Other services use these IDs and similar categories, so the weaker signs need the source.
    if not source or not (in_category or id in _REPLICATION_RANGE):
        return None
    return id if level in (Level.ERROR, Level.WARNING) or (level is None and id not in ROUTINE_IDS) else None


def read_problem(record: Record, id: int, origins: Mapping[str | int, str]) -> Event:
    """Return an error or warning with its whole description and the fields that can be extracted from it."""
    event = Description(_with_english_labels(_description(record)), origins, DateParser(None)).extract(id)
    text = _description(record).joined()
    # Folder and database names can contain anything, so the code is not searched in them.
    prose = re.sub(r'(?i)IPM_SUBTREE.*|"[^"]*"', "", text)
    code, database = _CODE.search(prose) or _BARE_CODE.search(prose), _DATABASE.search(text)
    return replace(
        event,
        level=record.header.get("level", Level.UNKNOWN.value),
        category=record.header.get("category", ""),
        error_code=code[1].lower() if code else "",
        database=event.database or (database[1].replace("\n", " ") if database else ""),
        description=text,
    )


def _description(record: Record) -> Lines:
    """Return a new copy of the description at each call, so that a long one is not held in several forms at once."""
    return Lines((number, line.strip()) for number, line in record.body if line.strip()) or Lines(enumerate(record.data))


def _with_english_labels(lines: Lines) -> Lines:
    return Lines((number, _GERMAN_LABEL.sub(lambda label: _GERMAN_LABELS[label[0].lower()], line)) for number, line in lines)
