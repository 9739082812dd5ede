"""Writers of the binary structures in Outlook's calendar items and distribution lists."""

from datetime import date, datetime, time, timedelta
from struct import pack

DAILY, WEEKLY, MONTHLY, YEARLY = range(0x200A, 0x200E)
DAY, WEEK, MONTH, MONTH_NTH, MONTH_END = range(5)
SU, MO, TU, WE, TH, FR, SA = (1 << day for day in range(7))


def minutes(value):
    moment = value if isinstance(value, datetime) else datetime.combine(value, time())
    return (moment - datetime(1601, 1, 1)) // timedelta(minutes=1)


def pattern(frequency, kind, period, specific, start, *, count=0, until=None, deleted=(), week_start=0, calendar=0, sliding=0):
    data = pack(f"<5H3I{len(specific)}I", 0x3004, 0x3004, frequency, kind, calendar, 0, period, sliding, *specific)
    data += pack("<3I", 0x2022 if count else 0x2021 if until else 0x2023, count or 10, week_start)
    data += pack(f"<I{len(deleted)}II", len(deleted), *map(minutes, deleted), 0)
    return data + pack("<2I", minutes(start), minutes(until or date(4500, 12, 31)))


def modified(original, start, end, *, subject=None, location=None, busy=None, attachment=None, all_day=None, flags=0):
    """Return the two records of a modified occurrence."""
    times, short, wide = pack("<3I", *map(minutes, (start, end, original))), b"", b""
    for bit, value in (0x1, subject), (0x10, location), (0x20, busy), (0x40, attachment), (0x80, all_day):
        flags |= 0 if value is None else bit
        if isinstance(value, str):
            short += pack("<HH", len(value) + 1, len(value)) + value.encode("cp1252", "replace")
            wide += pack("<H", len(value)) + value.encode("utf-16-le")
        elif value is not None:
            short += pack("<I", value)
    return times + pack("<H", flags) + short, pack("<3I", 4, 0, 0) + (wide and times + wide + bytes(4))


def series(dates, *changes, start=600, end=660):
    head = pack("<4IH", 0x3006, 0x3009, start, end, len(changes))
    return dates + head + b"".join(short for short, _ in changes) + bytes(4) + b"".join(wide for _, wide in changes) + bytes(4)


def rule(offset, to_daylight=(0, 0, 0), to_standard=(0, 0, 0), padding=0):
    """A transition is a month, the number of a Sunday in it, and an hour."""
    transitions = (pack(f"<{padding}x8H", 0, month, 0, week, hour, 0, 0, 0) for month, week, hour in (to_standard, to_daylight))
    return pack("<3i", -offset, 0, -60) + b"".join(transitions)


def zone(name, rules):
    """The rules are keyed by their first year. The last one is in effect."""
    header = pack("<HH", 2, len(name)) + name.encode("utf-16-le") + pack("<H", len(rules))
    records = (pack("<BB3H14x", 2, 1, 62, 2 * (year == max(rules)), year) + data for year, data in rules.items())
    return pack("<BBH", 2, 1, len(header)) + header + b"".join(records)


def global_id(data, day=None):
    stamp = pack(">HBB", day.year, day.month, day.day) if day else bytes(4)
    return bytes.fromhex("040000008200e00074c5b7101a82e008") + stamp + pack("<16xI", len(data)) + data


def one_off(name, address, kind="SMTP", encoding="utf-16-le"):
    head = bytes(4) + bytes.fromhex("812b1fa4bea310199d6e00dd010f5402") + pack("<HH", 0, 0x8001 if "16" in encoding else 1)
    return head + f"{name}\0{kind}\0{address}\0".encode(encoding)


def wrapped(kind, entry):
    return bytes(4) + bytes.fromhex("c091add3519dcf11a4a900aa0047faa4") + bytes([kind]) + entry


def member_stream(members):
    records = (pack("<I", len(entry)) + entry + pack("<I", len(copy)) + copy + bytes(4) for entry, copy in members)
    sizes = (sum(map(len, column)) for column in zip(*members, strict=True))
    return pack("<HH6I", 1, 0, 0, 0, len(members), *sizes, 0) + b"".join(records) + bytes(8)
