"""Tests of the order of backfill sources and status responders: each sort key, and its precedence over the next.

A case lists peers in the expected order. It runs twice, with names in ascending and in descending order, so that the tie-break by
name cannot produce the result.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark import cntext
from pfspark.config.policy import load_profile
from pfspark.config.resources import conf_folder
from pfspark.rules import source_ranking
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

NOW = datetime.fromisoformat("2026-01-05T12:00:00+00:00")
HOUR = timedelta(hours=1)
WANTED = "X:1-4"


@dataclass(frozen=True)
class Peer:
    """Another replica. By default it is in the same site, runs Exchange 2007, is idle and has everything."""

    cost: int | None = 0
    """0 for the requester's site; None for another site without affinity."""
    delay: int | None = 0
    version: str | None = "2007"
    preferred: bool | None = False
    silent: bool = False
    offers: str = WANTED
    asked: int | None = None
    """Hours since it was last asked."""
    active: bool = False
    """Whether it has sent changes."""
    age: int = 1
    """Days since its replica was added."""


@dataclass(frozen=True)
class Case:
    """The peers in their expected order, and `others`, which must not be selected."""

    rules: str
    peers: tuple[Peer, ...]
    others: tuple[Peer, ...] = ()
    asks: tuple[str, ...] = ()
    """The ranges that are requested from each peer."""
    profile: str = "exchange_2007"


def case(rules: str, *peers: Peer, **more: Any) -> Case:
    return Case(rules, peers, **more)


def case_2000(rules: str, *peers: Peer, **more: Any) -> Case:
    """Return a case that uses the Exchange 2000 profile."""
    return Case(rules, peers, profile="exchange_2000", **more)


NEAR, FAR = Peer(), Peer(cost=9)
OLD = "5.5"

SOURCES = [
    case("R98 an unavailable source is last, even if preferred and local", FAR, Peer(silent=True, preferred=True)),
    case("R99 the preferred one comes first, however far", Peer(cost=9, preferred=True), NEAR),
    case("R100 lower cost first, whatever the version", Peer(version=OLD), Peer(cost=2, version="2003"), FAR),
    case("R101 newest first, whatever the amount", Peer(offers="X:1"), Peer(version="2003"), Peer(version="2000")),
    case(
        "R101 versions compare by their leading number",
        *(Peer(version=version) for version in ("123456789012", "2003", "6.5 SP1", "6.0", "5.5.2653", "4.0.9", "v6")),
    ),
    case("R101 a missing version is the oldest", Peer(version="4.0", offers="X:1"), Peer(version=None), Peer(version="", cost=1)),
    case("R99 a null preference counts as false", NEAR, Peer(cost=1, preferred=None), FAR),
    case("R100 a null cost counts as 1", NEAR, Peer(cost=None), Peer(cost=2)),
    case_2000("R110 a null delay counts as 0", Peer(cost=None, delay=None), Peer(cost=None, delay=1)),
    case("R102 the source with more changes comes first", NEAR, Peer(offers="X:2-4"), Peer(offers="X:1")),
    case(
        "R103 a source without the changes is dropped",
        Peer(offers="X:1"),
        others=(Peer(offers="Y:1", preferred=True), Peer(offers="")),
    ),
    case(
        "R104 what the first lacks is asked of the next",
        Peer(offers="X:1-2", preferred=True),
        Peer(offers="X:2-3"),
        Peer(cost=1),
        asks=("X:1-2", "X:3", "X:4"),
    ),
    case("R104 a full match is asked for everything", NEAR, FAR, asks=(WANTED,)),
    case_2000("R107 R117 only the first full match is asked", NEAR, FAR, Peer(version=OLD), asks=(WANTED,)),
    case_2000("R108 own site, longest ago asked first", NEAR, Peer(asked=9), Peer(asked=2), Peer(asked=1)),
    case_2000("R109 then other sites by cost", Peer(asked=1), Peer(cost=1, delay=9), Peer(cost=2), Peer(cost=3)),
    case_2000("R110 then sites without affinity by time", Peer(cost=9), Peer(cost=None, delay=1), Peer(cost=None, delay=2)),
    case_2000(
        "R111 then old ones of the own site, longest ago first", Peer(cost=None), Peer(version=OLD), Peer(asked=1, version=OLD)
    ),
    case_2000(
        "R112 then old remote ones by cost", Peer(asked=1, version=OLD), Peer(cost=1, version=OLD), Peer(cost=2, version=OLD)
    ),
    case_2000(
        "R113 finally those without affinity by time",
        Peer(cost=9, version=OLD),
        Peer(cost=None, delay=1, version=OLD),
        Peer(cost=None, delay=2, version=OLD),
    ),
    case_2000(
        "R114 a remote 2000 server beats a local 5.5 server", Peer(cost=9, version="2000"), Peer(version=OLD), asks=(WANTED,)
    ),
    case_2000("R115 partial matches are passed over", Peer(cost=9, version=OLD), Peer(offers="X:1-3"), asks=(WANTED,)),
    case_2000(
        "R115 without a full match, the last group comes first",
        Peer(offers="X:1", version=OLD),
        Peer(offers="X:1-3"),
        Peer(cost=9, offers="X:1-3"),
        asks=("X:1", "X:2-3"),
    ),
    case_2000(
        "R116 R107 one request to a full match is enough",
        Peer(cost=None, version=OLD),
        Peer(offers="X:1-2"),
        Peer(offers="X:3-4", asked=1),
        asks=(WANTED,),
    ),
    case_2000(
        "R118 R119 without a full match, several are asked, also in other sites",
        Peer(cost=9, offers="X:3-4"),
        Peer(offers="X:1-3"),
        asks=("X:3-4", "X:1-2"),
    ),
]


