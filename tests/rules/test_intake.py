"""Tests of edit ingestion, and of how rules handle malformed values that are already in the tree."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import PARENT
from pfspark.model.table import STAMP
from pfspark.rules import aging, hierarchy, intake, sending, source_ranking
from pfspark.spark.data.conversion import arrow, input_schema, local_frame, schema_of
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

NOW = datetime.fromisoformat("2026-01-05T00:15:00+00:00")
FOLDER = {"name": "Sales", "parent": ""}
TREE = f"org string, store string, folder string, property string, value string, stamp {STAMP}"
YEAR_20000 = "timestamp_micros(569000000000000000)"

GOOD: dict[str, dict[str, Any]] = {
    "post": {"action": "post"},
    "post with nulls": {"action": "post", "size": None, "properties": None},
    "arbitrary headers": {"action": "post", "properties": {"schedule": "x", "deleted": "y", "*": "z"}},
    "modify": {"action": "modify", "item": "P1:1", "size": 2**62 - 1},
    "create": {"action": "create_folder", "properties": {**FOLDER, "replica:P1": "listed"}},
    "set all": {
        "action": "set_folder",
        "properties": {
            "schedule": "0-15,1920-1980", "size_limit": "0", "age_limit": "86400", "deleted_item_retention": "0", "conflict": "2",
            "priority": "not urgent", "description": "", "replica:P2": "removed",
        },
    },
    "earliest time": {"action": "post", "at": datetime(1900, 1, 1, tzinfo=UTC)},
    "empty body": {"action": "post", "size": 0},
    "lower bounds": {"action": "set_folder", "properties": {"age_limit": "1", "conflict": "0", "name": ""}},
    "upper bounds": {
        "action": "set_folder",
        "properties": {"size_limit": str(2**62 - 1), "age_limit": str(10**11), "deleted_item_retention": str(10**11)},
    },
    "leading zeros and free text": {"action": "set_folder", "properties": {"size_limit": "007", "note": "kept\n"}},
    "never sent and never expiring": {"action": "set_folder", "properties": {"schedule": "", "age_limit": "none"}},
}  # fmt: skip
BAD: dict[str, dict[str, Any]] = {
    "no action": {"action": None},
    "unknown action": {"action": "drop"},
    "no time": {"action": "post", "at": None},
    "time too early": {"action": "post", "at": datetime(1, 1, 2)},
    "just before the earliest time": {"action": "post", "at": datetime(1899, 12, 31, 23, 59, 59, 999_999, tzinfo=UTC)},
    "just above the largest size": {"action": "post", "size": 2**62},
    "time too late": {"action": "post", "at": datetime(9999, 12, 30)},
    "negative size": {"action": "post", "size": -1},
    "size overflows": {"action": "post", "size": 2**63 - 1},
    "a post that names its item": {"action": "post", "item": "garbage"},
    "a folder without a name": {"action": "create_folder", "properties": {"parent": ""}},
    "a folder without a parent": {"action": "create_folder", "properties": {"name": "x"}},
    "no name": {"action": "set_folder", "properties": {"name": None}},
    **{
        f"{name} {value}": {"action": "set_folder", "properties": {name: value}}
        for name, values in {
            "schedule": ("always", "1-2,", "1-2\n", "1", "-", "x-y", "123456-1", None),
            "size_limit": ("300KB", "-1", str(2**62), "9" * 40, "1e3", "", None, "12 ", "٣", "1.5", str(2**64)),
            "age_limit": ("2d", "0", "-5", "9" * 18, None, str(10**11 + 1)),
            "parent": (None,),
            "note": (None,),
            "deleted_item_retention": (
                "-1",
                "x",
                "none",
                str(10**11 + 1),
                "\x0130",
                " 30",
                "+30",
                "30\n",
            ),  # Spark would cast some of these to 30
            "conflict": ("3", "true"),
            "priority": ("highest",),
            "replica:P2": ("gone", "leaving", "yes", None),
            "deleted": ("true",),
            "*": ("",),
            "*replica:P2": ("gone",),
        }.items()
        for value in values
    },
}


REPLICAS = [("o", "P1", "P1:1", NOW - timedelta(minutes=1)), ("o", "P1", "1-1", NOW - timedelta(minutes=3))]


def edits(spark: SparkSession, cases: dict[str, dict[str, Any]]) -> DataFrame:
    common = {"org": "o", "store": "P1", "at": NOW - timedelta(minutes=1), "folder": "P1:1", "properties": {}, "size": 1}
    rows = [{**common, "edit_id": name, "place": nth, **case} for nth, (name, case) in enumerate(cases.items())]
    listed = [{**row, "properties": None if row["properties"] is None else [*row["properties"].items()]} for row in rows]
    return local_frame(spark, arrow(schema_of("edits"), listed), schema_of("edits"))


def refusal_reasons(spark: SparkSession, rows: DataFrame) -> dict[str, str | None]:
    return {row["edit_id"]: row["reason"] for row in ingest(spark, rows).collect()}


def ingest(spark: SparkSession, rows: DataFrame) -> DataFrame:
    return intake.receive(
        rows,
        duplicates=intake.duplicate_ids(rows),
        ingested=frame_of(spark, [], "org string, edit_id string"),
        stores=frame_of(spark, [("o", "P1")], "org string, store string"),
        remote=frame_of(spark, [], "org string, store string, host string"),
        replicas=frame_of(spark, REPLICAS, "org string, store string, folder string, at timestamp"),
        conditions=frame_of(spark, [], "org string, store string, down boolean"),
        clock=frame_of(spark, [("o", NOW)], "org string, now timestamp"),
    )


def test_invalid_edits_are_refused_immediately(spark: SparkSession) -> None:
    reasons = refusal_reasons(spark, edits(spark, GOOD | BAD))
    assert reasons == dict.fromkeys(GOOD) | dict.fromkeys(BAD, "bad_value")


@pytest.mark.data_loss
def test_resubmission_without_a_new_incarnation_is_a_duplicate(spark: SparkSession) -> None:
    """The hierarchy's incarnation predates the resubmission; that of P1:1 starts with it. Other edits are unaffected."""
    post = {"action": "post", "item": None}
    cases = {"again:of an item": post, "again:of the tree": {"action": "set_folder"}, "again:made": {**post, "folder": "@x"},
             "of the tree": {"action": "set_folder"}}  # fmt: skip
    assert refusal_reasons(spark, edits(spark, cases)) == dict.fromkeys(cases) | {"again:of the tree": "already_taken_in"}


