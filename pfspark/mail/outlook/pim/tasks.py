"""Convert tasks and task requests to VTODO components (MS-OXOTASK)."""

from __future__ import annotations

from datetime import date

from icalendar import Component, Todo

from pfspark.mail.outlook.items import EMBEDDED, ConversionError, Item, Key, Tag
from pfspark.mail.outlook.pim import attendees
from pfspark.mail.outlook.pim.calendars import Calendar
from pfspark.mail.outlook.pim.classes import Kind, kind_of, message_class
from pfspark.mail.outlook.pim.components import add_reminder, add_text, derived_uid, describe
from pfspark.mail.outlook.pim.keys import REMINDER_SET, common, task
from pfspark.mail.outlook.pim.recurrence import read_pattern
from pfspark.mail.outlook.pim.values import Reader, first_time, nearest_day, optional
from pfspark.mail.outlook.properties import Properties

_STATUS, _PROGRESS, _START, _DUE, _COMPLETED, _COMPLETE = map(task, (0x8101, 0x8102, 0x8104, 0x8105, 0x810F, 0x811C))
_IS_LAST, _RECURRENCE, _RECURRING = map(task, (0x8109, 0x8116, 0x8126))
_REMINDER_TIME, _SIGNAL_TIME, _GLOBAL_ID = map(common, (0x8502, 0x8560, 0x8519))
_STATUSES = {0: "NEEDS-ACTION", 1: "IN-PROCESS", 2: "COMPLETED", 3: "NEEDS-ACTION", 4: "NEEDS-ACTION"}
_OUTLOOK_STATUSES = {3: "WAITING", 4: "DEFERRED"}
_TEXTS: dict[Key, str] = {task(0x811F): "X-OUTLOOK-OWNER", task(0x8121): "X-OUTLOOK-ASSIGNER"}
_MINUTES: dict[Key, str] = {task(0x8110): "X-OUTLOOK-ACTUAL-MINUTES", task(0x8111): "X-OUTLOOK-ESTIMATED-MINUTES"}
_RESPONSES = {"accept": "ACCEPTED", "decline": "DECLINED", "update": "ACCEPTED"}


def single_task(item: Item, properties: Properties) -> Calendar:
    """Convert a task."""
    calendar = Calendar()
    attendees.add_invited(_add_todo(calendar, properties), item, properties)
    return calendar


def task_request(item: Item, properties: Properties) -> Calendar:
    """Convert a task request, response or update, which has the task as its first attachment."""
    response = _RESPONSES.get(message_class(properties).split(".")[2])
    calendar = Calendar("REPLY" if response else "REQUEST")
    missing = ConversionError("the task is not attached")
    if not item.attachment_count():
        raise missing
    with item.attachment(0) as attachment:
        if properties.child(attachment.get).integer(Tag.ATTACHMENT_METHOD) != EMBEDDED:
            raise missing
        with attachment.embedded() as inner:
            if kind_of(properties.child(inner.get)) is not Kind.TASK:
                raise missing
            todo = _add_todo(calendar, properties.child(inner.get))
    if response:
        attendees.add_response(todo, item, properties, response)
    else:
        attendees.add_invited(todo, item, properties)
    return calendar


def _add_todo(calendar: Calendar, properties: Properties) -> Component:
    todo = Todo()
    describe(todo, properties, properties.binary(_GLOBAL_ID).hex().upper() or derived_uid(properties, _START, _DUE))
    status = 2 if properties.boolean(_COMPLETE) else properties.integer(_STATUS)
    add_text(todo, "STATUS", _STATUSES.get(status, ""))
    add_text(todo, "X-OUTLOOK-STATUS", _OUTLOOK_STATUSES.get(status, ""))
    progress = properties.real(_PROGRESS) or 0.0
    if 0 <= progress <= 1 and status in _STATUSES:
        todo.add("PERCENT-COMPLETE", 100 if status == 2 else round(100 * progress))
    else:
        properties.problems.append("task progress omitted: the stored data is damaged")
    if completed := properties.time(_COMPLETED):
        todo.add("COMPLETED", completed)
    for key, name in _TEXTS.items():
        add_text(todo, name, properties.text(key))
    for key, name in _MINUTES.items():
        add_text(todo, name, str(properties.integer(key) or ""))
    start, due = (nearest_day(moment) if moment else None for moment in map(properties.time, (_START, _DUE)))
    if start and due and due < start:
        properties.problems.append("start date omitted: it is after the due date")
        start = None
    # Outlook leaves the pattern on the completed copies of a recurring task.
    if properties.boolean(_RECURRING) and not properties.boolean(_IS_LAST):
        with optional(properties, "recurrence"):
            todo.add("RRULE", _rule(properties, start or due))
            start = start or due  # a rule requires DTSTART
    if start == due:  # DUE must be later than DTSTART (RFC 5545, 3.8.2.3)
        start, due = (start, None) if "RRULE" in todo else (None, due)
    for name, day in ("DTSTART", start), ("DUE", due):
        if day:
            calendar.add_local(todo, name, day)
    if properties.boolean(REMINDER_SET) and (reminder := first_time(properties, _REMINDER_TIME, _SIGNAL_TIME)):
        add_reminder(todo, f"{reminder:%Y%m%dT%H%M%S}Z", VALUE="DATE-TIME")
    calendar.components.append(todo)
    return todo


def _rule(properties: Properties, current: date | None) -> dict[str, object]:
    """Return the rule for the occurrences from the current one on."""
    pattern = read_pattern(Reader(properties.binary(_RECURRENCE)))
    if not current or not pattern.includes(current) or (pattern.end and pattern.end < current):
        raise ConversionError("the task's dates do not follow its pattern")
    if pattern.end:
        return pattern.rule() | {"UNTIL": pattern.end}
    return pattern.rule() | ({"COUNT": pattern.count} if pattern.count else {})
