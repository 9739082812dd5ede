"""The JSON of a state and of a generation, which other releases read."""

from __future__ import annotations

import json

from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.notices import Kind
from pfspark.sync.table.state import stored_states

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
    state = stored_states.from_json(json.dumps(STATE))
    assert (state.merged_after, state.folder.generation.full_copy) == (7, "cd")
    stored = json.loads(stored_states.to_json(state))
    assert {name: stored[name] for name in STATE} == STATE and "merged_after" not in stored


def test_state_of_an_earlier_release_gets_the_fields_that_it_lacks():
    held = ["9 deletions held. To approve or reject that, run `pfspark syncs held`", 9]
    earlier = {name: value for name, value in STATE.items() if name != "writer"} | {
        "writer_beside_base": "A~1", "overwritten_at": 5, "is_intended": True, "confirms": 8, "held": ["pull"], "folder": "A:1",
        "commit": {"version": 3, "micros": 1}, "notices": [*STATE["notices"], held], "layout_notices": [["no default", 1]],
    }  # fmt: skip
    state = stored_states.from_json(json.dumps(earlier))
    assert (state.folder.writer, state.folder.id, state.table.unsent_rebuild.micros, state.table.written) == ("A~1", "A:1", 5, 3)
    assert state.is_intended and state.summary.rows_before_hold == {"pull": 0} and state.summary.has_held_own_deletions
    assert [each.kind for each in state.summary.notices] == [Kind.ROWS, Kind.HOLD, Kind.LAYOUT]
    assert stored_states.from_json(stored_states.to_json(state)) == state
