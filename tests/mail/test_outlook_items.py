"""Conversion of Outlook contacts, calendar items and forms. icalendar writes the results, and vobject reads them back."""

import email
import email.policy
import random
import subprocess
import sys
from datetime import UTC, date, datetime, timedelta
from itertools import count, islice
from struct import pack
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
import vobject

from pfspark.errors import MailError
from pfspark.mail.outlook import pim, read_msg, read_pst
from pfspark.mail.outlook.items import CURRENCY, STRING8, Named, Tag, Value
from tests.mail import outlook_structures as stored
from tests.mail.outlook_files import Folder, Message, msg_bytes, pst_bytes
from tests.mail.outlook_structures import (
    DAILY,
    DAY,
    FR,
    MO,
    MONTH,
    MONTH_END,
    MONTH_NTH,
    MONTHLY,
    SA,
    SU,
    TH,
    TU,
    WE,
    WEEK,
    WEEKLY,
    YEARLY,
)


def property_set(guid):
    return lambda name: Named(UUID(guid if "-" in guid else f"{guid}-0000-0000-c000-000000000046"), name)


appointment, task, address, common, log, note, public, meeting = map(
    property_set,
    ["00062002", "00062003", "00062004", "00062008", "0006200a", "0006200e", "00020329", "6ed8da90-450b-101b-98da-00aa003f1305"],
)
START, END, ALL_DAY, RECURRENCE, REPLACED = map(appointment, (0x820D, 0x820E, 0x8215, 0x8216, 0x8228))
OLD_ZONE, START_ZONE, END_ZONE, SERIES_ZONE = map(appointment, (0x8233, 0x825E, 0x825F, 0x8260))
TEXT = 'Grüße, "Ida"; C:\\New\\north\nEND:VEVENT\n' + "📎" * 40
# The names are invented, so that the reader has to use the rules in the file.
ZONES = {
    "Europe/Berlin": stored.zone("Central", {2007: stored.rule(60, (3, 5, 2), (10, 5, 3))}),
    "America/New_York": stored.zone(
        "East", {2006: stored.rule(-300, (4, 1, 2), (10, 5, 2)), 2007: stored.rule(-300, (3, 2, 2), (11, 1, 2))}
    ),
    "Australia/Sydney": stored.zone("South", {2008: stored.rule(600, (10, 1, 2), (4, 1, 3))}),
    "Europe/Moscow": stored.zone("Abolished", {2010: stored.rule(180, (3, 5, 2), (10, 5, 3)), 2012: stored.rule(240)}),
    "Asia/Kolkata": stored.zone("Fixed", {1601: stored.rule(330)}),
}
BERLIN = ZONES["Europe/Berlin"]
MONDAYS = stored.pattern(WEEKLY, WEEK, 1, [MO], date(2009, 3, 16), count=4)
IDA = {Tag.SENDER_NAME: "Ida", Tag.SENDER_ADDRESS: "ida@example.org"}


def utc(*fields):
    return datetime(*fields, tzinfo=UTC)


def item(kind, properties, recipients=(), attachments=(), attached_as=None):
    return Message(
        {Tag.MESSAGE_CLASS: kind, Tag.SUBJECT: "Review", **properties}, [*recipients], [*attachments], attached_as or {}
    )


def event(properties, kind="IPM.Appointment", **rest):
    return item(kind, {START: utc(2009, 3, 16, 9), END: utc(2009, 3, 16, 10), **properties}, **rest)


def recurring(dates, *changes, attachments=(), **times):
    properties = {RECURRENCE: stored.series(dates, *changes, **times), SERIES_ZONE: BERLIN, Tag.BODY: "Agenda"}
    return event(properties, attachments=attachments)


def occurrence(start, properties, attachments=()):
    kind = "IPM.OLE.CLASS.{00061055-0000-0000-C000-000000000046}"
    return item(kind, properties, attachments=attachments, attached_as={0x7FFD: 2, 0x7FFB: start.replace(tzinfo=UTC)})


def person(name, mailbox, kind=1, flags=1, status=0):
    return {Tag.DISPLAY_NAME: name, Tag.ADDRESS: mailbox, Tag.RECIPIENT_TYPE: kind, 0x5FFD: flags, 0x5FFF: status}


def file(name, data, extra=None):
    return {Tag.ATTACHMENT_METHOD: 1, Tag.FILENAME: name, Tag.ATTACHMENT_DATA: data, **(extra or {})}


class Result:
    def __init__(self, converted):
        self.raw, self.problem = converted.raw, converted.problem
        self.message = email.message_from_bytes(converted.raw, policy=email.policy.default)
        assert not any(part.defects for part in self.message.walk())

    def parts(self, media_type):
        return [part for part in self.message.walk() if part.get_content_type() == media_type]

    @property
    def card(self):
        (part,) = self.parts("text/vcard")
        return vobject.readOne(part.get_content(), validate=True)

    @property
    def calendar(self):
        part = self.parts("text/calendar")[-1]

        calendar = vobject.readOne(part.get_content(), validate=True)
        assert calendar.method.value == part.get_param("method")
        return calendar

    @property
    def starts(self):
        return list(islice(self.calendar.vevent.getrruleset(), 40))


