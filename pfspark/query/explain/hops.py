"""Convert the events (hops) of a trace to ordered JSON records, each with its wait time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from pfspark import cntext
from pfspark.model.constants import Hop, MessageType
from pfspark.model.output_schemas import JsonRecord
from pfspark.query import json_records
from pfspark.query.explain import source_candidates
from pfspark.query.explain.source_candidates import Request
from pfspark.query.folders.folder_names import FolderNames

CnRange = tuple[str, int, int]
ORDER = {hop: index for index, hop in enumerate(Hop)}
SOURCE_HOPS = (Hop.NUMBERED, Hop.SENT, Hop.ANSWERED)
"""The hops at a store that already has the change."""


def to_records(
    rows: Iterable[JsonRecord],
    views: Mapping[str, FolderNames],
    round_at: Mapping[tuple[str, datetime], int],
    candidates_by_request: Mapping[Request, Sequence[JsonRecord]],
    send_intervals: Mapping[tuple[str, str], timedelta],
) -> Iterator[JsonRecord]:
    """Yield a record for each row of `trace.hops`, by time. Within a round, incoming hops precede outgoing ones.

    `candidates_by_request` has the ranked candidate sources of each request. `send_intervals` has each store's send interval, by
    (org, store).
    """
    earlier_hops: dict[tuple[str, ...], list[tuple[CnRange, datetime]]] = defaultdict(list)
    numbered = [{**row, "round": row["round"] or round_at.get((row["org"], row["at"]))} for row in rows]
    for row in sorted(numbered, key=_sort_key):
        org, folder_key, cn_range = row["org"], (row["org"], row["folder"]), (row["origin"], row["cn_min"], row["cn_max"])
        replica_key = (*folder_key, row["store"])
        since = next(
            (at for key in (replica_key, folder_key) for other, at in reversed(earlier_hops[key]) if _overlaps(other, cn_range)),
            None,
        )
        if row["what"] != Hop.REPORTED:  # no later hop waits for a report
            earlier_hops[replica_key].append((cn_range, row["at"]))
        if row["what"] == Hop.NUMBERED:
            earlier_hops[folder_key].append((cn_range, row["at"]))
        trigger = _send_trigger(row, since, send_intervals.get((org, row["store"])))
        candidates = candidates_by_request.get((row["round"] or 0, row["store"], row["folder"]))
        yield {
            "org": org,
            "at": json_records.format_time(row["at"]),
            "kind": "hop",
            "round": row["round"],
            "store": row["store"],
            **views[org].json_fields(row["store"], row["folder"]),
            "item": cntext.show(json_records.set_of([row])),
            "what": row["what"],
            "peer": row["peer"],
            "says": _DESCRIPTIONS[Hop(row["what"])]({**row, "by": trigger}),
            "rule": _RULES[Hop(row["what"])],
            "by": trigger,
            "message_id": row["message_id"],
            "type": row["type"],
            "until": json_records.format_optional_time(row["until"]),
            "attempt": row["attempt"],
            "reason": row["reason"],
            "waited": since and int((row["at"] - since).total_seconds()),
            "candidates": [source_candidates.record(each, row) for each in candidates]
            if row["what"] == Hop.ASKED and candidates
            else None,
        }


def involves_store(record: JsonRecord, store: str | None) -> bool:
    """Return whether `store` took part in a hop. None matches every hop."""
    return store in (None, record["store"], record["peer"])


def latencies(records: Iterable[JsonRecord]) -> Iterator[tuple[str, int, JsonRecord]]:
    """Yield each store that applied the traced change, its latency in seconds, and its hop with the longest wait.

    `records` is the output of `to_records` for one range.
    """
    numbered_at: str | None = None
    longest: dict[str, JsonRecord] = {}
    for record in records:
        numbered_at = numbered_at or (record["at"] if record["what"] == Hop.NUMBERED else None)
        store, is_source = (
            record["store"],
            record["what"] in SOURCE_HOPS or (record["what"] == Hop.ARRIVED and _is_request(record)),
        )
        if numbered_at is None or is_source or record["what"] == Hop.REPORTED:
            continue
        if (record["waited"] or 0) >= (longest.get(store, record)["waited"] or 0):
            longest[store] = record
        if record["what"] == Hop.APPLIED:
            latency = datetime.fromisoformat(record["at"]) - datetime.fromisoformat(numbered_at)
            yield store, int(latency.total_seconds()), longest[store]


def _sort_key(row: JsonRecord) -> tuple[Any, ...]:
    number = cntext.label_key(row["origin"]), row["cn_min"]
    round_key = row["org"], row["at"], row["round"] or 0, ORDER[Hop(row["what"])]
    return *round_key, row["store"], number, row["peer"] or "", row["message_id"] or ""


def _send_trigger(row: JsonRecord, since: datetime | None, cycle: timedelta | None) -> str | None:
    """Return the trigger of an unsolicited message: `cycle`, `schedule` or `late` (R43).

    `late` means that the store was down or suspended. The result is None for other hops, or if the tables do not show it.
    """
    if row["what"] != Hop.SENT or cycle is None:
        return None
    if row["due"] is None:
        return "cycle" if since == row["at"] else None
    if row["at"] - row["due"] >= cycle:
        return "late"
    return "cycle" if row["due"] - row["since"] < cycle else "schedule"


def _overlaps(left: CnRange, right: CnRange) -> bool:
    return left[0] == right[0] and left[1] <= right[2] and right[1] <= left[2]


def _is_request(row: Mapping[str, Any]) -> bool:
    return bool(row["type"] == MessageType.BACKFILL_REQUEST)


def _describe_message(row: JsonRecord) -> str:
    return "the backfill request from" if _is_request(row) else "the change from"


def _describe_request(row: JsonRecord) -> str:
    return f"requests backfill from {row['peer']}" + (f" (attempt {row['attempt']})" if row["attempt"] else "")


_TRIGGER_TEXTS = {None: "", "cycle": "", "schedule": " when the schedule window opens", "late": " later than scheduled"}
_DESCRIPTIONS: Mapping[Hop, Callable[[JsonRecord], str]] = {
    Hop.NUMBERED: lambda row: "assigns the change number",
    Hop.SENT: lambda row: f"sends the change to {row['peer']}" + _TRIGGER_TEXTS[row["by"]],
    Hop.ARRIVED: lambda row: f"receives {_describe_message(row)} {row['peer']}",
    Hop.LOST: lambda row: f"does not receive {_describe_message(row)} {row['peer']}: {json_records.format_reason(row['reason'])}",
    Hop.REFUSED: lambda row: f"refuses {_describe_message(row)} {row['peer']}: {json_records.format_reason(row['reason'])}",
    Hop.REPORTED: lambda row: f"receives a report that the change is present at {row['peer']}",
    Hop.HEARD: lambda row: "detects the missing change" + (f" from the status of {row['peer']}" if row["peer"] else ""),
    Hop.ASKED: _describe_request,
    Hop.ANSWERED: lambda row: f"sends a backfill response to {row['peer']}",
    Hop.APPLIED: lambda row: "applies the change",
    Hop.SETTLED: lambda row: "records the change without content",
    Hop.SUPERSEDED: lambda row: f"applies the newer version {row['reason']}",
    Hop.FORGOTTEN: lambda row: "loses the change in a restore",
}
_RULES: Mapping[Hop, str] = {
    Hop.NUMBERED: "R31", Hop.SENT: "R46", Hop.ARRIVED: "R59", Hop.LOST: "R64", Hop.REFUSED: "R74", Hop.HEARD: "R76",
    Hop.ASKED: "R94", Hop.ANSWERED: "R129", Hop.APPLIED: "R75", Hop.SETTLED: "F56", Hop.SUPERSEDED: "F27", Hop.FORGOTTEN: "F8",
    Hop.REPORTED: "R83",
}  # fmt: skip
"""The ID of the rule behind each hop."""
