"""Upserts and deletions by name, among other edits of the same round, compared with applying them one by one."""

import json
import random
from datetime import UTC, datetime, timedelta

import pytest
from pyspark.sql import functions as F

from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.keys import REPLICA_KEY
from pfspark.replication.phases import item_validation
from pfspark.replication.state import SCHEMAS
from pfspark.rules import edit_queues, edit_refs, intake, item_edits, items
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from tests.support.frames import collected

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

AT = datetime(2026, 1, 5, tzinfo=UTC)
NAMES, BODIES = "abc", "xy"
OLD_IDS = ("A:9", "A:10", "A~2:1", "M:1", "Z:1")
"""In ID order. The edits are made at M, so its new items come before the last."""


def random_case(org):
    """Return the existing changes, the edits, and the changes and outcomes that the edits must have."""
    rng, key = random.Random(org), {"org": org, "store": "M", "folder": "F"}
    live = {item: (rng.choice(NAMES), rng.choice(BODIES)) for item in OLD_IDS if rng.random() < 0.6}
    existing = [
        {**key, "origin": item.split(":")[0], "cn": int(item.split(":")[1]), "object": item, "action": "post", "name": name,
         "hash": body, "size": 0, "properties": [], "predecessors": [], "made_at": AT}
        for item, (name, body) in live.items()
    ]  # fmt: skip
    order, references = [*OLD_IDS], {item: item for item in live}
    edits, changes, outcomes = [], [], {}

    def change(action, item, name, body=None):
        if action == "post":
            item = f"M:{len(changes) + 2}"
            order.insert(-1, item)
            references[item] = f"@{edit['edit_id']}"
        changes.append((edit["edit_id"], action, item, name, body))
        if action == "delete":
            del live[item]
        else:
            live[item] = name, body

    for place in range(rng.randint(1, 12)):
        name, body, before = rng.choice(NAMES), rng.choice(BODIES), len(changes)
        kind = rng.choice(["upsert"] * 4 + ["delete by name", "post", *(["modify", "rename", "delete"] if live else [])])
        edit = {**key, "edit_id": f"e{place}", "at": AT, "now": AT, "place": place, "action": kind, "name": name, "hash": body}
        named = [item for item in order if item in live and live[item][0] == name]
        if kind == "post" or (kind == "upsert" and not named):
            change("post", None, name, body)
        elif kind in ("upsert", "delete by name"):
            if kind == "upsert" and live[kept := named.pop(0)] != (name, body):
                change("modify", kept, name, body)
            edit |= {} if kind == "upsert" else {"action": "delete", "hash": None}
            for item in named:
                change("delete", item, name)
        else:
            item = rng.choice(sorted(live))
            edit |= {"item": references[item], "action": "delete" if kind == "delete" else "modify"}
            edit |= {"name": name if kind == "rename" else None, "hash": None if kind == "delete" else body}
            change(edit["action"], item, edit["name"] or live[item][0], edit["hash"])
        edits.append(edit)
        outcomes[edit["edit_id"]] = "applied" if len(changes) > before else "nothing_new"
    return existing, edits, changes, outcomes


def ingest(spark, changes, edits):
    """Return the changes and receipts of a round at M, which holds all `changes`."""
    keys = [{"org": org, "store": "M", "folder": "F"} for org in sorted({edit["org"] for edit in edits})]
    existing = Relation.of(changes, SCHEMAS["changes"]).node
    edits = Relation.of(edits, INTERMEDIATE_SCHEMAS["edits"].ddl).node
    replicas = Relation.of(({**key, "life": 1, "standing": "active"} for key in keys), SCHEMAS["replicas"]).node
    last = {(key["org"], "M"): 1 for key in keys}
    last |= {(row["org"], row["origin"]): row["cn"] for row in sorted(changes, key=lambda row: row["cn"])}
    ranges = ({**keys[0], "org": org, "origin": origin, "cn_min": 1, "cn_max": cn} for (org, origin), cn in last.items())
    applied = Relation.of(ranges, INTERMEDIATE_SCHEMAS["ranges"].ddl).node

    def empty(name):
        return Relation.of((), INTERMEDIATE_SCHEMAS[name].ddl if name in INTERMEDIATE_SCHEMAS else SCHEMAS[name]).node

    validated = item_validation.validated_items(
        edits,
        lambda rows: item_edits.validate_folder(
            rows, effects=empty("folder_effects"), replicas=replicas, folders=empty("hierarchy")
        ),
        lambda rows: items.held_versions(rows, applied=applied),
        changes=existing,
        replicas=replicas,
    )
    numbered, made = item_validation.numbered_items(validated, replicas=replicas, applied=applied)
    receipts = intake.receipts(empty("edits"), empty("positioned_edits"), numbered)
    return collected(spark, {"changes": made, "receipts": receipts}, {})


