"""The winner of a table's row follows from the set of its versions, and change sets are applied whole and in order."""

import json
import random
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from pfspark.rules import change_sets, row_decisions, row_versions
from pfspark.rules.row_decisions import CHANGED, ROWS, SETTINGS, TARGETS, Allowed, Mode, Situation
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator

pytestmark = pytest.mark.data_loss


def version(origin, cn, minute, hash, rank=0, **seen):
    predecessors = [{"origin": name, "cn": number} for name, number in seen.items()] or None
    made_at = datetime(2026, 1, 5, 8, minute, tzinfo=UTC)
    return {"origin": origin, "cn": cn, "made_at": made_at, "rank": rank, "hash": hash, "predecessors": predecessors}


CASES = {
    "a writer's later version": ([version("A", 1, 9, 10), version("A", 2, 1, 20)], ["A2"]),
    "an edit of another's version": ([version("A", 1, 9, 10), version("A", 2, 9, 20), version("B", 1, 1, 30, A=2)], ["B1"]),
    "the later commit": ([version("A", 1, 0, 10), version("A", 2, 2, 20), version("B", 1, 1, 30, A=1)], ["A2", "B1"]),
    "a modification over a deletion": ([version("A", 1, 1, 10), version("B", 1, 2, None)], ["A1", "B1"]),
    "a deletion over a row that yields": ([version("A", 1, 1, None), version("B", 1, 2, 10, rank=-1)], ["A1", "B1"]),
    "a deleted rival": ([version("A", 1, 2, 10), version("B", 1, 1, 20), version("C", 1, 3, None, A=1)], ["B1", "C1"]),
    "a resolved conflict": ([version("A", 1, 2, 10), version("B", 1, 1, 20), version("C", 1, 0, 30, A=1, B=1)], ["C1"]),
}  # fmt: skip
CURRENT = f"{row_decisions.RECORD}, {row_decisions.AS_STORED}"
RECEIVING = Mode(Situation.ROUTINE, Allowed.NOTHING, Allowed.ROWS_AND_DELETIONS, is_full=False, has_mixed_columns=False)


def test_winner_and_losers_depend_on_neither_order_nor_repetition(spark):
    """Each key gets the versions of a case in three passes, shuffled and with some repeated."""
    rng, evaluator = random.Random(1), Evaluator(spark)
    deliveries = {
        f"{name} {number}": [*versions, *rng.choices(versions, k=2)]
        for name, (versions, _) in CASES.items()
        for number in range(9)
    }
    passes = [[], [], []]
    for key, versions in deliveries.items():
        for each in versions:
            rng.choice(passes).append({"key": key, **each})
    records, nothing = (
        {},
        {name: Relation.empty(struct(columns)).node for name, columns in {"changed": CHANGED, "targets": TARGETS}.items()},
    )
    for versions in passes:
        decided = row_decisions.decide(
            Relation.empty(struct(ROWS)).node, **nothing, settings=Relation.of([{"writer": "Z"}], SETTINGS).node, mode=RECEIVING,
            incoming=row_versions.by_key(Relation.of(versions, row_versions.VERSIONS).node, are_keys_unique=False),
            records=Relation.of(records.values(), CURRENT).node,
        )  # fmt: skip
        records |= {row["key"]: row for row in evaluator.collect(decided).to_pylist()}
    heads = {
        key: [f"{each['origin']}{each['cn']}" for each in (row["winner"], *(row["losers"] or ()))] for key, row in records.items()
    }
    assert heads == {key: CASES[key[:-2]][1] for key in deliveries}
    assert all(row["hash"] == row["winner"]["hash"] for row in records.values())

    everything = Relation.of([each for versions in passes for each in versions], row_versions.VERSIONS).node
    known = Relation.of(records.values(), row_decisions.RECORD).node
    for rule, first in (row_versions.survivors(everything, records=known), 0), (row_versions.conflicts(everything), 1):
        found = {(row["key"], f"{row['origin']}{row['cn']}") for row in evaluator.collect(rule).to_pylist()}
        assert found == {(key, each) for key, names in heads.items() for each in names[first:]}
    found = {
        (row["key"], f"{row['origin']}{row['cn']}") for row in evaluator.collect(row_versions.dominated(everything)).to_pylist()
    }
    names = {(key, f"{each['origin']}{each['cn']}") for key, versions in deliveries.items() for each in versions}
    assert found == {(key, each) for key, each in names if each not in heads[key]}


