"""Row digests: which differences they detect and which they ignore."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from datetime import UTC, datetime
from itertools import groupby
from typing import Any

import pyarrow as pa
import pytest
from pyspark.sql import SparkSession

from pfspark.spark.data.conversion import local_frame, rows_of, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.execution.small import child_session, keeping_active_session
from pfspark.storage.rounds import legacy_digests, sha256_digests
from pfspark.storage.rounds.digests import digests, row_hashes, table_digests
from pfspark.storage.rounds.ledger import HISTORY_TABLES

Digest = Callable[..., str]
"""Returns the digest of rows of `changes`, or of the table `name`."""

MONDAY = datetime(2026, 1, 5, microsecond=1, tzinfo=UTC)
STAMP = {"at": MONDAY, "origin": "PFS1", "cn": 1}
CHANGE: dict[str, Any] = {
    "org": "main", "folder": "1-1", "origin": "PFS1", "cn": 1, "object": "PFS1:1", "action": "create_folder", "size": 0,
    "properties": [{"name": "name", "value": "Sälés", "stamp": STAMP}, {"name": "note", "value": None, "stamp": None}],
    "predecessors": [], "at": MONDAY, "round": 3,
}  # fmt: skip


def legacy(*rows: dict[str, Any], name: str = "changes") -> str:
    return legacy_digests.digest(name, [rows_of(name, rows)])


@pytest.fixture
def current(spark: SparkSession) -> Digest:
    return lambda *rows, name="changes": table_digests(Evaluator(spark), {name: Relation.of(rows, schema_of(name))})[name]


@pytest.fixture(params=[3, 5], ids="format {}".format)
def digest_of(request: pytest.FixtureRequest, current: Digest) -> Digest:
    return legacy if request.param == 3 else current


def format_4(spark: SparkSession, rows: list[dict[str, Any]], name: str = "changes") -> str:
    hashes = sha256_digests.row_hashes(Relation.of(rows, schema_of(name)).frame(spark).repartition(3), table=name)
    [row] = sha256_digests.digests(hashes).collect()
    return row["digest"]


def xxhash64(*values: str | int) -> int:
    """Compute Spark's `xxhash64` of bigints and of strings below 32 bytes, from the XXH64 specification."""
    p1, p2, p3, p4, p5 = 0x9E3779B185EBCA87, 0xC2B2AE3D27D4EB4F, 0x165667B19E3779F9, 0x85EBCA77C2B2AE63, 0x27D4EB2F165667C5

    def rotated(value: int, bits: int) -> int:
        return (value << bits | value % 2**64 >> 64 - bits) % 2**64

    state = 42
    for value in values:
        data = value.encode() if isinstance(value, str) else value.to_bytes(8, "little", signed=True)
        state += p5 + len(data)
        while data:
            size = next(each for each in (8, 4, 1) if each <= len(data))
            lane, data = int.from_bytes(data[:size], "little"), data[size:]
            if size == 8:
                state = rotated(state ^ rotated(lane * p2, 31) * p1, 27) * p1 + p4
            else:
                state = rotated(state ^ lane * p1, 23) * p2 + p3 if size == 4 else rotated(state ^ lane * p5, 11) * p1
        for shift, factor in ((33, p2), (29, p3), (32, 1)):
            state = (state ^ state % 2**64 >> shift) * factor % 2**64
    return state - (state >> 63 << 64)


def sha256(*texts: str) -> str:
    return hashlib.sha256("".join(sorted(texts)).encode()).hexdigest()


@pytest.mark.integration
@pytest.mark.parametrize(
    "settings",
    [
        {"spark.sql.ansi.enabled": "true", "spark.sql.codegen.factoryMode": "CODEGEN_ONLY"},
        {"spark.sql.ansi.enabled": "false", "spark.sql.session.timeZone": "Asia/Kolkata"},
    ],
    ids=["compiled", "other time zone"],
)
def test_format_5_matches_an_independent_computation(current: Digest, spark: SparkSession, settings: dict[str, str]) -> None:
    """Stored ledgers depend on this encoding, so a Spark version that changes it must fail here."""
    micros = 1767571200000001
    stamp = ("properties.stamp", "properties.stamp.at", micros, "properties.stamp.origin", "PFS1", "properties.stamp.cn", 1)
    properties = (
        xxhash64("properties", "properties.name", "name", "properties.value", "Sälés", *stamp),
        xxhash64("properties", "properties.name", "note"),
    )
    before = ("org", "main", "folder", "1-1", "origin", "PFS1", "cn")
    after = ("object", "PFS1:1", "action", "create_folder", "properties", *properties, "predecessors", "size", 0, "round", 3)
    numbers = [*range(100), *[7] * 200]
    total = sum(xxhash64(*before, cn, *after, "at", micros) for cn in numbers)
    assert abs(total) > 2**63
    rows = [CHANGE | {"cn": cn} for cn in numbers]
    with keeping_active_session():
        frame = Relation.of(rows, schema_of("changes")).frame(child_session(spark, settings)).repartition(3)
    [row] = digests(row_hashes(frame.withColumn("cn", frame.cn.cast("int")), table="changes"), per_round=True).collect()
    assert current(*rows) == row["digest"] == sha256(f"300:{total}")


