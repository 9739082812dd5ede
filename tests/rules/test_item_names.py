"""Upserts and deletions by name, among other edits of the same round, compared with applying them one by one."""

import random
from datetime import UTC, datetime

import pytest

from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.replication.phases import item_validation
from pfspark.replication.state import SCHEMAS
from pfspark.rules import intake, item_edits, items
from pfspark.spark.relation import Relation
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


def test_edits_of_one_round_take_effect_in_order(spark):
    cases = {f"case {seed}": random_case(f"case {seed}") for seed in range(300)}
    keys = [{"org": org, "store": "M", "folder": "F"} for org in cases]
    existing = Relation.of([row for case in cases.values() for row in case[0]], SCHEMAS["changes"]).node
    edits = Relation.of([row for case in cases.values() for row in case[1]], INTERMEDIATE_SCHEMAS["edits"].ddl).node
    replicas = Relation.of(({**key, "life": 1, "standing": "active"} for key in keys), SCHEMAS["replicas"]).node
    last = {"A": 10, "A~2": 1, "M": 1, "Z": 1}
    ranges = ({**key, "origin": origin, "cn_min": 1, "cn_max": cn} for key in keys for origin, cn in last.items())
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
    found = collected(spark, {"changes": made, "receipts": receipts}, {})
    columns = ("org", "edit_id", "action", "object", "name", "hash")
    expected = sorted((org, *change) for org, case in cases.items() for change in case[2])
    assert sorted(tuple(row.values()) for row in found["changes"].select(columns).to_pylist()) == expected
    outcomes = sorted((org, *outcome) for org, case in cases.items() for outcome in case[3].items())
    assert sorted(tuple(row.values()) for row in found["receipts"].select(["org", "edit_id", "outcome"]).to_pylist()) == outcomes