@pytest.mark.rule("R98", "R99", "R100", "R101", "R102", "R103", "R104")
@pytest.mark.rule("R107", "R108", "R109", "R110", "R111", "R112", "R113", "R114", "R115", "R116", "R117", "R118", "R119")
def test_sources_are_ranked_and_asked_in_order(spark: SparkSession) -> None:
    orgs = named_twice(SOURCES)
    inputs = frames(spark, orgs)
    missing = frame_of(spark, [(org, "ME", "/F", "X", 1, 4) for org in orgs], MISSING)
    context = {name: inputs[name] for name in ("stores", "links", "contacts", "clock")}
    order: dict[str, dict[int, str]] = defaultdict(dict)
    ranking = source_ranking.rank(missing, offers=inputs["offers"], **context)
    rows = ranking.collect()
    for row in rows:
        order[row["org"]][row["rank"]] = row["peer"]
    found = {org: [order[org][nth] for nth in sorted(order[org])] for org in orgs}
    assert found == {org: names for org, (_, names, _) in orgs.items()}

    due = frame_of(spark, [(org, "ME", "/F", "X", 1, 4, 0, 0, 0, None, NOW) for org in orgs], DUE)
    asked: dict[tuple[str, str], str] = {}
    ranked = frame_of(spark, rows, ranking.schema)
    for row in source_ranking.choose(due, ranked=ranked, offers=inputs["offers"]).collect():
        previous = cntext.parse(asked.get((row["org"], row["peer"]), ""))
        asked[row["org"], row["peer"]] = cntext.show(cntext.union(previous, {"X": ((row["cn_min"], row["cn_max"]),)}))
    for org, (one, names, _) in orgs.items():
        if one.asks:
            by_peer = {peer: ranges for (requesting_org, peer), ranges in asked.items() if requesting_org == org}
            assert by_peer == dict(zip(names, one.asks, strict=False)), org


def test_ranking_breaks_ties_by_name_and_skips_unknown_stores(spark: SparkSession) -> None:
    """A store without a site is remote."""
    inputs = frames(spark, {"o": (case("ties", *[NEAR] * 5), ["é", "P2", "P10", "A", "unknown"], [])})
    sites = {"ME": "HERE", "é": "HERE", "P2": "HERE", "P10": "HERE", "A": None}
    ranked = source_ranking.rank(
        frame_of(spark, [("o", "ME", "/F", "X", 1, 4)], MISSING),
        stores=frame_of(spark, [("o", store, site, "2007", False) for store, site in sites.items()], DDL["stores"]),
        **{name: inputs[name] for name in ("offers", "links", "contacts", "clock")},
    )
    assert sorted((row["rank"], row["peer"]) for row in ranked.collect()) == [(1, "P10"), (2, "P2"), (3, "é"), (4, "A")]