def test_null_properties_of_a_folder_edit_become_empty(spark: SparkSession) -> None:
    """Null properties would make the replica list null and let the last replica be removed. A post keeps null."""
    cases = {name: {"action": name, "properties": None} for name in ("set_folder", "delete_folder", "post")}
    explicit = {"said": {"action": "set_folder", "properties": {"description": "x"}}}
    found = {row["edit_id"]: row["properties"] for row in ingest(spark, edits(spark, cases | explicit)).collect()}
    assert found == {"set_folder": {}, "delete_folder": {}, "post": None, "said": {"description": "x"}}


@pytest.mark.data_loss
def test_first_edit_with_a_duplicate_id_is_accepted(spark: SparkSession) -> None:
    """Duplicates are ordered by time, `place` and store. IDs are scoped to the organization."""
    before, at = NOW - timedelta(minutes=2), NOW - timedelta(minutes=1)
    submitted = [("o", "b", at, 1, "P1"), ("o", "a", at, 1, "P1"), ("o", "a", at, 2, "P1"), ("o", "a", before, 3, "P1"),
            ("o", "c", at, 1, "P2"), ("o", "c", at, 1, "P1"), ("p", "a", at, 1, "P1")]  # fmt: skip
    rows = [{"org": org, "edit_id": edit, "at": at, "place": place, "store": store, "action": "post", "properties": [], "size": 1}
            for org, edit, at, place, store in submitted]  # fmt: skip
    found = intake.receive(
        local_frame(spark, arrow(schema_of("edits"), rows), schema_of("edits")),
        duplicates=frame_of(spark, [("o", "a"), ("o", "c")], "org string, edit_id string"),
        ingested=frame_of(spark, [], "org string, edit_id string"),
        stores=frame_of(spark, [("o", "P1"), ("o", "P2"), ("p", "P1")], "org string, store string"),
        remote=frame_of(spark, [], "org string, store string, host string"),
        replicas=frame_of(spark, REPLICAS, "org string, store string, folder string, at timestamp"),
        conditions=frame_of(spark, [], "org string, store string, down boolean"),
        clock=frame_of(spark, [("o", NOW), ("p", NOW)], "org string, now timestamp"),
    )
    reasons = {(row["org"], row["edit_id"], row["place"], row["store"]): row["reason"] for row in found.collect()}
    duplicates = {("o", "a", 1, "P1"), ("o", "a", 2, "P1"), ("o", "c", 1, "P2")}
    assert reasons == {(org, edit, place, store): "already_taken_in" if (org, edit, place, store) in duplicates else None
                    for org, edit, _, place, store in submitted}  # fmt: skip