def test_edits_of_one_round_take_effect_in_order(spark):
    cases = {f"case {seed}": random_case(f"case {seed}") for seed in range(300)}
    found = ingest(spark, *([row for case in cases.values() for row in case[part]] for part in (0, 1)))
    columns = ("org", "edit_id", "action", "object", "name", "hash")
    expected = sorted((org, *change) for org, case in cases.items() for change in case[2])
    assert sorted(tuple(row.values()) for row in found["changes"].select(columns).to_pylist()) == expected
    outcomes = sorted((org, *outcome) for org, case in cases.items() for outcome in case[3].items())
    assert sorted(tuple(row.values()) for row in found["receipts"].select(["org", "edit_id", "outcome"]).to_pylist()) == outcomes


QUEUE_LENGTH = 5


def mixed_case(org):
    """Return two items with concurrent versions from other stores, and edits of every kind that compete for them."""
    rng, key = random.Random(org), {"org": org, "store": "M", "folder": "F", "size": 0}
    existing, bases, edits = [], {"A:1": [], "A:2": []}, []
    for cn, item in enumerate(bases, 1):
        for origin in ["A", *rng.sample("BZ", rng.randint(0, 2))]:
            is_post, made_at = origin == "A", AT + timedelta(hours=rng.choice([-1, 1]))
            existing.append(
                {**key, "origin": origin, "cn": cn, "object": item, "name": rng.choice("aab"), "hash": rng.choice(BODIES),
                 "action": "post" if is_post else rng.choice(["modify", "modify", "delete"]), "properties": [],
                 "made_at": made_at, "predecessors": [] if is_post else [{"origin": "A", "cn": cn}]}
            )  # fmt: skip
            bases[item].append(f"{origin}:{cn}")
    for place in range(QUEUE_LENGTH):
        edit = {**key, "edit_id": f"e{place}", "at": AT, "now": AT, "place": place, "hash": rng.choice(BODIES)}
        item = rng.choice(sorted(bases))
        if rng.random() < 0.45:
            edit |= {"action": rng.choice(["upsert", "upsert", "delete"]), "name": rng.choice("aab")}
        else:
            edit |= {"action": rng.choice(["modify", "modify", "delete", "delete", "undelete"]), "item": item}
            base = rng.choice([None, rng.choice(bases[item]), bases[item][-1], json.dumps(bases[item][-2:])])
            edit |= {"base": None if edit["action"] == "undelete" else base, "name": rng.choice([None, None, "a", "b"])}
        bases[item].append(f"@e{place}")
        edits.append(edit)
    return existing, edits


def test_result_does_not_depend_on_the_division_into_rounds(spark):
    cases = [mixed_case(f"case {seed}") for seed in range(400)]
    existing, edits = ([row for case in cases for row in case[part]] for part in (0, 1))
    together, apart = ingest(spark, existing, edits), {"changes": [], "receipts": []}
    for place in range(QUEUE_LENGTH):
        for name, rows in ingest(spark, existing + apart["changes"], edits[place::QUEUE_LENGTH]).items():
            apart[name] += rows.to_pylist()
    for name, rows in apart.items():
        assert sorted({*map(repr, together[name].to_pylist())} ^ {*map(repr, rows)})[:4] == []
        assert together[name].num_rows == len(rows)
    assert {row["reason"] for row in apart["receipts"]} == {None, "stale_base", "unknown_base", "item_deleted"}