def test_split_range_keeps_times_before_1970(spark: SparkSession) -> None:
    asked = datetime.fromisoformat("1969-12-31T11:59:07.000005+00:00")
    replica = ("o", "ME", "/F")
    chosen = source_ranking.choose(
        frame_of(spark, [(*replica, "X", 1, 4, 0, 0, 2, asked, asked + HOUR)], DUE),
        ranked=frame_of(spark, [(*replica, "B", 1), (*replica, "A", 2)], f"{KEY}, peer string, rank int"),
        offers=frame_of(spark, [(*replica, "X", "B", 2, 3), (*replica, "X", "A", 1, 9)], DDL["offers"]),
    )
    rows = chosen.toArrow().to_pylist()
    assert sorted((row["cn_min"], row["cn_max"], row["peer"]) for row in rows) == [(1, 1, "A"), (2, 3, "B"), (4, 4, "A")]
    assert {(row["attempt"], row["asked"], row["now"]) for row in rows} == {(2, asked, asked + HOUR)}


RESPONDERS = [
    case_2000(
        "R121 three, and the oldest",
        Peer(age=9),
        Peer(cost=1),
        Peer(cost=2),
        Peer(cost=8, age=10),
        others=(Peer(cost=5), Peer(cost=4, version=OLD)),
    ),
    case_2000("R121 two holders, both", Peer(), Peer(cost=None)),
    case_2000(
        "R122 own site, longest ago first", Peer(age=9), Peer(asked=9), Peer(asked=3), others=(Peer(asked=2), Peer(asked=1))
    ),
    case_2000(
        "R123 then active ones by cost",
        Peer(age=9),
        Peer(cost=5, active=True),
        Peer(cost=6, active=True),
        others=(Peer(cost=1), Peer(cost=7, active=True)),
    ),
    case_2000(
        "R124 the own site first, even if asked recently",
        Peer(asked=1, age=9),
        Peer(cost=1, active=True),
        Peer(cost=2),
        others=(Peer(cost=None),),
    ),
    case_2000(
        "R125 then those not known to be active, by cost",
        Peer(cost=9, active=True, age=9),
        Peer(cost=1),
        Peer(cost=2),
        others=(Peer(cost=3), Peer(cost=None)),
    ),
    case_2000(
        "R126 then other sites by time", Peer(age=9), Peer(cost=3), Peer(cost=None, delay=1), others=(Peer(cost=None, delay=2),)
    ),
    case_2000("R127 and these too, if there is room", Peer(age=9), Peer(cost=None, delay=5), Peer(cost=None, delay=9)),
    case_2000(
        "R128 the oldest copy is on the list already", Peer(), Peer(cost=1, age=9), Peer(cost=2), others=(Peer(cost=3, age=8),)
    ),
]


RESTORE_RESPONDERS = [
    case(
        "R102 R132 peers with the most missing changes first",
        Peer(offers="X:1-4"), Peer(offers="X:2-4"), Peer(offers="X:1"), others=(Peer(offers="Y:1"), Peer(offers="")),
    ),
    case("R132 R121 a peer without the changes is named if there is room", Peer(offers="X:1"), Peer(offers="")),
    case(
        "R133 cost and version before amount", Peer(offers=""), Peer(version="2003"), Peer(version="2000", offers="X:1"),
        others=(Peer(version="2000", offers=""), FAR, Peer(silent=True)),
    ),
    case("R134 the preferred one", Peer(cost=9, preferred=True, offers=""), NEAR, Peer(offers="X:1"), others=(FAR,)),
]  # fmt: skip


@pytest.mark.rule("R132", "R133", "R134")
def test_restore_and_restart_name_three_responders_in_source_order(spark: SparkSession) -> None:
    orgs = named_twice(RESTORE_RESPONDERS)
    assert select_responders(spark, orgs, "three") == {
        (org, name, False) for org, (_, names, _) in orgs.items() for name in names
    }


