"""Parse the dates in mail: each is right or absent."""

from datetime import UTC, datetime, timedelta, timezone
from email.utils import format_datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pfspark.mail.contents import parse_contents
from pfspark.mail.dates import parse_date
from pfspark.mail.mime import parse_headers

SAME_TIME = [
    "Mon, 2 Mar 2009 16:05:00 +0100", "Mon, 02 Mar 2009 11:35:00 -0330 (NST)", "Mon, 2 Mar 2009 14:35:00 -0030",
    "Mon, 2 Mar 2009 4:05:00 PM +0100", "2 Mar 2009 4:05p.m. +0100", "3 Mar 2009 12:05 AM JST", "2 Mar 2009 12:05 PM -0300",
    "2 Mar 2009 16:05 PM +0100", "Monday, March 2, 2009 3:05 PM", "March 2nd, 2009 at 10:05:00 AM EST",
    "2 Mar 2009 16:05:00 CET", "2 Mar 2009 17:05:00 MET DST", "2 Mar 2009 09:05:00 cst", "3 Mar 2009 00:35 ACST",
    "2 Mar 2009 17:05:00 +02:00", "2 Mar 2009 17:05:00 GMT+0200", "2 Mar 2009 17:05:00 UTC +2", "2 Mar 2009 10:05:00 -500",
    "2 Mar 2009 16:05:00+0100", "2 Mar 2009 20:35:00 +0530 IST", "2 Mar 2009 16:05:00 CET +0100", '2 Mar 2009 15:05:00 "GMT"',
    "2 Mar 2009 16:05:00 (CET)", "2 Mar 2009 16:05:00 +0100 (Mitteleurop", "Mon Mar 02 2009 16:05:00 GMT+0100 (W. Europe)",
    "(sent) Mon,\r\n\t2 Mar (a (nested\\)) one) 2009 16:05 +0100", "2009-03-02T16:05:00+01:00", "2009-03-02 15:05:00.123Z",
    "20090302T150500Z", "2009/03/02 15:05", "02.03.2009 16:05 MEZ", "Mon, 2 Mar 09 15:05 UT", "Mon, 2 Mar 109 15:05 -0000",
    "Monday, 02-Mar-09 15:05:00 GMT", "02-Mar-2009 16:05:00 +0100", "Mon Mar  2 15:05:00 2009", "Mon Mar 2 07:05 PST 2009",
    "Mon Mar 02 16:05:00 +0100 2009", "Mon Mar  2 16:05:00 2009 +0100", "Mon 2 Mar 15:05:00 GMT 2009", "2 Mar 2009 15.05.00",
    "mar, 2 MAR 2009 15:5:0 +0000", "Пн, 2 Mar 2009 18:05:00 +0300", "Fri,2 Mar 2009 15:05:00 +0000",
]  # fmt: skip
UNREADABLE = [
    "", "yesterday", "2 Mar 2009", "2009-03-02", "Mar 2 15:05:00 +0100", "03/02/2009 15:05", "02/03/09 15:05", "13/13/2009 15:05",
    "2 Mär 2009 15:05 +0100", "30 Feb 2009 15:05:00 +0000", "2 Mar 2009 24:05:00 +0000", "2 Mar 2009 15:05:61 +0000",
    "2 Mar 2009 15:05 AM", "2 Mar 2009 0:05 PM", "2 Mar 2009 4:05 +0100 PM", "2 Mar 69 15:05 GMT", "2 Mar 0109 15:05:00 +0000",
    *(f"2 Mar 2009 15:05:00 {zone}" for zone in (
        "IST", "BST", "MSK", "A", "XYZ", "(IST)", "Pacific Standard Time", "0100", "+2500", "+0160", "+120", "+-100", "EST+0100",
        "+0100 +0200", "(" * 5000,
    )),
]  # fmt: skip


@pytest.mark.parametrize("text", SAME_TIME)
def test_spellings_of_one_time(text):
    raw = f"Date: {text}\n\n".encode()
    assert parse_headers(raw).sent_at == parse_contents(raw).sent_at == datetime(2009, 3, 2, 15, 5, tzinfo=UTC)


@pytest.mark.parametrize("text", UNREADABLE, ids=lambda text: text[:50])
def test_invalid_or_ambiguous_date_is_absent(text):
    assert parse_date(text.encode()) is None


@pytest.mark.parametrize("text", ["12/31/1998 11:59:59 PM", "31/12/1998 23:59:59", "31 Dec 98 23:59:60 +0000"])
def test_numeric_dates_with_one_reading_and_leap_seconds(text):
    assert parse_date(text.encode()) == datetime(1998, 12, 31, 23, 59, 59, tzinfo=UTC)


@given(st.datetimes(datetime(1971, 1, 1), datetime(2199, 1, 1)), st.integers(-48, 56))
def test_formatted_times_round_trip(local, quarters):
    time = local.replace(microsecond=0, tzinfo=timezone(timedelta(minutes=15 * quarters)))
    for text in (format_datetime(time), time.isoformat(), f"{time:%A, %B %d, %Y %I:%M:%S %p GMT%z}", f"{time:%c %z}"):
        assert parse_date(text.encode()) == time


@given(st.sampled_from(SAME_TIME), st.integers(0, 40), st.integers(0, 5), st.binary(max_size=5))
def test_damaged_date_never_raises(text, at, removed, inserted):
    time = parse_date(text.encode()[:at] + inserted + text.encode()[at + removed :])
    assert time is None or time.tzinfo is UTC