def sparse_case(org):
    """Return items with various histories, and so few edits that many have their name to themselves."""
    rng, key = random.Random(org), {"org": org, "store": "M", "folder": "F"}
    existing, edits, item_ids = [], [], []

    def content():
        return {"hash": rng.choice("xxxy"), "size": rng.choice([0, 0, None, 1])}, rng.choice([{}, {}, {"k": "1"}, {"k": None}])

    for cn in range(1, 5):
        name, seen = rng.choice("abcde"), []
        item_ids.append(f"A:{cn}")
        for origin in ["A", *rng.sample("BMZ", rng.choice([0, 0, 1, 2]))]:
            body, properties = content()
            is_concurrent, made_at = rng.random() < 0.3, AT + timedelta(hours=rng.choice([-1, -1, 1]))
            existing.append(
                {**key, **body, "origin": origin, "cn": cn, "object": f"A:{cn}", "name": rng.choice([name] * 5 + ["a"]),
                 "action": rng.choice(["modify", "delete"]) if seen else "post", "made_at": made_at,
                 "properties": [{"name": header, "value": value} for header, value in properties.items()],
                 "predecessors": [{"origin": each, "cn": cn} for each in sorted(seen[:1] if is_concurrent else seen)]}
            )  # fmt: skip
            seen.append(origin)
    for place in range(3):
        body, properties = content()
        edit = {**key, **body, "edit_id": f"e{place}", "at": AT, "now": AT, "place": place, "properties": properties or None}
        edit |= {"action": rng.choice(["upsert"] * 5 + ["delete", "delete", "post"]), "name": rng.choice("abcdef")}
        if rng.random() < 0.2:
            edit |= {"action": rng.choice(["modify", "delete", "undelete"]), "item": rng.choice(item_ids)}
            edit |= {"name": rng.choice([None, None, edit["name"]])}
        else:
            item_ids.append(f"@e{place}")
        edits.append(edit)
    return existing, edits


@rule("org string, store string, folder string, item string, queue string")
def queue_everything(by_name, conditional, *, others, versions):
    edited = edit_refs.with_own_items(by_name.unionByName(others)).select(*REPLICA_KEY, "item")
    return edited.union(versions.select(*REPLICA_KEY, "object")).distinct().withColumn("queue", F.lit("all"))


def test_uncontended_edits_get_the_same_steps_as_in_the_fold(spark, monkeypatch):
    cases = [sparse_case(f"case {seed}") for seed in range(300)]
    existing, edits = ([row for case in cases for row in case[part]] for part in (0, 1))
    assign_queues, graph = edit_queues.assign_queues, {}

    def recording(*args, **kwargs):
        return graph.setdefault("queues", assign_queues(*args, **kwargs))

    monkeypatch.setattr(edit_queues, "assign_queues", recording)
    found = ingest(spark, existing, edits)
    monkeypatch.setattr(edit_queues, "assign_queues", queue_everything)
    for name, rows in ingest(spark, existing, edits).items():
        assert sorted({*map(repr, found[name].to_pylist())} ^ {*map(repr, rows.to_pylist())})[:4] == []
        assert found[name].num_rows == rows.num_rows

    by_name = {(edit["org"], f"@{edit['edit_id']}") for edit in edits if edit["action"] != "post" and "item" not in edit}
    uncontended = by_name - {(row["org"], row["item"]) for row in collected(spark, graph, {})["queues"].to_pylist()}
    assert len(by_name) / 4 < len(uncontended) < len(by_name)
    receipts = [row for row in found["receipts"].to_pylist() if (row["org"], f"@{row['edit_id']}") in uncontended]
    assert {(row["type"], row["outcome"], row["reason"]) for row in receipts} == {
        *((action, "applied", None) for action in ("post", "modify", "delete")),
        *((action, "nothing_new", reason) for action in ("upsert", "delete") for reason in (None, "late")),
    }