@pytest.mark.exhaustive
def test_format_5_tells_apart_rows_that_a_plain_sum_of_hashes_would_not(current: Digest) -> None:
    one, other = CHANGE | {"name": "a"}, CHANGE | {"cn": 2, "name": "b"}
    variants = [
        (one, other), (one, one), (other, other), (one, other, one, one), (one | {"name": "b"}, other | {"name": "a"}),
        (one | {"name": None, "hash": "a"}, other), (one | {"predecessors": [None]}, other),
        (one | {"predecessors": [{}]}, other), (one | {"predecessors": [{"origin": "a"}, {"cn": 1}]}, other),
        (one | {"predecessors": [{"origin": "a", "cn": 1}, {}]}, other),
    ]  # fmt: skip
    assert len({current(*rows) for rows in variants}) == len(variants)


@pytest.mark.exhaustive
def test_format_5_ignores_the_order_of_map_entries_only(current: Digest) -> None:
    maps = [[("b", "c"), ("a", None)], [("a", None), ("b", "c")], [("a", ""), ("b", "c")], [("a", "c"), ("b", None)], [], None]
    first, *others = (current({"properties": each}, name="deferred_edits") for each in maps)
    assert first == others[0] and len({*others}) == len(others)


@pytest.mark.integration
def test_format_4_matches_an_independent_computation(spark: SparkSession) -> None:
    """Stored ledgers depend on this encoding, so a Spark version that changes it must fail here."""
    text = (
        '{"org":"main","folder":"1-1","origin":"PFS1","cn":%d,"object":"PFS1:1","action":"create_folder","properties":'
        '[{"name":"name","value":"Sälés","stamp":{"at":1767571200000001,"origin":"PFS1","cn":1}},{"name":"note"}],'
        '"predecessors":[],"size":0,"round":3,"at":1767571200000001}'
    )
    hashes = sorted(sha256(text % cn) for cn in range(300))
    buckets = [sha256(*bucket) for _, bucket in groupby(hashes, lambda each: each[:3])]
    assert len(buckets) < len(hashes)
    assert format_4(spark, [CHANGE | {"cn": cn} for cn in range(300)]) == sha256(*buckets)


@pytest.mark.exhaustive
def test_format_4_sorts_maps_and_escapes_text(spark: SparkSession) -> None:
    row = {"properties": [("b", '"\n\x1f😀'), ("a", None)], "deleted": False}
    text = r'{"properties":[{"key":"a"},{"key":"b","value":"\"\n\u001F😀"}],"deleted":false}'
    assert format_4(spark, [row], "deferred_edits") == sha256(sha256(sha256(text)))


@pytest.mark.exhaustive
def test_digest_ignores_row_order(digest_of: Digest) -> None:
    other = {**CHANGE, "cn": 2, "properties": None}
    assert digest_of(CHANGE, other) == digest_of(other, CHANGE)
    assert digest_of() == sha256()


def test_legacy_digest_ignores_page_boundaries() -> None:
    rows = rows_of("changes", [CHANGE | {"cn": cn, "properties": [CHANGE["properties"], None, []][cn % 3]} for cn in range(9)])
    pages = [rows.slice(first, 1) for first in range(9)]
    assert len({legacy_digests.digest("changes", each) for each in ([rows], pages, [pa.concat_tables(pages)])}) == 1


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "other",
    [
        {"hash": "a"}, {"hash": ""}, {"size": None}, {"round": 4}, {"at": MONDAY.replace(microsecond=2)}, {"properties": []},
        {"predecessors": None}, {"properties": CHANGE["properties"][:1]}, {"properties": CHANGE["properties"][::-1]},
        {"origin": "PFS", "object": "1PFS1:1"}, {"name": "-"}, {"predecessors": [{"origin": None, "cn": None}]},
    ],
    ids=str,
)  # fmt: skip
def test_different_rows_have_different_digests(other: dict[str, Any], digest_of: Digest) -> None:
    assert digest_of({**CHANGE, **other}) != digest_of(CHANGE)
    assert digest_of(CHANGE, CHANGE) != digest_of(CHANGE)


@pytest.mark.exhaustive
def test_digest_covers_columns_added_by_later_formats(digest_of: Digest) -> None:
    row = {"org": "main", "store": "PFS1", "message_id": "m", "at": MONDAY, "round": 3}
    counts = [None, {"carried": 1, "new": 0}, {"carried": 1, "new": 1}, {"carried": None, "new": None}]
    assert len({digest_of({**row, "counts": each}, name="receipts") for each in counts}) == len(counts)


def test_legacy_digests_are_computed_per_round() -> None:
    rows = rows_of("changes", [CHANGE, {**CHANGE, "round": 4}, {**CHANGE, "round": 4, "cn": 2}])
    by_round = legacy_digests.digests_by_round("changes", [rows.slice(0, 2), rows.slice(2)])
    assert by_round == {3: legacy(CHANGE), 4: legacy({**CHANGE, "round": 4}, {**CHANGE, "round": 4, "cn": 2})}


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", HISTORY_TABLES)
def test_legacy_digest_survives_round_trip_through_spark(name: str, spark: SparkSession) -> None:
    """Rows are digested before they are written, and again as Spark returns them."""
    full = {"changes": CHANGE, "messages": {"recipients": [{"store": "PFS1", "due": MONDAY}], "responders": ["é", None]}}
    rows = rows_of(name, [{"org": "main", "round": 1}, {"at": MONDAY, **full.get(name, {}), "round": 2}])
    back = local_frame(spark, rows, schema_of(name)).repartition(2, "round").toArrow()
    assert legacy_digests.digest(name, [back]) == legacy_digests.digest(name, [rows])
