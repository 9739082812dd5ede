"""Tests of the engine against the worked tables in the Exchange documentation, and the timer and packing vectors."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from pfspark.config.resources import conf_folder
from pfspark.model.constants import MessageType
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import show_duration
from pfspark.sim.scenario import Scenario, parse
from tests.sim import oracle
from tests.sim.oracle_comparison import first_difference

RecordsByOrg = dict[str, list[JsonRecord]]
START = datetime.fromisoformat("2026-01-05T00:00:00+00:00")
CUT_OFF = "PFS1, PFS2 and PFS3"
VARIANTS = {  # name: (whether status is relayed, whether PFS2 is the preferred source)
    f"{CUT_OFF}: relay on": (True, False),
    f"{CUT_OFF}: relay off": (False, False),
    f"{CUT_OFF}: relay on, PFS2 preferred": (True, True),
    f"{CUT_OFF}: relay off, PFS2 preferred": (False, True),
}


def shared_run_scenarios(config: pytest.Config) -> list[Scenario]:
    file = (conf_folder() / "scenarios" / "walk_through.toml").read_text()
    texts = {name: variant_text(file, name, *settings) for name, settings in VARIANTS.items()} | VECTORS
    return [parse(text, name, conf_folder()) for name, text in texts.items()]


def variant_text(text: str, name: str, relayed: bool, preferred: bool) -> str:
    """Return the scenario of the worked tables with another name and other settings."""
    changes = {
        'name = "PFS1, PFS2 and PFS3, T0 to T6"': f'name = "{name}"',
        "[policy]": f"[policy]\nrelay_status = {str(relayed).lower()}",
        "[stores.PFS2]": f"[stores.PFS2]\npreferred = {str(preferred).lower()}",
    }
    for old, new in changes.items():
        assert text.count(old) == 1
        text = text.replace(old, new)
    return text


# --- the grid ---------------------------------------------------------------------------------------------------------

# The state tables, as computed by R48 and R72-R78. `a|b|c` means PFS1:1-a,PFS2:1-b,PFS3:1-c. At T1 and T3 the edit is made but
# not yet sent. known(2,1) is PFS2's record of PFS1.
STEPS = {"T0": "0m", "T1": "15m", "T2": "1h15m", "T3": "1h30m", "T4": "2h15m", "T5": "4h15m", "T6": "5h15m"}
CELLS = """
applied(1) applied(2) applied(3)  sent(1) sent(2) sent(3)
known(2,1) known(3,1) known(1,2) known(3,2) known(1,3) known(2,3)
"""
GRID = """
T0 10|20|30 10|20|30 10|20|30     10 20 30  10|20|30 10|20|30  10|20|30 10|20|30  10|20|30 10|20|30
T1 11|20|30 10|20|30 10|20|30     10 20 30  10|20|30 10|20|30  10|20|30 10|20|30  10|20|30 10|20|30
T2 11|20|30 11|20|30 11|20|30     11 20 30  11|20|30 11|20|30  10|20|30 10|20|30  10|20|30 10|20|30
T3 11|20|30 11|20|30 11|20|31     11 20 30  11|20|30 11|20|30  10|20|30 10|20|30  10|20|30 10|20|30
T4 11|20|31 11|20|31 11|20|31     11 20 31  11|20|30 11|20|30  10|20|30 10|20|30  11|20|31 11|20|31
T5 16|28|31 16|28|31 11|20|31     16 28 31  16|20|31 11|20|30  16|28|31 10|20|30  11|20|31 11|20|31
T6 17|28|31 17|28|31 11,17|20|31  17 28 31  17|28|31 17|28|31  16|28|31 16|28|31  11|20|31 11|20|31
"""
RELAY_OFF = {("T6", "known(3,2)"): "10|20|30"}


def cells() -> list[tuple[str, str, str]]:
    found = []
    for row in filter(None, GRID.splitlines()):
        step, *values = row.split()
        found += [(step, cell, value) for cell, value in zip(CELLS.split(), values, strict=True)]
    return found


def expand(value: str, cell: str) -> str:
    """Expand a cell such as `11,17|20|31` to a CNSet. The single number in `sent(2)` belongs to PFS2."""
    if cell.startswith("sent"):
        return f"PFS{cell[-2]}:1-{value}"
    spans = [[f"1-{each}" if index == 0 else each for index, each in enumerate(part.split(","))] for part in value.split("|")]
    return ",".join(f"PFS{index}:{':'.join(ranges)}" for index, ranges in enumerate(spans, 1))


def state(records: list[JsonRecord], at: str, store: str) -> JsonRecord:
    (found,) = (
        record
        for record in records
        if record["kind"] == "state" and elapsed(record) == at and record["store"] == store and record["folder"] != "1-1"
    )
    return found


def elapsed(record: JsonRecord) -> str:
    return show_duration(datetime.fromisoformat(record["at"]) - START)


@pytest.mark.rule("R48", "R64", "R75", "R78", "R80", "R81", "R83", "R145")
@pytest.mark.parametrize("name", VARIANTS)
@pytest.mark.parametrize(("step", "cell", "value"), cells())
def test_grid(scenario_records: RecordsByOrg, name: str, step: str, cell: str, value: str) -> None:
    relayed, _ = VARIANTS[name]
    expected = expand(value if relayed else RELAY_OFF.get((step, cell), value), cell)
    field, _, stores = cell.removesuffix(")").partition("(")
    record = state(scenario_records[name], STEPS[step], f"PFS{stores[0]}")
    assert (record["reported"][f"PFS{stores[-1]}"] if field == "known" else record[field]) == expected


GAPS = "PFS1:12-16,PFS2:21-28"


@pytest.mark.rule("R91", "R94", "R95", "R96", "R103")
@pytest.mark.parametrize("name", VARIANTS)
def test_gaps_are_detected_requested_and_filled(scenario_records: RecordsByOrg, name: str) -> None:
    """R95: PFS3 knows one source without relaying, and otherwise two that differ only in name and preference."""
    relayed, preferred = VARIANTS[name]
    records = scenario_records[name]
    assert {store: state(records, "5h15m", store)["missing"] for store in ("PFS1", "PFS2", "PFS3")} == {
        "PFS1": "", "PFS2": "", "PFS3": GAPS
    }  # fmt: skip
    source = "PFS2" if relayed and preferred else "PFS1"
    assert messages(records, "0x8", "0x80000004") == [
        f"11h15m 0x8 PFS3>{source} {GAPS}",  # six hours after 17 arrived (R91)
        f"11h30m 0x80000004 {source}>PFS3 {GAPS}",
    ]
    everything = "PFS1:1-17,PFS2:1-28,PFS3:1-31"
    for store in ("PFS1", "PFS2", "PFS3"):
        assert state(records, "11h45m", store)["applied"] == everything
        assert state(records, "11h45m", store)["missing"] == ""
    assert records[-1] | {"converged": True, "missing": 0, "violations": 0, "rounds": 49} == records[-1]


def messages(records: list[JsonRecord], *types: str, sender: str | None = None, folder: str | None = None) -> list[str]:
    """Format messages as `12h 0x8 PFS3>PFS1 PFS1:12-16`: time, type, sender, recipients, and carried or requested numbers."""
    return [
        f"{elapsed(line)} {line['type']} {line['from']}>{','.join(line['to'])} {line['carries'] or line['asks']}".rstrip()
        for line in records
        if line["kind"] == "message"
        and line["type"] in types
        and sender in (None, line["from"])
        and folder in (None, line["folder"])
    ]


# --- vectors ----------------------------------------------------------------------------------------------------------


def step(at: str, command: str, value: str) -> str:
    return f'[[steps]]\nat = "{at}"\n{command} = {value}\n'


def post(at: str, store: str, folder: str = "/F", **extra: object) -> str:
    more = "".join(f", {key} = {value}" for key, value in extra.items())
    return step(at, "post", f'{{ store = "{store}", folder = "{folder}"{more} }}')


def scenario_text(name: str, *steps: str, sites: str = "S S", end: str, folders: str = "/F", **options: str) -> str:
    """Return a scenario with stores PFS1, PFS2, ... at the given sites, each with a replica of every folder."""
    stores = [f"PFS{index}" for index in range(1, len(sites.split()) + 1)]
    head = [
        f'name = "{name}"',
        f'profile = "{options.get("profile", "exchange_2007")}"',
        "start = 2026-01-05T00:00:00Z",
        f'end = "{end}"',
        f'interval = "{options.get("interval", "15m")}"',
        options.get("policy", ""),
        *(f'[stores.{store}]\nsite = "{site}"' for store, site in zip(stores, sites.split(), strict=True)),
        options.get("links", ""),
        *(f'[folders."{folder}"]\nreplicas = {stores}'.replace("'", '"') for folder in folders.split()),
    ]
    return "\n".join([*head, *steps])


LOST = (  # PFS2 detects a gap at 45m, and its source then goes down
    step("0m", "cut", '["PFS2"]'),
    post("0m", "PFS1"),
    step("30m", "heal", '["PFS2"]'),
    post("30m", "PFS1"),
    step("45m", "down", '["PFS1"]'),
)
SLOW = '[[links]]\nfrom = "A"\nto = "C"\ncost = 1\ndelay = "{}"'
SIX_HOURS = '[policy]\nbackfill_timeouts = { local = ["6h", "12h", "24h"], remote = ["6h", "12h", "24h"] }'


def delayed_scenario(name: str, delay: str) -> str:
    """Return a scenario in which PFS3 learns from PFS2 at 16m of a change that takes `delay` to arrive from PFS1."""
    steps = (post("0m", "PFS1"), post("1m", "PFS2"))
    return scenario_text(name, *steps, sites="A B C", end="8h", interval="1m", policy=SIX_HOURS, links=SLOW.format(delay))


VECTORS = {
    "arrival comes first": scenario_text(
        "arrival comes first",
        post("0m", "PFS1", item='"plan"'),
        step("15m", "modify", '{ store = "PFS2", folder = "/F", item = "plan" }'),
        end="1h",
    ),
    "a clock ahead at the end": scenario_text(
        "a clock ahead at the end",
        step("30m", "clock", '"12h"'),
        post("40m", "PFS1"),
        step("45m", "why", '{ store = "PFS2", folder = "1-1", item = "PFS1:1" }'),
        end="2h",
    ),
    "V28": scenario_text("V28", *LOST, end="120h"),
    "V29": scenario_text("V29", *LOST, sites="S T", end="190h"),
    "V30": delayed_scenario("V30", "6h15m"),
    "V30 in time": delayed_scenario("V30 in time", "6h16m"),
    "V30 late": delayed_scenario("V30 late", "6h17m"),
    "V31": scenario_text("V31", post("14m", "PFS1"), end="40h", interval="1m", profile="exchange_2003"),
    "V32": scenario_text("V32", post("16m", "PFS1"), end="40h", interval="1m", profile="exchange_2003"),
    "V33": scenario_text("V33", post("0m", "PFS1"), post("23h", "PFS1"), end="60h"),
    "V34": scenario_text(
        "V34",
        post("0m", "PFS1", "/Six", count=6, size=51_200),
        post("0m", "PFS1", "/Seven", count=7, size=51_200),
        post("0m", "PFS1", "/Big", size=51_200),
        post("0m", "PFS1", "/Big", size=1_048_576),
        post("0m", "PFS1", "/Big", size=51_200),
        end="1h",
        folders="/Six /Seven /Big",
    ),
    "V35": scenario_text(
        "V35",
        post("0m", "PFS1", "/F", count=5),
        step("0m", "rename_folder", '{ store = "PFS1", folder = "/X", name = "X1" }'),
        post("0m", "PFS1", "/G", count=3),
        step("0m", "rename_folder", '{ store = "PFS1", folder = "/Y", name = "Y1" }'),
        end="1h",
        folders="/F /G /X /Y",
    ),
}


@pytest.mark.rule("R91", "R92", "R93")
@pytest.mark.parametrize(
    ("name", "hours"), [("V28", (6, 18, 42, 66, 90, 114)), ("V29", (12, 36, 84, 132, 180))], ids=["V28", "V29"]
)
def test_each_timeout_starts_at_previous_request(scenario_records: RecordsByOrg, name: str, hours: tuple[int, ...]) -> None:
    """A gap detected at 45m is never answered, by a source in the same site or in another."""
    detected = timedelta(minutes=45)
    expected = [f"{show_duration(detected + timedelta(hours=hour))} 0x8 PFS2>PFS1 PFS1:1" for hour in hours]
    assert messages(scenario_records[name], "0x8") == expected
    assert scenario_records[name][-1]["missing"] == 1
    after_going_down = [
        line for line in messages(scenario_records[name], *MessageType, sender="PFS1") if not line.startswith(("0m", "30m"))
    ]
    assert not after_going_down  # a store that is down sends nothing


@pytest.mark.rule("R90", "R93")
@pytest.mark.parametrize(("name", "requests"), [("V30", []), ("V30 in time", []), ("V30 late", ["6h16m 0x8 PFS3>PFS1 PFS1:1"])])
def test_change_arriving_within_first_timeout_is_not_requested(
    scenario_records: RecordsByOrg, name: str, requests: list[str]
) -> None:
    """The gap is detected at 16m. The change arrives a minute before, at, or a minute after the timeout."""
    assert messages(scenario_records[name], "0x8") == requests
    assert scenario_records[name][-1]["converged"]


@pytest.mark.rule("R137")
@pytest.mark.parametrize(("name", "at"), [("V31", "24h15m"), ("V32", "36h15m")])
def test_unsolicited_status_is_sent_at_fixed_times(scenario_records: RecordsByOrg, name: str, at: str) -> None:
    """Exchange 2003 checks at 00:15 and 12:15 whether the last change is a day old."""
    sent = messages(scenario_records[name], "0x10", sender="PFS1", folder="/F")
    assert sent[:1] == [f"{show_duration(duration(at))} 0x10 PFS1>PFS2"]


def duration(text: str) -> timedelta:
    hours, minutes = text.removesuffix("m").split("h")
    return timedelta(hours=int(hours), minutes=int(minutes))


def test_item_can_be_modified_in_round_of_its_arrival(scenario_records: RecordsByOrg) -> None:
    """Messages are applied before edits are ingested."""
    records = scenario_records["arrival comes first"]
    assert not [line for line in records if line["kind"] == "refused"]
    assert messages(records, "0x4") == ["0m 0x4 PFS1>PFS2 PFS1:1", "15m 0x4 PFS2>PFS1 PFS2:1"]


def test_end_record_is_last_when_clock_is_ahead(scenario_records: RecordsByOrg) -> None:
    """All records use the organization's clock. `why` works for the hierarchy as for any folder."""
    records = scenario_records["a clock ahead at the end"]
    timeline = [(record["kind"], elapsed(record)) for record in records if record["kind"] != "message"]
    assert timeline == [("why", "12h45m"), ("end", "14h")]
    [why] = [line for line in records if line["kind"] == "why"]
    assert (why["folder"], why["item"], why["cause"]) == ("1-1", "PFS1:1", "here")
    assert (
        first_difference(records, list(oracle.play(parse(VECTORS["a clock ahead at the end"], "clock", conf_folder())))) is None
    )