@pytest.fixture
def convert(request, tmp_path):
    numbers = count()

    def convert(message, problem=None):
        path = tmp_path / f"{next(numbers)}.{getattr(request, 'param', 'msg')}"
        path.write_bytes(msg_bytes(message) if path.suffix == ".msg" else pst_bytes(Folder("Top", [message])))
        (converted,) = [read_msg(path)] if path.suffix == ".msg" else read_pst(path, ())
        if problem is not ...:
            assert problem in (converted.problem or "") if problem else converted.problem is None, converted.problem
        return Result(converted)

    return convert


both_formats = pytest.mark.parametrize("convert", ["msg", "pst"], indirect=True)


def values(component, name):
    return [line.value for line in component.contents.get(name, [])]


def typed(component, name):
    return [(",".join(line.params.get("TYPE", [])), line.value) for line in component.contents[name]]


@both_formats
def test_contact_fields_are_read_back(convert):
    photo = b"\xff\xd8" + bytes(range(256))
    properties = {
        Tag.DISPLAY_NAME: "Dr. Ida Berg, Jr.", 0x3A11: "Berg; von", 0x3A06: "Ida", 0x3A44: "M.", 0x3A45: "Dr.", 0x3A05: "Jr.",
        0x3A16: "North, Inc.", 0x3A18: "R;D", 0x3A17: "Buyer", Tag.BODY: TEXT.replace("\n", "\r\n"), 0x0036: 2,
        0x3A08: "+1 555 0100", 0x3A1C: "+1 555 0101", 0x3A25: "+1 555 0102", 0x3A58: ["Ann", "Bo"],
        address(0x8083): "/o=North/cn=ida", address(0x8084): "ida@example.org", address(0x8093): "ida@example.net",
        address(0x80A3): "Ida@+1 555 0102", address(0x8045): "1 Main St\r\nFloor 2", address(0x8046): "Oslo",
        address(0x8048): "0150", address(0x8049): "Norway", 0x3A59: "Bergen", 0x3A5E: "7", address(0x8022): 1,
        0x3A27: "Bergen", 0x3A51: "https://example.org/a", address(0x802B): "https://example.org/a",
        public("Keywords"): ["Key, account", "Red"], 0x3A41: utc(2001, 6, 8, 22),
    }  # fmt: skip
    message = item("IPM.Contact.Customer", properties, attachments=[file("ContactPicture.jpg", photo, {0x7FFF: True})])
    result = convert(message)
    card, name = result.card, result.card.n.value
    assert result.parts("text/vcard")[0].get_filename() == "contact.vcf"
    assert (name.family, name.given, name.additional, name.prefix, name.suffix) == ("Berg; von", "Ida", "M.", "Dr.", "Jr.")
    assert (card.fn.value, card.org.value, card.title.value) == ("Dr. Ida Berg, Jr.", ["North, Inc.", "R;D"], "Buyer")
    assert typed(card, "tel") == [("WORK,VOICE", "+1 555 0100"), ("CELL,VOICE", "+1 555 0101"), ("HOME,FAX", "+1 555 0102")]
    assert typed(card, "email") == [("INTERNET,PREF", "ida@example.org"), ("INTERNET", "ida@example.net")]
    assert typed(card, "adr") == [
        ("WORK", vobject.vcard.Address("1 Main St\nFloor 2", "Oslo", code="0150", country="Norway")),
        ("HOME,PREF", vobject.vcard.Address(city="Bergen", box="7")),
    ]
    assert (card.note.value, card.photo.value, card.categories.value) == (TEXT, photo, ["Key, account", "Red"])
    assert (values(card, "url"), values(card, "x-ms-child")) == (["https://example.org/a"], ["Ann", "Bo"])
    assert values(card, "x-outlook-address") == ["Ida@+1 555 0102"]
    assert (card.x_ms_anniversary.value, values(card, "class")) == ("2001-06-09", ["PRIVATE"])
    assert convert(message).raw == result.raw


def test_every_phone_number_is_kept(convert):
    tags = [0x3A00 + low for low in bytes.fromhex("02 08 09 1a 1b 1c 1d 1e 1f 21 23 24 25 2c 2d 2e 2f 4b 57")]
    card = convert(item("IPM.Contact", {tag: str(tag) for tag in tags})).card
    assert sorted(map(int, values(card, "tel"))) == tags