def test_refused_edits_get_a_receipt_and_go_no_further(spark: SparkSession) -> None:
    """This includes an edit without an action, which would otherwise trigger rounds forever."""
    found = ingest(spark, edits(spark, BAD))
    assert not intake.select_folder_edits(found).count() + intake.select_item_edits(found).count()
    receipts = intake.receipts(found, intake.with_positions(found).limit(0), found.limit(0).selectExpr("*", "0 AS step_index"))
    outcomes = {row["edit_id"]: (row["outcome"], row["reason"]) for row in receipts.collect()}
    assert outcomes == dict.fromkeys(BAD, ("refused", "bad_value"))


def test_edit_references_resolve_to_object_ids(spark: SparkSession) -> None:
    """Folder, item and parent references resolve within the organization. A reused ID resolves to its latest object."""
    created = [(org, name, f"{name} of {org}") for org in ("o", "p") for name in ("folder", "item", "parent", "other")]
    cases = {
        "post": {"action": "post", "folder": "@folder"},
        "modify": {"action": "modify", "item": "@item"},
        "move": {"action": "set_folder", "folder": None, "properties": {PARENT: "@parent", "name": "@other"}},
        "plain": {"action": "modify", "item": "other", "properties": None},
    }
    rows = [*((*row, 2) for row in created), ("o", None, "of a start", 2), ("o", "item", "what it became first", 1)]
    changes = frame_of(spark, rows, "org string, edit_id string, object string, at bigint").selectExpr("*", "'post' AS action")
    referring = intake.with_references(edits(spark, cases))
    assert {row["edit_id"] for row in referring.collect()} == {"post", "modify", "move"}
    found = intake.referenced_ids(changes, edits=referring).collect()
    assert {(row["org"], row["edit_id"]): row["object"] for row in found} == {
        ("o", name): f"{name} of o" for name in ("folder", "item", "parent")
    }


def test_rows_without_keys_are_dropped_and_extreme_times_become_null(spark: SparkSession) -> None:
    """An edit without an ID cannot get a receipt, and Python cannot represent the year 20000."""
    rows = edits(spark, {"good": {"action": "post"}, "later": {"action": "post"}, "nobody": {"action": "post", "org": None}})
    late = rows.selectExpr(*(f"if(edit_id = 'later', {YEAR_20000}, at) as at" if n == "at" else n for n in rows.columns))
    without_id = rows.where("edit_id = 'good'").selectExpr(*("null as edit_id" if n == "edit_id" else n for n in rows.columns))
    found = intake.well_formed(late.unionByName(without_id)).toArrow().to_pylist()
    assert {row["edit_id"]: row["at"] for row in found} == {"good": NOW - timedelta(minutes=1), "later": None}
    assert refusal_reasons(spark, intake.well_formed(late).where("edit_id = 'later'")) == {"later": "bad_value"}