@pytest.mark.rule("R120", "R121", "R122", "R123", "R124", "R125", "R126", "R127", "R128")
def test_exchange_2000_responders(spark: SparkSession) -> None:
    """Responders that are selected for being in the same site are stamped (R122)."""
    orgs = named_twice(RESPONDERS)
    assert select_responders(spark, orgs, "three_and_oldest") == {
        (org, name, peer.cost == 0) for org, (one, names, _) in orgs.items() for name, peer in zip(names, one.peers, strict=True)
    }


# --- helpers ---

KEY = "org string, store string, folder string"
MISSING = f"{KEY}, origin string, cn_min bigint, cn_max bigint"
DUE = f"{MISSING}, same_site_count int, delete_pending_count int, attempt bigint, asked timestamp, now timestamp"

NamedCases = dict[str, tuple[Case, list[str], list[str]]]


def named_twice(cases: list[Case]) -> NamedCases:
    """Name the peers and the others of each case twice: in ascending and in descending order."""
    found: NamedCases = {}
    for one in cases:
        positions = range(len(one.peers) + len(one.others))
        for direction in ("rising", "falling"):
            names = [f"P{position if direction == 'rising' else 9 - position}" for position in positions]
            found[f"{one.rules}, names {direction}"] = one, names[: len(one.peers)], names[len(one.peers) :]
    return found


def select_responders(spark: SparkSession, orgs: NamedCases, rule: str) -> set[tuple[str, str, bool]]:
    """Return the responders as (organization, peer, stamped) when X:1-4 is missing."""
    inputs = frames(spark, orgs)
    requests = frame_of(spark, [(org, "ME", "/F", rule) for org in orgs], f"{KEY}, responder_rule string")
    missing = frame_of(spark, [(org, "ME", "/F", "X", 1, 4) for org in orgs], MISSING)
    context = {name: inputs[name] for name in ("holders", "offers", "stores", "links", "contacts", "folder_properties", "clock")}
    found = source_ranking.responders(requests, missing=missing, **context).collect()
    return {(row["org"], row["peer"], row["counts_as_request"]) for row in found}


def frames(spark: SparkSession, orgs: NamedCases) -> dict[str, DataFrame]:
    """Build the inputs of the rules for the organizations. Each remote peer has its own site."""
    rows: dict[str, list[Any]] = defaultdict(list)
    for org, (one, names, others) in orgs.items():
        policy = load_profile(one.profile, conf_folder()).columns()
        rows["clock"].append((org, NOW, policy["source_keys"], policy["full_match_first"]))
        rows["stores"].append((org, "ME", "HERE", "2007", False))
        for name, peer in zip([*names, *others], [*one.peers, *one.others], strict=True):
            site = "HERE" if peer.cost == 0 else f"at {name}"
            rows["stores"].append((org, name, site, peer.version, peer.preferred))
            if site != "HERE":
                rows["links"].append((org, "HERE", site, peer.cost, peer.delay))
            asked = None if peer.asked is None else NOW - peer.asked * HOUR
            rows["contacts"].append((org, "ME", name, asked, NOW if peer.silent else None, NOW if peer.active else None))
            rows["offers"] += [
                (org, "ME", "/F", origin, name, low, high)
                for origin, spans in cntext.parse(peer.offers).items()
                for low, high in spans
            ]
            rows["holders"].append((org, "ME", "/F", name))
            rows["folder_properties"].append((org, "ME", "/F", f"replica:{name}", (NOW - 24 * peer.age * HOUR,)))
    return {name: frame_of(spark, rows[name], ddl) for name, ddl in DDL.items()}


DDL = {
    "clock": "org string, now timestamp, source_keys array<string>, full_match_first boolean",
    "stores": "org string, store string, site string, version string, preferred boolean",
    "links": "org string, from_site string, to_site string, cost bigint, delay_s bigint",
    "contacts": "org string, store string, peer string, asked timestamp, silent timestamp, sent timestamp",
    "offers": f"{KEY}, origin string, peer string, cn_min bigint, cn_max bigint",
    "holders": f"{KEY}, peer string",
    "folder_properties": f"{KEY}, property string, stamp struct<at:timestamp>",
}
