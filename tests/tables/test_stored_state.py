"""The JSON of a state and of a generation, which other releases read."""

from __future__ import annotations

import json

from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.state.pass_state import State

GENERATION = {
    "id": "ab", "number": 2, "micros": 5, "founder": "A~1", "seen": {}, "is_dropped": False, "last_drop": 0, "base": "cd",
    "inherits": {"A~0": 3},
}  # fmt: skip
STATE = {
    "writer": "A~1", "incarnation": 1, "columns": {}, "key": ["id"], "step": 9, "base_step": 7, "generation": GENERATION,
    "notices": [["2 rows not written. Correct them, and then run `pfspark sync`", 2]],
}  # fmt: skip


def test_generation_keeps_its_stored_keys():
    generation = Generation.model_validate(GENERATION)
    assert generation.full_copy == Generation(**generation.model_dump(by_alias=False)).full_copy == "cd"
    assert json.loads(generation.model_dump_json()) == GENERATION


def test_state_keeps_its_stored_keys_and_values():
    state = State.from_json(json.dumps(STATE))
    assert (state.merged_after, state.generation.full_copy) == (7, "cd")
    stored = json.loads(state.to_json())
    assert {name: stored[name] for name in STATE} == STATE and "merged_after" not in stored