def decisions(spark, mode, rows, versions, records, **settings):
    """Return the decisions of the writer Z by key. `rows` has the hash of each row of its table."""
    settings = {"writer": "Z", "floor": 5, "number": 9, "latest_at": datetime(2026, 1, 6, tzinfo=UTC), **settings}
    decided = row_decisions.decide(
        Relation.of([{"key": key, "hash": hash} for key, hash in rows.items()], ROWS).node,
        changed=Relation.empty(struct(CHANGED)).node, targets=Relation.empty(struct(TARGETS)).node,
        incoming=row_versions.by_key(Relation.of(versions, row_versions.VERSIONS).node, are_keys_unique=False),
        records=Relation.of(records, CURRENT).node,
        settings=Relation.of([settings], SETTINGS).node, mode=mode,
    )  # fmt: skip
    return {row["key"]: row for row in Evaluator(spark).collect(decided).to_pylist()}


@pytest.mark.integration
def test_rows_that_a_first_push_has_left_unsent_still_yield_to_the_folder(spark):
    rows = {"deleted": 1, "changed": 1}
    versions = [{"key": "deleted", **version("A", 2, 1, None)}, {"key": "changed", **version("A", 2, 1, 20)}]
    first = decisions(spark, replace(RECEIVING, is_full=True, situation=Situation.FIRST), rows, versions, [])
    later = decisions(spark, replace(RECEIVING, is_full=True, sends=Allowed.ROWS), rows, [], first.values())
    assert {key: (row["edit"], row["action"]) for key, row in later.items()} == {
        "deleted": ("sent", "remove"), "changed": ("sent", "write"),
    }  # fmt: skip


@pytest.mark.integration
def test_recovering_pass_sends_a_return_to_an_old_value_and_repeats_a_lost_deletion(spark):
    """The pass may send no new deletion."""
    old, new, deletion = version("Z", 1, 1, 10), version("Z", 2, 2, 20), version("Z", 3, 3, None)
    records = [{"key": "returned", "hash": 20, "winner": new}, {"key": "deleted", "winner": deletion}]
    versions = [{"key": "returned", **old}, {"key": "returned", **new}, {"key": "deleted", **old}]
    mode = replace(RECEIVING, is_full=True, sends=Allowed.ROWS, situation=Situation.RESEND)
    decided = decisions(spark, mode, {"returned": 10}, versions, records, resend_above=2)
    assert {key: (row["edit"], row["action"], row["hash"]) for key, row in decided.items()} == {
        "returned": ("sent", None, 10), "deleted": ("sent", None, None),
    }  # fmt: skip


@pytest.mark.integration
@pytest.mark.data_loss
def test_pass_that_only_receives_overwrites_no_unsent_edit(spark):
    old, new = version("A", 1, 0, 10), version("A", 2, 1, 20)
    rows = {"untouched": 10, "updated": 30, "inserted": 30}
    records = [{"key": key, "hash": 10, "winner": old} for key in ("untouched", "updated")]
    decided = decisions(spark, replace(RECEIVING, is_full=True), rows, [{"key": key, **new} for key in rows], records)
    assert {key: row["action"] for key, row in decided.items()} == {
        "untouched": "write", "updated": "blocked", "inserted": "blocked",
    }  # fmt: skip


def test_change_set_waits_for_its_batches_and_for_earlier_ones(spark):
    """Each entry is a writer, the numbers that a change set covers, the batches that the store has of its two, and the result."""
    expected = {
        ("in order", -1, 1, "xy"): "complete linked ready", ("in order", 1, 2, "xyy"): "complete linked ready",
        ("partial", -1, 1, "xx"): "", ("partial", 1, 2, "xy"): "complete",
        ("gap", -1, 1, "xy"): "complete linked ready", ("gap", 2, 3, "xy"): "complete", ("gap", 3, 4, "xy"): "complete",
        ("replaced", -1, 3, "xy"): "complete linked ready", ("replaced", 1, 2, "x"): "",
        ("replaced", 3, 4, "xy"): "complete linked ready",
        ("applied", -1, 5, "x"): "", ("applied", 5, 6, "xy"): "complete ready",
    }  # fmt: skip
    manifests = {json.dumps({"w": each[0], "previous": each[1], "number": each[2], "versions": 2}): each for each in expected}
    batches = [
        {"folder": "f", "writer": each[0], "hash": hash, "versions": 1, "manifest": text}
        for text, each in manifests.items()
        for hash in each[3]
    ]
    cursors = Relation.of([{"folder": "f", "writer": "applied", "cursor": 5}], change_sets.CURSORS)
    rows = Evaluator(spark).collect(change_sets.in_order(Relation.of(batches, change_sets.BATCHES).node, cursors=cursors.node))
    flags = ("complete", "linked", "ready")
    assert {
        manifests[row["manifest"]]: " ".join(each for each in flags if row[f"is_{each}"]) for row in rows.to_pylist()
    } == expected


