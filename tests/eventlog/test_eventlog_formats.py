"""Export formats, dates and encodings of event logs, and the accounting of skipped input."""

from __future__ import annotations

import csv
import gzip
import io
import json
import random
import textwrap
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from html import escape
from pathlib import Path

import pytest

from pfspark import cli
from pfspark.errors import EventLogError, UsageError
from pfspark.eventlog.decoding import decode
from pfspark.eventlog.event import DeletionEntry, Event, ItemEntry
from pfspark.eventlog.reading import parse
from pfspark.eventlog.writing import write

ORIGINS: dict[str | int, str] = {2: "A", 3: "B"}
DATE, TIME, SOURCE = "3/24/2009", "2:05:00 PM", "MSExchangeIS Public Store"
AT = datetime(2009, 3, 24, 14, 5, tzinfo=UTC)
PATH = "Büro, orders; and invoices of the northern sales region"
BODY = f"""An incoming replication message was processed.

Type: 0x80000004
Message ID: <r1@example.org>
Folder: (2-A0) IPM_SUBTREE\\{PATH}
Database "SG\\PF".
CNSET: 2-1,2-A
2-14,2-1E
3-1,3-5
, CNSET(FAI): 2-28,2-29
Message IDs: 2
1: 2-1, 2-2
--- : Re: order : 2009-03-24 14:05:00
2: 2-3, 2-4
IDCN Deleted:
2-5,2-6
2-7,2-8
Server: /O=ORG/CN=SERVERS/CN=B/CN=MICROSOFT PUBLIC MDB"""
EVENT = Event(
    3030, "0x80000004", AT, "", "<r1@example.org>", f"/{PATH}", "A:160", "SG\\PF", cnset="A:1-10:20-30,B:1-5",
    cnset_fai="A:40-41", message_ids=2, items=(ItemEntry("A:1", "A:2", "Re: order", AT), ItemEntry("A:3", "A:4")),
    deleted=(DeletionEntry("A:5", "A:6"), DeletionEntry("A:7", "A:8")), server="B",
)  # fmt: skip


def row(delimiter: str, *cells: object) -> str:
    out = io.StringIO()
    csv.writer(out, delimiter=delimiter).writerow(cells)
    return out.getvalue()


def copied(id: int, body: str, at: str = f"{DATE} {TIME}") -> str:
    return f"Log Name: Application\nSource:\t{SOURCE}\nDate:\t{at}\nEvent ID:\t{id}\nDescription:\n{body}\n\n"


def xml(id: int, body: str) -> str:
    return (
        f"<Event><System><EventID>{id}</EventID><TimeCreated SystemTime='2009-03-24T14:05:00.000000000Z'/></System>"
        f"<RenderingInfo><Message>{escape(body)}</Message></RenderingInfo></Event>\n"
    )


def powershell(id: int, body: str) -> str:
    lines = (part for line in body.split("\n") for part in textwrap.wrap(line, 63, drop_whitespace=False) or [""])
    message = ("\n" + " " * 16).join(lines)
    return f"InstanceId    : {0x40060000 + id}\nMessage       : {message}\nTimeGenerated : {DATE} {TIME}\n\n"


FORMATS: dict[str, tuple[str, Callable[[int, str], str]]] = {
    "copied": ("", copied),
    "copied with XML": ("", lambda id, body: f"{copied(id, body)}Event Xml:\n{xml(id, '')}"),
    "padded and colored": ("", lambda id, body: copied(id, body).replace("\n", " \x1b[0m\n")),
    "flattened": ("", lambda id, body: copied(id, body.replace("\n", " "))),
    "wevtutil": ("", lambda id, body: "Event[0]\n  Opcode: Info\0\n" + copied(id, body, "2009-03-24T14:05:00.000")),
    "XML": ("<?xml version='1.0' encoding='utf-16'?>", xml),
    "Format-List": ("\n", powershell),
    "Export-Csv": ("#TYPE Record\nMessage,Id,TimeCreated\n", lambda id, body: row(",", body, id, f"{DATE} {TIME}")),
    "Export-Csv with more columns": (
        "Message,Id,Version,ProviderName,TimeCreated\n",
        lambda id, body: row(",", body, id, 0, SOURCE, f"{DATE} {TIME}"),
    ),
    "CSV": (
        "Level,Date and Time,Source,Event ID,Task Category\n",
        lambda id, body: row(",", "", f"{DATE} {TIME}", SOURCE, id, "", body),
    ),
    "semicolons": ("sep=;\n", lambda id, body: row(";", "", "24.03.2009 14:05", SOURCE, id, "", body)),
    "old tabs": ("", lambda id, body: row("\t", DATE, TIME, SOURCE, "", "", id, "N/A", "", body)),
    "old unquoted CSV": ("", lambda id, body: f"{DATE},{TIME},{SOURCE},,,{id},N/A,,{body}\n"),
    "old flattened CSV": ("", lambda id, body: f"{DATE},{TIME},{SOURCE},,,{id},N/A,,{' '.join(body.split())}\n"),
}