@pytest.mark.parametrize("hours", [-10, -5, 0, 1, 5.5, 12, 13, -(11 + 59 / 60)])
def test_birthday_and_all_day_event_keep_their_day_in_every_zone(convert, hours):
    midnight = utc(1970, 3, 1) - timedelta(hours=hours)
    assert convert(item("IPM.Contact", {0x3A42: midnight})).card.bday.value == "1970-03-01"
    vevent = convert(event({START: midnight, END: midnight + timedelta(days=2), ALL_DAY: True})).calendar.vevent
    assert (vevent.dtstart.value, vevent.dtend.value) == (date(1970, 3, 1), date(1970, 3, 3))


def test_all_day_event_uses_its_stored_zone(convert):
    zone = stored.zone("Far east", {1601: stored.rule(14 * 60)})
    message = event({START: utc(2009, 3, 1, 10), END: utc(2009, 3, 2, 10), ALL_DAY: True, START_ZONE: zone})
    assert convert(message).calendar.vevent.dtstart.value == date(2009, 3, 2)


@both_formats
@pytest.mark.parametrize("as_stream", [False, True])
def test_distribution_list_members(convert, as_stream):
    members = [
        (stored.wrapped(0xC3, bytes(70)), stored.one_off("Berg, Ida: Оптом", "ida@example.org")),
        (stored.wrapped(0, stored.one_off("Jörg", "j@example.org", encoding="cp1252")), b""),
        (stored.wrapped(0xB5, bytes(30)), stored.one_off("Tom", "/o=North/cn=tom", "EX")),
        (stored.wrapped(0xB4, bytes(70)), stored.one_off("Sales", "Unknown", "MAPIPDL")),
    ]
    entries, copies = map(list, zip(*members, strict=True))
    properties = (
        {address(0x8064): stored.member_stream(members)} if as_stream else {address(0x8055): entries, address(0x8054): copies}
    )
    card = convert(item("IPM.DistList", {address(0x8053): "Team", **properties}), "no address for 1 of the members").card
    assert (card.version.value, card.kind.value, card.fn.value) == ("4.0", "group", "Team")
    assert (values(card, "class"), values(card, "x-class")) == ([], ["PUBLIC"])
    assert [(member.cn_param, member.value) for member in card.member_list] == [
        ("Berg, Ida: Оптом", "mailto:ida@example.org"),
        ("Jörg", "mailto:j@example.org"),
        ("Tom", "invalid:nomail"),
        ("Sales", "invalid:nomail"),
    ]
    assert card.member_list[2].params["X-OUTLOOK-ADDRESS"] == ["/o=North/cn=tom"]


def test_members_beyond_the_declared_count_are_reported(convert):
    stream = stored.member_stream([(b"", stored.one_off("Ida", "ida@example.org"))] * 2)
    result = convert(item("IPM.DistList", {address(0x8064): stream[:12] + b"\1" + stream[13:]}), "members omitted")
    assert values(result.card, "member") == ["mailto:ida@example.org"]


@both_formats
def test_meeting_fields_are_read_back(convert):
    identifier = stored.global_id(b"series")
    properties = {
        Tag.SUBJECT: "Plan; north, south", Tag.BODY: TEXT, appointment(0x8208): "\\\\Server\\New", appointment(0x8205): 3,
        appointment(0x8201): 2, common(0x8503): True, common(0x8501): 30, 0x0036: 3, Tag.IMPORTANCE: 2, 0x0063: True,
        meeting(3): identifier, meeting(0x1A): utc(2009, 3, 1), START_ZONE: BERLIN, END_ZONE: ZONES["America/New_York"],
    }  # fmt: skip
    recipients = [
        person("Ida", "ida@example.org", flags=3),
        person('Vale, Tom "T"\r\n;:', "tom@example.org", status=3),
        person("Ann", "ann@example.org", 2, status=4),
        person("Hall B", "/o=North/cn=hall", 3),
    ]
    calendar = convert(event(properties, "IPM.Appointment.Room", recipients=recipients)).calendar
    vevent = calendar.vevent
    assert (calendar.method.value, vevent.uid.value, vevent.sequence.value) == ("PUBLISH", identifier.hex().upper(), "2")
    assert (vevent.summary.value, vevent.description.value, vevent.location.value) == (
        "Plan; north, south",
        TEXT,
        "\\\\Server\\New",
    )
    assert [line.value.isoformat() for line in (vevent.dtstart, vevent.dtend, vevent.dtstamp)] == [
        "2009-03-16T10:00:00+01:00", "2009-03-16T06:00:00-04:00", "2009-03-01T00:00:00+00:00",
    ]  # fmt: skip
    assert (vevent.transp.value, vevent.x_microsoft_cdo_busystatus.value) == ("OPAQUE", "OOF")
    assert (values(vevent, "class"), vevent.priority.value) == (["CONFIDENTIAL"], "1")
    assert vevent.valarm.trigger.value == timedelta(minutes=-30)
    assert vevent.organizer.value == "mailto:ida@example.org"
    assert [(line.value, line.role_param, line.params.get("PARTSTAT")) for line in vevent.attendee_list] == [
        ("mailto:tom@example.org", "REQ-PARTICIPANT", ["ACCEPTED"]),
        ("mailto:ann@example.org", "OPT-PARTICIPANT", ["DECLINED"]),
        ("invalid:nomail", "NON-PARTICIPANT", None),
    ]
    assert vevent.attendee.cn_param == "Vale, Tom ^'T^'^n;:"  # RFC 6868, which vobject leaves encoded


