"""Replication errors and warnings in event logs."""

import json
from dataclasses import replace
from html import escape

import pytest

from pfspark import cli
from pfspark.eventlog.event import Event
from pfspark.eventlog.reading import parse
from pfspark.eventlog.writing import write
from pfspark.model.output_schemas import RECORD_SCHEMAS
from tests.eventlog.test_eventlog_formats import AT, BODY, DATE, EVENT, FORMATS, ORIGINS, SOURCE, TIME, copied, row
from tests.support.event_text import describe

TEXT = """Error 0x80040115 occurred while processing an incoming replication message.
Database "SG\\PF".
Type: 0x4
Message ID: 2-50
Folder: (2-10) IPM_SUBTREE\\Error 5, [b]Büro"""
FAILURE = Event(
    3089, "0x4", AT, "", "2-50", "/Error 5, [b]Büro", "A:16", "SG\\PF", level="unknown", error_code="0x80040115", description=TEXT
)
CATEGORY = "Replication Backfill"


def viewer(id, level="Warning", category=CATEGORY, text="It failed.", source=SOURCE):
    return (
        f"Event Type:\t{level}\nEvent Source:\t{source}\nEvent Category:\t{category}\nEvent ID:\t{id}\nDate:\t{DATE}\n"
        f"Time:\t{TIME}\nComputer:\tEXB\nDescription:\n{text}\n\n"
    )


def read_one(text):
    log = parse(text, ORIGINS)
    assert not list(log.notices())
    [event] = log.events
    assert parse(write(event, {}), ORIGINS).events == [event]
    return event


@pytest.mark.parametrize("name", FORMATS)
def test_error_is_read_between_events_in_every_format(name):
    preamble, render = FORMATS[name]
    log = parse(preamble + render(3030, BODY) + render(3089, TEXT) + render(7036, "Error 5.") + render(3030, BODY), ORIGINS)
    first, failure, last = log.events
    assert (first, last, len(log.unrelated), list(log.unrecognized)) == (EVENT, EVENT, 1, [])
    assert replace(failure, description=TEXT) == FAILURE and failure.description.split() == TEXT.split()


@pytest.mark.parametrize(
    "text",
    [
        viewer(4000),
        f"Ereignistyp:\tWarnung\nEreignisquelle:\t{SOURCE}\nEreigniskategorie:\t{CATEGORY}\nEreigniskennung:\t4000\n",
        f"Event[0]:\n  Source: {SOURCE}\n  Event ID: 4000\n  Task: {CATEGORY}\n  Level: Warning\n  Description:\n",
        row("\t", DATE, TIME, SOURCE, "Avertissement", CATEGORY, 4000, "N/A", "EXB", "x"),
        row(";", "Warnung", f"{DATE} {TIME}", SOURCE, 4000, CATEGORY, "x"),
        f"Message,Id,Level,Task,ProviderName,TaskDisplayName\nx,4000,3,7,{SOURCE},{CATEGORY}\n",
        f"EntryType  : Warning\nInstanceId : {0x80060000 + 4000}\nMessage    : x\nCategory   : {CATEGORY}\nSource     : {SOURCE}",
        f"<Event><System><Provider Name='{SOURCE}'/><EventID>4000</EventID><Level>3</Level><Task>7</Task></System>"
        f"<RenderingInfo><Level>Varning</Level><Task>{CATEGORY}</Task></RenderingInfo></Event>",
    ],
)
def test_level_and_category_identify_an_unlisted_id(text):
    event = read_one(text)
    assert (event.event, event.level, event.category) == (4000, "warning", CATEGORY)