def tree(spark: SparkSession, **folders: dict[str, str]) -> DataFrame:
    rows = [
        ("o", "P1", folder, name, value, (NOW, "P1", 1))
        for folder, properties in folders.items()
        for name, value in properties.items()
    ]
    return frame_of(spark, rows, TREE)


def test_malformed_limits_are_ignored(spark: SparkSession) -> None:
    """Other folders are unaffected."""
    bad = {"schedule": "nonsense", "size_limit": "300KB", "priority": "highest"}
    good = {"schedule": "0-15", "size_limit": "1024", "priority": "urgent"}
    properties = tree(spark, bad=bad, good=good, minus={"size_limit": "-1"}, huge={"size_limit": "9" * 30}, named={"name": "7"})
    rows = sending.limits(hierarchy.properties(properties, names=sending.LIMITS)).collect()
    found = {row["folder"]: (row["schedule"], row["size_limit"], row["priority"]) for row in rows}
    none = (None, None, None)
    assert found == {"bad": none, "good": ("0-15", 1024, "urgent"), "minus": none, "huge": none}


def test_malformed_age_limit_falls_back_to_the_policy(spark: SparkSession) -> None:
    ages = {"bad": "2d", "minus": "-5", "huge": "9" * 18, "own": "60", "ever": "none"}
    schema = "org string, store string, folder string, standing string"
    limited = aging.age_limits(
        frame_of(spark, [("o", "P1", folder, "active") for folder in (*ages, "silent")], schema),
        limits=tree(spark, **{folder: {"age_limit": value} for folder, value in ages.items()}),
        policies=frame_of(spark, [("o", 3600)], "org string, age_limit_s bigint"),
    )
    found = {row["folder"]: row["limit_s"] for row in limited.collect()}
    assert found == {"bad": 3600, "minus": 3600, "huge": 3600, "own": 60, "silent": 3600}


def test_unknown_replica_list_value_is_ignored(spark: SparkSession) -> None:
    properties = tree(spark, F={"replica:P1": "listed", "replica:P2": "perhaps"})
    folders = frame_of(spark, [("o", "P1", "F", "", False)], input_schema("hierarchy"))
    assert [(row["peer"], row["listing"]) for row in hierarchy.lists(properties, folders=folders).collect()] == [("P1", "listed")]


@pytest.mark.parametrize("version", ["", "Exchange", "9" * 400, None])
def test_non_numeric_version_counts_as_pre_2000(spark: SparkSession, version: str | None) -> None:
    candidates = source_ranking._with_criteria(
        frame_of(
            spark,
            [("o", "P1", "F", "P2", 1, 1)],
            "org string, store string, folder string, peer string, offered_count bigint, missing_count bigint",
        ),
        stores=frame_of(
            spark,
            [("o", "P1", "A", "2007", False), ("o", "P2", "A", version, False)],
            "org string, store string, site string, version string, preferred boolean",
        ),
        links=frame_of(spark, [], "org string, from_site string, to_site string, cost bigint, delay_s bigint"),
        contacts=frame_of(spark, [], "org string, store string, peer string, asked timestamp, silent timestamp"),
        clock=frame_of(
            spark,
            [("o", NOW, ["older_version"], False)],
            "org string, now timestamp, source_keys array<string>, full_match_first boolean",
        ),
    )
    assert candidates.collect()[0]["conditions"]["before_2000"] is (version is None or not version.isdigit())