@pytest.mark.integration
@pytest.mark.parametrize(
    ("name", "start"),
    [
        ("Europe/Berlin", date(2009, 3, 16)),
        ("America/New_York", date(2006, 9, 4)),
        ("Australia/Sydney", date(2009, 3, 16)),
        ("Europe/Moscow", date(2010, 3, 15)),
        ("Europe/Moscow", date(2012, 3, 12)),
        ("Asia/Kolkata", date(2009, 3, 16)),
    ],
)
def test_times_agree_with_the_time_zone_database(convert, name, start):
    expected = [datetime(*start.timetuple()[:3], 10, tzinfo=ZoneInfo(name)) + timedelta(weeks=n) for n in range(36)]
    dates = stored.pattern(WEEKLY, WEEK, 1, [MO], start, until=expected[-1].date())
    starts = convert(event({RECURRENCE: stored.series(dates), SERIES_ZONE: ZONES[name]})).starts
    assert [moment.isoformat() for moment in starts] == [moment.isoformat() for moment in expected]
    for moment in expected[::7]:
        single = convert(item("IPM.Appointment", {START: moment, START_ZONE: ZONES[name]}))
        assert single.calendar.vevent.dtstart.value.isoformat() == moment.isoformat()


@pytest.mark.parametrize("hour", [0, 1, 2])
def test_time_in_the_repeated_hour_keeps_its_instant(convert, hour):
    start = utc(2009, 10, 25, hour, 30)
    assert (
        convert(item("IPM.Appointment", {START: start, START_ZONE: BERLIN})).calendar.vevent.dtstart.value.astimezone(UTC)
        == start
    )


def test_old_zone_structure_overrides_a_definition_that_disagrees(convert):
    old = {OLD_ZONE: stored.rule(0, (3, 5, 1), (10, 5, 2), padding=2), appointment(0x8234): '(GMT) Dublin, "London"; 1:00'}
    starts = convert(event({RECURRENCE: stored.series(MONDAYS), SERIES_ZONE: BERLIN, **old})).starts
    assert [moment.astimezone(UTC).hour for moment in starts] == [10, 10, 9, 9]


@pytest.mark.parametrize(
    ("arguments", "options", "expected"),
    [
        ((DAILY, DAY, 3 * 1440, []), {}, "2009-02-26 2009-03-01 2009-03-04"),
        ((DAILY, WEEK, 1, [MO | TU | WE | TH | FR]), {}, "2009-02-26 2009-02-27 2009-03-02"),
        ((WEEKLY, WEEK, 2, [SU | TU]), {"week_start": 0}, "2009-03-03 2009-03-15 2009-03-17"),
        ((WEEKLY, WEEK, 2, [SU | TU]), {"week_start": 1}, "2009-03-03 2009-03-08 2009-03-17"),
        ((MONTHLY, MONTH, 2, [15]), {}, "2009-11-15 2010-01-15 2010-03-15"),
        ((MONTHLY, MONTH, 1, [29]), {}, "2009-01-29 2009-02-28 2009-03-29"),
        ((MONTHLY, MONTH, 1, [30]), {}, "2008-01-30 2008-02-29 2008-03-30"),
        ((MONTHLY, MONTH, 1, [31]), {}, "2009-02-28 2009-03-31 2009-04-30"),
        ((MONTHLY, MONTH_END, 1, [31]), {}, "2009-01-31 2009-02-28 2009-03-31"),
        ((MONTHLY, MONTH_NTH, 1, [TU, 2]), {}, "2009-03-10 2009-04-14 2009-05-12"),
        ((MONTHLY, MONTH_NTH, 1, [FR, 5]), {}, "2009-03-27 2009-04-24 2009-05-29"),
        ((MONTHLY, MONTH_NTH, 1, [MO | TU | WE | TH | FR, 5]), {}, "2009-01-30 2009-02-27 2009-03-31"),
        ((MONTHLY, MONTH_NTH, 3, [SA | SU, 3]), {}, "2008-02-09 2008-05-10 2008-08-09"),
        ((YEARLY, MONTH, 12, [29]), {}, "2011-02-28 2012-02-29 2013-02-28"),
        ((YEARLY, MONTH, 24, [19]), {"calendar": 3}, "2009-04-19 2011-04-19 2013-04-19"),
        ((YEARLY, MONTH_NTH, 12, [TH, 4]), {}, "2009-11-26 2010-11-25 2011-11-24"),
    ],
)
def test_recurrence_patterns(convert, arguments, options, expected):
    days = list(map(date.fromisoformat, expected.split()))
    for end in {"count": 3}, {"until": days[-1]}, {}:
        starts = convert(recurring(stored.pattern(*arguments, days[0], **options, **end), start=1410, end=1500)).starts
        assert [moment.date() for moment in starts[: None if end else 3]] == days
        assert len(starts) == (3 if end else 40)


