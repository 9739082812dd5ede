"""The stored form of a state: one flat JSON object with the fields of all its parts.

Other sites read it too, and may run an earlier release. What such a release has stored differently is converted here.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from pydantic import TypeAdapter

from pfspark.model.command_lines import DECIDE, offer, remedies_in
from pfspark.rules.row_decisions import Wait
from pfspark.sync.table.notices import Kind, Notice
from pfspark.sync.table.state.pass_state import State

_STATE = TypeAdapter(State)
_PARTS = ("table", "folder", "layout", "summary")
_WRITER_OF_ERASED = "writer_beside_erased_keys"
_LAYOUT_VERSION = 2
"""Rises when a layout gains a part, so that each source compares its layout with the announced one again."""


def to_json(state: State) -> str:
    """Return the stored form of a state."""
    nested = _STATE.dump_python(state, mode="json", by_alias=True)
    fields = {name: value for name, value in nested.items() if name not in _PARTS}
    for part in _PARTS:
        fields |= nested[part]
    if fields.pop("has_erased_keys"):  # an earlier release would take them for the keys of rows, so it must not read this state
        fields[_WRITER_OF_ERASED] = fields.pop("writer")
    notices = state.summary.notices
    fields |= {"notices": [(each.text, each.rows) for each in notices], "notice_kinds": [each.kind for each in notices]}
    if remedies := remedies_in([fields["notices"], fields["unmet_requirement"]]):
        fields["remedies"] = remedies
    return json.dumps(fields | {"is_intended": state.is_intended, "layout_version": _LAYOUT_VERSION}, separators=(",", ":"))


def from_json(text: str) -> State:
    """Parse a state that this or any earlier release has stored."""
    fields = _completed(json.loads(text))
    offer(fields.get("remedies", ()))
    stored = zip(fields["notices"], fields["notice_kinds"], strict=True)
    fields["notices"] = [Notice(notice, rows=rows, kind=kind) for (notice, rows), kind in stored]
    return _STATE.validate_python(fields | dict.fromkeys(_PARTS, fields))  # each part ignores the fields of the others


def _completed(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a stored state. Those that its release did not have yet are derived from the ones that it had."""
    fields = {"writer": stored.get("writer_beside_base"), **stored}
    if _WRITER_OF_ERASED in stored:
        fields |= {"writer": stored[_WRITER_OF_ERASED], "has_erased_keys": True}
    if "unsent_rebuild" not in stored and stored.get("overwritten_at"):
        fields["unsent_rebuild"] = {"micros": stored["overwritten_at"]}
    # Earlier releases store only `is_intended`. Without checksums, the write is checked by comparing the rows.
    unchecked_write = {"after": 0, "added": None, "removed": None}
    fields["intention"] = (stored.get("intention") or unchecked_write) if stored.get("is_intended") else None
    if stored.get("confirms") and stored.get("commit") and stored.get("written") is None:
        fields["written"] = stored["commit"]["version"]
    # For a hold whose number of rows was not stored, 0 means unknown.
    fields["rows_before_hold"] = dict.fromkeys(stored.get("held", ()), 0) | stored.get("rows_before_hold", {})
    fields.setdefault("has_held_own_deletions", Wait.SEND in fields["rows_before_hold"])
    if stored.get("layout_version") != _LAYOUT_VERSION:
        fields["has_unsent_layout"] = stored.get("has_unsent_layout") or None
    if "notice_kinds" not in stored:
        of_rows, of_layout = stored.get("notices", []), stored.get("layout_notices", [])
        fields["notices"] = of_rows + of_layout
        fields["notice_kinds"] = [Kind.HOLD if DECIDE in text else Kind.ROWS for text, _ in of_rows]
        fields["notice_kinds"] += [Kind.LAYOUT] * len(of_layout)
    return fields