def test_stored_limits_are_parsed_as_bounded_integers(spark: SparkSession) -> None:
    """Each text maps to its size limit and age limit. An invalid age limit falls back to the policy's 3600 seconds."""
    invalid = ("-1", "1 2", "+", "", "1.5", "1e3", "0x1", "1_000", "٣", "\u00a03", "3\u2003", str(2**62), str(2**63), str(2**64))
    expected = {
        "0": (0, 3600), "-0": (0, 3600), "1": (1, 1), "+7": (7, 7), "007": (7, 7),
        " 12": (12, 12), "12 \n": (12, 12), "\t5": (5, 5), "\x7f4": (4, 4), "4\x7f": (4, 4),
        str(10**11): (10**11, 10**11), str(10**11 + 1): (10**11 + 1, 3600), str(2**62 - 1): (2**62 - 1, 3600),
        **dict.fromkeys(invalid, (None, 3600)),
    }  # fmt: skip
    sizes = sending.limits(tree(spark, **{text: {"size_limit": text} for text in expected}))
    ages = aging.age_limits(
        sizes.selectExpr("org", "store", "folder", "'active' as standing"),
        limits=tree(spark, **{text: {"age_limit": text} for text in expected}),
        policies=frame_of(spark, [("o", 3600)], "org string, age_limit_s bigint"),
    )
    assert {row["folder"]: (row["size_limit"], row["limit_s"]) for row in sizes.join(ages, "folder").collect()} == expected


def test_stored_schedule_must_match_in_full(spark: SparkSession) -> None:
    expected = {"": "", "0-15,1920-2040": "0-15,1920-2040", "0-15\n": None, "0-15,": None}
    limits = sending.limits(tree(spark, **{text: {"schedule": text} for text in expected}))
    assert {row["folder"]: row["schedule"] for row in limits.collect()} == expected


@pytest.mark.data_loss
def test_empty_and_null_edit_ids_count_as_duplicates(spark: SparkSession) -> None:
    rows = [("o", edit_id) for edit_id in ("", "", None, None, "d", "d", "d", "e")] + [("p", "e")]
    found = intake.duplicate_ids(frame_of(spark, rows, "org string, edit_id string")).orderBy("edit_id").collect()
    assert [tuple(row) for row in found] == [("o", None), ("o", ""), ("o", "d")]


def test_receive_orders_due_edits_and_defers_the_rest(spark: SparkSession) -> None:
    cases: dict[str, dict[str, Any]] = {
        "due now": {"at": NOW},
        "not due": {"at": NOW + timedelta(microseconds=1)},
        "ingested before": {"size": -1},
        "null position": {"place": None},
        "null time": {"at": None},
        "store is down": {"store": "P2"},
        "unknown store": {"store": "P3", "size": -1},
        "no clock": {"org": "p"},
    }
    rows = edits(spark, {name: {"action": "post", **case} for name, case in cases.items()})
    found = intake.receive(
        rows,
        duplicates=intake.duplicate_ids(rows),
        ingested=frame_of(spark, [("o", "ingested before"), ("o", "unknown store")] * 2, "org string, edit_id string"),
        stores=frame_of(spark, [("o", "P1"), ("o", "P2"), ("p", "P1")], "org string, store string"),
        remote=frame_of(spark, [], "org string, store string, host string"),
        replicas=frame_of(spark, REPLICAS, "org string, store string, folder string, at timestamp"),
        conditions=frame_of(spark, [("o", "P1", False), ("o", "P2", True)], "org string, store string, down boolean"),
        clock=frame_of(spark, [("o", NOW)], "org string, now timestamp"),
    )
    assert sorted(
        (row["store"], row["position"], row["edit_id"], row["reason"]) for row in intake.with_positions(found).collect()
    ) == [
        ("P1", 1, "null time", "bad_value"),
        ("P1", 2, "null position", None),
        ("P1", 3, "ingested before", "already_taken_in"),
        ("P1", 4, "due now", None),
        ("P3", 1, "unknown store", "unknown_store"),
    ]