@pytest.mark.parametrize(
    ("id", "level", "category", "source", "shown"),
    [
        (3079, "Information", "None", SOURCE, True),
        (3091, "Error", "(12)", "MSExchangeIS", True),
        (3091, "", "", SOURCE, True),
        (9000, "Information", "Replikationsfehler", SOURCE, True),
        (3041, "Information", CATEGORY, SOURCE, False),
        (1025, "Warning", "General", SOURCE, False),
        (3079, "Error", "Replication Errors", "NTDS Replication", False),
        (3091, "Error", "Replication", "", False),
    ],
)
def test_other_records_stay_unrelated(id, level, category, source, shown):
    log = parse(viewer(id, level, category, source=source), ORIGINS)
    assert ([event.event for event in log.events], log.unrelated) == (([id], []) if shown else ([], [1]))


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        ("Error (0x469) has occurred in a table.", {"error_code": "0x469"}),
        ('Error -2147221233 reading property 0x80040102 from database "PF".', {"error_code": "-2147221233", "database": "PF"}),
        ('It failed (0x8004010F) on Public Folder Store "Error 7".', {"error_code": "0x8004010f", "database": "Error 7"}),
        ("It failed.\nType: 0x80000004\nCN min: 2-1\nCN max: ?", {"type": "0x80000004", "cn_min": "A:1"}),
        ("Error 1129.\nFolder: (9-1) IPM_SUBTREE\\Old Server: X", {"error_code": "1129", "folder": "/Old Server: X"}),
        ("It failed.\n1) FID: 2-5, PFID: 1-1, Offset: 28\nIPM_SUBTREE\\X", {"id": "A:5", "folder": "/X"}),
        ("Fehler 5.\nTyp: 0x2\nOrdner: (2-1) IPM_SUBTREE\\X", {"error_code": "5", "type": "0x2", "id": "A:1", "folder": "/X"}),
        ("It failed.\nUser: ida\nMessage: none\nDate: unknown\nsee above\nSource: x", {}),
        ("", {}),
    ],
)  # fmt: skip
def test_fields_are_extracted_and_the_text_is_kept(text, fields):
    expected = Event(3092, at=AT, store="EXB", level="warning", category=CATEGORY, description=text, **fields)
    assert read_one(viewer(3092, text=text)) == expected
    assert parse(viewer(3092, text=text) * 2, ORIGINS).events == [expected] * 2


def test_xml_without_display_information_shows_the_data():
    data = "".join(f"<Data>{escape(value)}</Data>" for value in ("0x80040115", "", "R&D"))
    event = read_one(f"<Event><System><EventID>3089</EventID><Level>2</Level></System><EventData>{data}</EventData></Event>")
    assert (event.level, event.error_code, event.description, event.incoming) == ("error", "0x80040115", "0x80040115\nR&D", True)


def test_descriptions_without_headers_are_separated():
    events = parse(f"{BODY}\n{describe(FAILURE, {})}\nUnexpected replication thread error 0x3f0.\n{BODY}", ORIGINS).events
    assert [(event.event, event.incoming) for event in events] == [(3031, True), (3089, True), (3079, False), (3031, True)]
    assert events[1] == replace(FAILURE, at=None)


def test_error_with_an_impossible_date_is_kept():
    log = parse(copied(3089, TEXT, "2/30/2009 14:05"), ORIGINS)
    assert (log.events, log.undated) == ([replace(FAILURE, at=None)], [1])


def test_command_prints_and_filters_errors(tmp_path, capsys):
    (file := tmp_path / "log.txt").write_text(copied(3030, BODY) + viewer(3089, text=TEXT) + viewer(3079), "utf-8")

    def run(*options):
        assert cli.run(["log", "events", "--read", str(file), "--replid", "2=A", "--replid", "3=B", *options]) == 0
        out, err = capsys.readouterr()
        assert "Skipped" not in err
        return [json.loads(line) for line in out.splitlines()] if "--json" in options else out

    records = run("--json")
    assert [(record["event"], record["level"]) for record in records] == [(3030, ""), (3089, "warning"), (3079, "warning")]
    assert all(record.keys() == {"kind", *(key.name for key in RECORD_SCHEMAS["event"].keys)} for record in records)
    assert run("--json", "--store", "EXB", "--since", "1h") == records[1:]
    assert run("--json", "--folder", FAILURE.folder) == records[1:2]
    file.write_text(run(), "utf-8")
    assert run("--json") == records