@pytest.mark.parametrize("name", FORMATS)
def test_all_input_is_accounted_for(name: str) -> None:
    rng = random.Random(name)
    preamble, render = FORMATS[name]
    for _ in range(20):
        kinds = ["event", *rng.choices(["event", "noisy", "unrelated", "unreadable"], k=6)]
        rng.shuffle(kinds)
        noise, label = f"noise {rng.random()}", rng.choice(["Type:", "Folder:", "CNSET:", "Message IDs:", "Server:"])
        records = {
            "event": render(3030, BODY),
            "noisy": render(3030, BODY.replace(label, f"\n{noise}\n{label}")),
            "unrelated": render(7036, "The service started.\nDetails follow."),
            "unreadable": render(3020, ""),
        }
        text = (preamble + "".join(records[kind] for kind in kinds)).replace("\n", rng.choice(["\n", "\r\n"]))
        log = parse(decode(text.encode(rng.choice(["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "cp1252"])))[0], ORIGINS)
        assert log.events == [EVENT] * (kinds.count("event") + kinds.count("noisy"))
        assert [line for _, line in log.unrecognized] == [noise] * kinds.count("noisy")
        assert (len(log.unrelated), len(log.unreadable)) == (kinds.count("unrelated"), kinds.count("unreadable"))


@pytest.mark.parametrize("name", FORMATS)
def test_damaged_input_is_read_or_refused(name: str) -> None:
    rng = random.Random(name)
    preamble, render = FORMATS[name]
    for _ in range(150):
        raw = bytearray((preamble + render(3030, BODY) * 2).encode())
        for _ in range(rng.randint(1, 4)):
            start, other = rng.randrange(len(raw)), rng.randrange(len(raw))
            raw[start : start + rng.randrange(20)] = rng.choice(
                [b"", b'"', b"\n", rng.randbytes(3), bytes(raw[other : other + 30])]
            )
        with suppress(EventLogError):
            log = parse(decode(bytes(raw))[0], ORIGINS)
            assert [write(event, {"A": 2, "B": 3}) for event in log.events] or list(log.notices())


@pytest.mark.parametrize("name", FORMATS)
def test_letter_case_is_ignored(name: str) -> None:
    preamble, render = FORMATS[name]
    [event] = parse((preamble + render(3030, BODY)).lower(), ORIGINS).events
    assert repr(event).lower() == repr(EVENT).lower()


def test_status_message_gives_one_event_per_folder() -> None:
    text = "Outgoing Message Type 0x10 Folder(s): (2-1)\nIPM_SUBTREE\\X, (2-2) IPM_SUBTREE\\Y\n(2-3) IPM_SUBTREE\\Z"
    assert [event.folder for event in parse(text, ORIGINS).events] == ["/X", "/Y", "/Z"]


def test_label_in_a_folder_name_is_kept() -> None:
    assert parse(copied(3030, BODY.replace(PATH, "Old Server: X")), ORIGINS).events == [replace(EVENT, folder="/Old Server: X")]


@pytest.mark.parametrize("at", ["24/03/09 14:05", "24-3-2009 2:05:00 p.m.", "2009/03/24 14:05:00", "2009-03-24T15:05:00+01:00"])
def test_date_formats(at: str) -> None:
    log = parse(copied(3030, BODY, at), ORIGINS)
    assert (log.events, list(log.notices())) == ([EVENT], [])


def test_later_unrelated_record_decides_the_date_order() -> None:
    log = parse(copied(3030, BODY, "12/03/2009 14:05") + copied(1, "Other", "13/03/2009 14:05"), ORIGINS)
    assert (log.events[0].at, list(log.assumptions)) == (AT.replace(day=12), [])


def test_unknown_date_format_is_reported() -> None:
    assert "Cannot read the time of 1 event (line 1)" in next(parse(copied(3030, BODY, "today"), ORIGINS).notices())


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("ElfFile\0", "binary event log.*wevtutil"),
        ("0\0\0\0LfLe", "binary event log.*wevtutil"),
        ("name,price\ntea,3", "Unknown event log format.*wevtutil"),
        ("\0\0\0\0", "Unknown event log format"),
        ('<!DOCTYPE Events [<!ENTITY a "b">]><Events>&a;</Events>', "DOCTYPE is not allowed"),
        (FORMATS["CSV"][0] + row(",", "", DATE, SOURCE, "n/a", "", BODY), "line 2 .*Invalid value 'n/a'"),
        ("<Events><Event>", "Invalid XML"),
        (xml(3020, ""), "RenderedXml"),
        (f',{DATE},S,1,,"open\n,{DATE},S,2,,next', "closing quote"),
        (f'Message,Id,Version,Source,Date\n"open,1,0,S,{DATE}\n"next",2,0,S,{DATE}', "line 2 .*closing quote"),
        (f'Message,Id,Version,Source,Date\n"open\nstill,1,0,S,{DATE}\n"next",2,0,S,{DATE}', "line 2 .*closing quote"),
        (copied(1, "") + copied(1, "", "24/3/2009 1:00"), "mixes day-first"),
    ],
)
def test_invalid_log_is_rejected(text: str, message: str) -> None:
    with pytest.raises(EventLogError, match=message):
        parse(decode(text.encode())[0], ORIGINS)


def test_compressed_log_is_refused_without_expanding_it() -> None:
    with pytest.raises(EventLogError, match="Unpack it first"):
        decode(gzip.compress(copied(3030, BODY).encode()))


def test_unknown_encoding_is_refused() -> None:
    with pytest.raises(UsageError, match="Unknown encoding"):
        decode(b"text", "hex")


def test_options_replace_assumptions(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "log.txt"
    file.write_text(copied(3030, BODY.replace(PATH, "Отчёт"), "2/3/2009 14:05") + "Event ID: 1", "cp1251")
    command = ["log", "events", "--read", str(file), "--replid", "2=A", "--replid", "3=B", "--json"]
    assert cli.run(command) == 0
    notices = capsys.readouterr().err
    assert "assumed Windows-1252" in notices and "assumed month/day/year" in notices
    assert cli.run([*command, "--date-order", "dmy", "--encoding", "1251"]) == 0
    out, err = capsys.readouterr()
    assert (json.loads(out)["at"], json.loads(out)["folder"]) == ("2009-03-02T14:05:00Z", "/Отчёт")
    assert err == "Skipped 1 unrelated record (line 25).\n"