def test_weekly_series_with_literal_bytes(convert):
    data = bytes.fromhex(
        "04300430 0b200100 0000c021 00000100 00000000 00003200 00002220 00000c00 00000000 00000100 0000a096 bc0c0100 0000a096"
        "bc0c8020 bc0c20ad bc0c0630 00000930 00005802 00007602 00000100 3499bc0c 5299bc0c f898bc0c 1000 0200 0100 42"
    )
    result = convert(event({RECURRENCE: data, SERIES_ZONE: BERLIN}))
    assert [f"{moment:%d %H}" for moment in result.starts] == [
        f"{day:02} 10" for day in (26, 29, 30, 2, 5, 6, 9, 12, 13, 16, 19, 20)
    ]
    changed = result.calendar.vevent_list[1]
    assert (changed.location.value, changed.dtend.value.isoformat()) == ("B", "2007-04-16T11:30:00+02:00")


@both_formats
def test_deleted_and_modified_occurrences(convert):
    days = [date(2009, 3, 23), date(2009, 3, 30), date(2009, 4, 6)]
    moved, own = datetime(2009, 3, 31, 14), datetime(2009, 4, 6, 10)
    message = recurring(
        stored.pattern(WEEKLY, WEEK, 1, [MO], date(2009, 3, 16), count=4, deleted=days),
        stored.modified(datetime(2009, 3, 30, 10), moved, moved + timedelta(hours=2), subject="Отчёт", location="B", busy=0),
        stored.modified(own, own, own + timedelta(hours=1), attachment=1, flags=0x200),
        attachments=[occurrence(moved, {Tag.IMPORTANCE: 2}), occurrence(own, {Tag.BODY: "Own"}, [file("notes.txt", b"kept")])],
    )
    result = convert(message)
    assert [moment.day for moment in result.starts] == [16, 30, 6]
    master, first, second = result.calendar.vevent_list
    assert master.uid.value == first.uid.value == second.uid.value
    assert [line.value.isoformat() for line in (first.recurrence_id, first.dtstart, first.dtend)] == [
        "2009-03-30T10:00:00+02:00", "2009-03-31T14:00:00+02:00", "2009-03-31T16:00:00+02:00",
    ]  # fmt: skip
    assert (first.summary.value, first.location.value, first.transp.value, first.priority.value) == (
        "Отчёт",
        "B",
        "TRANSPARENT",
        "1",
    )
    assert (first.description.value, second.description.value, second.summary.value) == ("Agenda", "Own", "Review")
    (kept,) = result.parts("message/rfc822")
    assert [part.get_content() for part in kept.walk() if part.get_filename() == "notes.txt"] == [b"kept"]


def test_all_day_series_with_a_timed_occurrence(convert):
    dates = stored.pattern(DAILY, DAY, 1440, [], date(2009, 3, 28), until=date(2009, 3, 31), deleted=[date(2009, 3, 29)])
    change = stored.modified(datetime(2009, 3, 30), datetime(2009, 3, 30, 9), datetime(2009, 3, 30, 10), all_day=0)
    result = convert(event({RECURRENCE: stored.series(dates, change, start=0, end=1440), ALL_DAY: True, SERIES_ZONE: BERLIN}))
    master, changed = result.calendar.vevent_list
    assert [moment.day for moment in result.starts] == [28, 30, 31]
    assert (master.dtend.value, changed.recurrence_id.value) == (date(2009, 3, 29), date(2009, 3, 30))
    assert changed.dtstart.value.isoformat() == "2009-03-30T09:00:00+02:00"


def test_occurrence_attachments_are_kept_or_reported(convert):
    start = datetime(2009, 3, 16, 10)
    change, attached = stored.modified(start, start, start), [occurrence(start, {}, [file("notes.txt", b"data")])]
    convert(recurring(MONDAYS, change, attachments=attached), "attachments of the occurrence on 2009-03-16 omitted")
    assert convert(recurring(b"damaged", change, attachments=attached), "recurrence omitted").parts("message/rfc822")
    request = recurring(MONDAYS, change, attachments=attached)
    request.properties[Tag.MESSAGE_CLASS] = "IPM.Schedule.Meeting.Request"
    assert convert(request).parts("message/rfc822")