def test_pruned_change_set_waits_for_the_versions_that_supersede_its_missing_ones(spark):
    """Each entry is a writer, the numbers that a change set covers, the number that it needs, and whether it is ready."""
    expected = {
        ("all", -1, 1, 2): True, ("all", 1, 2, 3): True, ("all", 2, 3, None): True,
        ("chain", -1, 1, None): True, ("chain", 1, 2, 3): False, ("chain", 2, 3, 5): False, ("chain", 3, 4, None): False,
        ("applied", -1, 1, 9): True, ("applied", 1, 2, None): True,
    }  # fmt: skip
    manifests = {
        json.dumps(
            {"previous": each[1], "number": each[2], "versions": 1, "superseded_by": {each[0]: each[3], "other": 99}}
        ): each
        for each in expected
    }
    batches = [
        {"folder": "f", "writer": each[0], "hash": "x", "versions": 1, "manifest": text} for text, each in manifests.items()
    ]
    cursors = Relation.of([{"folder": "f", "writer": "applied", "cursor": 1}], change_sets.CURSORS)
    rows = Evaluator(spark).collect(change_sets.in_order(Relation.of(batches, change_sets.BATCHES).node, cursors=cursors.node))
    assert {manifests[row["manifest"]]: row["is_ready"] for row in rows.to_pylist()} == expected


def test_summary_needs_consecutive_batches_and_ends_with_an_edit_or_a_loss(spark):
    def batches(id, items, total):
        manifest = json.dumps({"id": id, "previous": -1, "number": 1, "versions": total})
        shared = {"folder": "f", "id": id, "writer": id, "versions": 1, "manifest": manifest}
        return [shared | {"item": each, "hash": each} for each in items.split()]

    def listed(node):
        rows = Evaluator(spark).collect(change_sets.in_order(node, cursors=Relation.of([], change_sets.CURSORS).node))
        return {json.loads(row["manifest"])["id"]: (row["is_complete"], row["summary"]) for row in rows.to_pylist()}

    rows = [
        *batches("whole", "A:8 A:9 A:10 A:11", 4), *batches("few", "A:12 A:13", 2), *batches("partial", "B:1 B:2 B:3 B:4", 5),
        *batches("scattered", "C:1 C:2 C:3 C:5", 4), *batches("pending", "@e:1 @e:2 @e:3 @e:4", 4),
        *batches("two origins", "D:1 D:2 E:3 E:4", 4),
    ]  # fmt: skip
    assert listed(Relation.of(rows, change_sets.BATCHES).node) == {
        "whole": (True, {"origin": "A", "cn_min": 9, "cn_max": 11}),
        "partial": (False, None),
        **dict.fromkeys(["few", "scattered", "pending", "two origins"], (True, None)),
    }

    replica = {"org": "o", "store": "s", "folder": "f"}
    summaries = [replica | {"id": id, "origin": id, "cn_min": 2, "cn_max": 4} for id in ("intact", "edited", "lost")]
    held = [each | {"cn_min": 1, "cn_max": 3 if each["id"] == "lost" else 9} for each in summaries]
    edited = [{"folder": "f", "item": each} for each in ("intact:1", "intact:5", "edited:4", "@e", None)]
    credited = change_sets.with_summaries(
        Relation.of([row for each in summaries for row in batches(each["id"], f"{each['id']}:1", 4)], change_sets.BATCHES).node,
        summaries=Relation.of(summaries, change_sets.SUMMARIES).node,
        edited=Relation.of(edited, "folder string, item string").node,
        content=Relation.of(held, change_sets.SUMMARIES).node,
    )
    assert listed(credited) == {"intact": (True, None), "edited": (False, None), "lost": (False, None)}


@pytest.mark.parametrize("rule", [row_versions.conflicts, row_versions.dominated], ids=["conflicts", "dominated"])
def test_filters_do_not_repeat_the_resolution_of_a_key(spark, rule):
    """Each repetition sorts the heads again, which is the last step and follows all others."""
    versions = spark.range(1).selectExpr(
        f"inline(from_json(string(id), 'array<struct<key:string,{row_versions.declared(':')}>>'))"
    )
    assert rule(versions)._jdf.queryExecution().optimizedPlan().toString().count("sort_array(") == 1