@pytest.mark.rule("R136")
def test_each_change_postpones_unsolicited_status(scenario_records: RecordsByOrg) -> None:
    """Changes at 0h and 23h produce one status at 47h. PFS2 receives them, and sends its status, 15m later."""
    assert messages(scenario_records["V33"], "0x10", folder="/F") == [
        f"{show_duration(duration('47h0m'))} 0x10 PFS1>PFS2",
        f"{show_duration(duration('47h15m'))} 0x10 PFS2>PFS1",
    ]


@pytest.mark.rule("R50", "R53", "R54")
def test_changes_fill_messages_up_to_the_limit(scenario_records: RecordsByOrg) -> None:
    """Six 50KB changes fill a message and a seventh starts another. An oversized change goes alone (R54)."""
    sent = [(line["folder"], line["carries"], line["bytes"]) for line in scenario_records["V34"] if line["kind"] == "message"]
    assert sent == [
        ("/Big", "PFS1:1", 51_200),
        ("/Big", "PFS1:2", 1_048_576),
        ("/Big", "PFS1:3", 51_200),
        ("/Seven", "PFS1:1-6", 307_200),
        ("/Seven", "PFS1:7", 51_200),
        ("/Six", "PFS1:1-6", 307_200),
    ]


@pytest.mark.rule("R37", "R40", "R49", "R50", "R51", "R52")
def test_folders_and_the_hierarchy_never_share_a_message(scenario_records: RecordsByOrg) -> None:
    """Five changes in F, three in G and two folder renames produce three messages in one cycle (R49-R52)."""
    sent = [(line["type"], line["folder"], line["carries"]) for line in scenario_records["V35"] if line["kind"] == "message"]
    assert sent == [("0x2", "1-1", "PFS1:5-6"), ("0x4", "/F", "PFS1:1-5"), ("0x4", "/G", "PFS1:1-3")]