@pytest.mark.parametrize(
    ("dates", "problem"),
    [
        (stored.pattern(YEARLY, MONTH, 12, [16], date(2009, 3, 16), calendar=8), "non-Gregorian"),
        (stored.pattern(MONTHLY, 0xA, 1, [16], date(2009, 3, 16)), "non-Gregorian"),
        (stored.pattern(WEEKLY, WEEK, 0, [MO], date(2009, 3, 16)), "damaged"),
        (stored.pattern(WEEKLY, WEEK, 1, [0], date(2009, 3, 16)), "damaged"),
        (stored.pattern(WEEKLY, WEEK, 1, [MO], date(2009, 3, 16), until=date(2009, 3, 1)), "damaged"),
    ],
)
def test_unconvertible_pattern_leaves_the_first_occurrence(convert, dates, problem):
    vevent = convert(recurring(dates), problem).calendar.vevent
    assert (vevent.dtstart.value, values(vevent, "rrule")) == (utc(2009, 3, 16, 9), [])


def test_damaged_zone_is_reported_and_leaves_the_time_in_utc(convert):
    zone = stored.zone("Late", {2006: stored.rule(60), 65280: stored.rule(60, (3, 5, 2), (10, 5, 3))})
    assert convert(event({START_ZONE: zone}), "time zone omitted").calendar.vevent.dtstart.value == utc(2009, 3, 16, 9)


def test_missing_zone_and_start_are_reported(convert):
    assert convert(event({RECURRENCE: stored.series(MONDAYS)}), "no time zone").starts[0] == datetime(2009, 3, 16, 10)
    assert not convert(item("IPM.Appointment", {}), "no start time").parts("text/calendar")


@pytest.mark.parametrize(
    ("kind", "method", "organizer", "status"),
    [
        ("Request", "REQUEST", "ida", None),
        ("Canceled", "CANCEL", "ida", None),
        ("Resp.Pos", "REPLY", "tom", ["ACCEPTED"]),
        ("Resp.Tent", "REPLY", "tom", ["TENTATIVE"]),
        ("Resp.Neg", "REPLY", "tom", ["DECLINED"]),
    ],
)
def test_meeting_message_for_one_occurrence(convert, kind, method, organizer, status):
    identifier = stored.global_id(b"vCal-Uid\1\0\0\0abc@example.org\0", date(2009, 3, 15))
    properties = {**IDA, meeting(3): identifier, REPLACED: utc(2009, 3, 15, 9), RECURRENCE: stored.series(MONDAYS)}
    calendar = convert(event(properties, f"IPM.Schedule.Meeting.{kind}", recipients=[person("Tom", "tom@example.org")])).calendar
    vevent = calendar.vevent
    assert (calendar.method.value, vevent.uid.value, vevent.recurrence_id.value) == (
        method,
        "abc@example.org",
        utc(2009, 3, 15, 9),
    )
    assert (vevent.organizer.value, vevent.attendee.params.get("PARTSTAT")) == (f"mailto:{organizer}@example.org", status)
    assert (values(vevent, "status"), values(vevent, "rrule")) == (["CANCELLED"] * (method == "CANCEL"), [])


def test_occurrence_shares_the_uid_of_its_series_and_finds_its_original_time(convert):
    properties = {meeting(3): stored.global_id(b"id", date(2009, 3, 15)), meeting(0x0E): 10 << 12 | 30 << 6, START_ZONE: BERLIN}
    vevent = convert(event(properties, "IPM.Schedule.Meeting.Canceled")).calendar.vevent
    assert (vevent.uid.value, vevent.recurrence_id.value) == (stored.global_id(b"id").hex().upper(), utc(2009, 3, 15, 9, 30))


def test_counter_proposal_has_the_proposed_times(convert):
    properties = {
        **IDA,
        appointment(0x8257): True,
        appointment(0x8250): utc(2009, 3, 17, 8),
        appointment(0x8251): utc(2009, 3, 17, 9),
    }
    calendar = convert(event(properties, "IPM.Schedule.Meeting.Resp.Tent")).calendar
    assert (calendar.method.value, calendar.vevent.dtstart.value) == ("COUNTER", utc(2009, 3, 17, 8))


def test_attendees_that_a_request_was_not_sent_to_are_kept(convert):
    properties = {
        **IDA,
        appointment(0x825D): pack("<I", 1),
        appointment(0x823B): "Ida; Tom; Ann",
        appointment(0x823C): "bo@example.org",
    }
    vevent = convert(
        event(properties, "IPM.Schedule.Meeting.Request", recipients=[person("Tom", "tom@example.org")])
    ).calendar.vevent
    assert [(line.cn_param, line.value) for line in vevent.attendee_list] == [
        ("Tom", "mailto:tom@example.org"),
        ("Ann", "invalid:nomail"),
        ("bo@example.org", "mailto:bo@example.org"),
    ]


def test_people_in_a_meeting_get_the_addresses_of_its_headers(convert):
    properties = {Tag.SENDER_NAME: "Ida", Tag.SENDER_ADDRESS: "/o=North/cn=ida", 0x3FF8: "Ida", 0x5D0A: "ida@example.org"}
    properties |= {appointment(0x825D): pack("<I", 1), common(0x8538): "Hall B"}
    recipients = [
        person("Ida", "/o=North/cn=ida", flags=3),
        person("tom@example.org", "/o=North/cn=tom"),
        person("Fax", "Ann@+15550100"),
    ]
    result = convert(event(properties, "IPM.Schedule.Meeting.Request", recipients=recipients))
    vevent = result.calendar.vevent
    assert (result.message["From"], vevent.organizer.value) == ("Ida <ida@example.org>", "mailto:ida@example.org")
    assert [each.domain for each in result.message["To"].addresses[1:]] == ["example.org", "outlook.invalid"]
    assert [(line.cn_param, line.value) for line in vevent.attendee_list] == [
        ("tom@example.org", "mailto:tom@example.org"),
        ("Fax", "invalid:nomail"),
        ("Hall B", "invalid:nomail"),
    ]


@pytest.mark.parametrize("encoding", ["utf-16-le", "cp1252"])
def test_address_that_is_cut_off_is_not_used(convert, encoding):
    entry = stored.one_off("Ida", "ida@example.org", encoding=encoding)[:-4]
    assert values(convert(item("IPM.DistList", {address(0x8054): [entry]}), "no address").card, "member") == ["invalid:nomail"]
    assert convert(item("IPM.Note", {0x0041: entry})).message["From"] == "Ida <Ida@outlook.invalid>"


def test_edited_copy_of_a_contact_has_its_own_uid(convert):
    def uid(name, phone):
        return convert(item("IPM.Contact", {0x300B: b"search key", Tag.DISPLAY_NAME: name, 0x3A08: phone})).card.uid.value

    assert uid("Ida", "100") == uid("Ida", "101") != uid("Tom", "100")


def test_occurrence_saved_in_another_zone_is_found_by_its_original_time(convert):
    start = datetime(2009, 3, 16, 10)
    attached = occurrence(start + timedelta(hours=5), {REPLACED: utc(2009, 3, 16, 9), Tag.BODY: "Own"})
    result = convert(recurring(MONDAYS, stored.modified(start, start, start, flags=0x200), attachments=[attached]))
    assert result.calendar.vevent_list[1].description.value == "Own"


def weekly_task(properties=None, **options):
    dates = stored.pattern(WEEKLY, WEEK, 1, [MO], date(2009, 3, 9), until=date(2009, 3, 30), **options)
    return item("IPM.Task", {task(0x8105): utc(2009, 3, 16), task(0x8126): True, task(0x8116): dates, **(properties or {})})


@both_formats
def test_task_fields_are_read_back(convert):
    properties = {task(0x8101): 1, task(0x8102): 0.25, common(0x8503): True, common(0x8502): utc(2009, 3, 16, 7)}
    todo = convert(weekly_task(properties)).calendar.vtodo
    assert (todo.status.value, todo.percent_complete.value, todo.dtstart.value) == ("IN-PROCESS", "25", date(2009, 3, 16))
    assert values(todo, "due") == []  # it would have to be later than the start, which a rule requires
    assert [moment.day for moment in todo.getrruleset()] == [16, 23, 30]
    assert todo.valarm.trigger.value == utc(2009, 3, 16, 7)


@pytest.mark.parametrize(("start", "written"), [(15, ["dtstart", "due"]), (16, ["due"])])
def test_task_is_due_after_its_start(convert, start, written):
    todo = convert(item("IPM.Task", {task(0x8104): utc(2009, 3, start), task(0x8105): utc(2009, 3, 16)})).calendar.vtodo
    assert [name for name in ("dtstart", "due") if values(todo, name)] == written


def test_completed_and_regenerating_tasks_do_not_recur(convert):
    done = convert(weekly_task({task(0x811C): True, task(0x8109): True, task(0x810F): utc(2009, 3, 17)})).calendar.vtodo
    assert (done.status.value, done.completed.value, values(done, "rrule")) == ("COMPLETED", utc(2009, 3, 17), [])
    assert not values(convert(weekly_task(sliding=1), "completion of the previous").calendar.vtodo, "rrule")
    assert not values(convert(weekly_task({task(0x8105): utc(2009, 3, 17)}), "do not follow").calendar.vtodo, "rrule")


@pytest.mark.parametrize(("kind", "method", "attendee"), [("", "REQUEST", "tom"), (".Decline", "REPLY", "ida")])
def test_task_request_has_the_attached_task(convert, kind, method, attendee):
    result = convert(item(f"IPM.TaskRequest{kind}", IDA, [person("Tom", "tom@example.org")], [weekly_task()]))
    (part,) = (part for part in result.parts("text/calendar") if part.get_param("method") == method)
    todo = vobject.readOne(part.get_content()).vtodo
    assert (todo.dtstart.value, todo.attendee.value) == (date(2009, 3, 16), f"mailto:{attendee}@example.org")
    convert(item(f"IPM.TaskRequest{kind}", IDA), "the task is not attached")


def test_note_and_journal_entry(convert):
    entry = convert(item("IPM.StickyNote", {Tag.HTML: b"<p>Call back</p>", note(0x8B00): 2})).calendar.vjournal
    assert (entry.description.value.strip(), entry.color.value) == ("Call back", "pink")
    entry = convert(
        item("IPM.Activity", {log(0x8700): "Phone call", log(0x8706): utc(2009, 3, 16, 9), log(0x8707): 5})
    ).calendar.vjournal
    assert (entry.dtstart.value, entry.x_outlook_entry_type.value, entry.x_outlook_minutes.value) == (
        utc(2009, 3, 16, 9),
        "Phone call",
        "5",
    )


FIELDS = {
    public("Balance"): -3, public("Due"): utc(2009, 3, 16, 9), public("Kunde"): Value(STRING8, b"J\xf6rg\r\nOslo"),
    public("Paid"): False, public("Price"): Value(CURRENCY, pack("<q", 123400)), public("Rate"): 0.5,
    public("Tags"): ["a, b", "c"], public("Keywords"): ["Red"],
}  # fmt: skip


@both_formats
@pytest.mark.parametrize("kind", ["IPM.Post.Order", "IPM.Note.Order", "IPM.Contact", "IPM.Order"])
def test_user_defined_fields_are_listed_without_a_file_name(convert, kind):
    (part,) = (part for part in convert(item(kind, FIELDS)).parts("text/plain") if part.get_content())
    assert part.get_filename() is None
    assert part.get_content().splitlines()[2:] == [
        "Balance: -3", "Due: 2009-03-16T09:00:00+00:00", "Kunde: Jörg", "    Oslo", "Paid: No", "Price: 12.34", "Rate: 0.5",
        "Tags: a, b", "    c",
    ]  # fmt: skip


@pytest.mark.parametrize("kind", ["IPM.Note", "ipm.post", "IPM.Note.Rules.OofTemplate.Microsoft", "IPM.Document.Word.Document.8"])
def test_standard_mail_gets_no_further_part(convert, kind):
    assert not convert(item(kind, FIELDS)).message.is_multipart()


def test_attached_contact_adds_no_file_name_to_mail(convert):
    result = convert(item("IPM.Note", {}, attachments=[item("IPM.Contact", {})]))
    assert (result.card.fn.value, result.parts("text/vcard")[0].get_filename()) == ("Review", None)


def test_mail_does_not_import_icalendar(tmp_path):
    (tmp_path / "mail.msg").write_bytes(msg_bytes(item("IPM.Note", {})))
    code = "import sys, pfspark.mail.outlook as o; assert o.read_msg(sys.argv[1]).raw and 'icalendar' not in sys.modules"
    assert subprocess.run([sys.executable, "-c", code, tmp_path / "mail.msg"]).returncode == 0


def test_missing_library_names_the_extra(convert, monkeypatch):
    monkeypatch.setattr(pim, "find_spec", lambda name: None)
    with pytest.raises(MailError, match="`outlook` extra"):
        convert(item("IPM.Contact", {}))


def test_oversized_text_is_reported(convert):
    assert not values(convert(item("IPM.Contact", {Tag.BODY: "word " * 200_001}), "NOTE omitted").card, "note")


@pytest.mark.integration
@pytest.mark.parametrize("rounds", [20, pytest.param(500, marks=pytest.mark.exhaustive)])
def test_damaged_structures_never_crash(convert, rounds):
    start, generator = datetime(2009, 3, 23, 10), random.Random(1)
    member = stored.one_off("Ida", "ida@example.org")
    pattern = stored.series(MONDAYS, stored.modified(start, start, start, subject="Moved", busy=1))
    originals = [
        event({RECURRENCE: pattern, SERIES_ZONE: ZONES["America/New_York"]}, attachments=[occurrence(start, {})]),
        event({OLD_ZONE: stored.rule(60, (3, 5, 2), (10, 5, 3), 2), meeting(3): stored.global_id(b"id"), END_ZONE: BERLIN}),
        item("IPM.DistList", {address(0x8064): stored.member_stream([(member, member)])}),
        weekly_task(),
    ]
    for original in originals * rounds:
        properties = dict(original.properties)
        key = generator.choice([key for key, value in properties.items() if isinstance(value, bytes)])
        data = bytearray(properties[key])
        for _ in range(generator.randint(1, 3)):
            data[generator.randrange(len(data))] = generator.choice([0, 255, generator.randrange(256)])
        properties[key] = bytes(data[: generator.choice([None, None, None, generator.randrange(1, len(data))])])
        result = convert(Message(properties, [], original.attachments), ...)
        assert result.problem or result.parts("text/calendar") or result.card.member
