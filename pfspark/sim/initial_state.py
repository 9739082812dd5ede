"""Builds a scenario's initial state, edits, faults and clock as the input rows of a round."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import Any

from pfspark import cntext
from pfspark.config.files.properties import encode_properties, encode_schedule
from pfspark.config.schedules import is_maintenance_due
from pfspark.model.constants import (
    HIERARCHY,
    NAME,
    PARENT,
    REPLICA_PREFIX,
    ROOT,
    WHOLE_OBJECT,
    Action,
    Entry,
    Listing,
    ReplicaStatus,
    TaskKind,
)
from pfspark.sim.scenario import Folder, Scenario, Store
from pfspark.sim.steps import STEP_BASE, FolderRef, Step

Row = dict[str, Any]

ITEM_SIZE = 1024
"""The size in bytes of each initial item (`Folder.holds`)."""

EDIT_ACTIONS = {
    "post": Action.POST,
    "modify": Action.MODIFY,
    "delete": Action.DELETE,
    "upsert": Action.UPSERT,
    "delete_by_name": Action.DELETE,
    "create_folder": Action.CREATE_FOLDER,
    "rename_folder": Action.SET_FOLDER,
    "move_folder": Action.SET_FOLDER,
    "delete_folder": Action.DELETE_FOLDER,
    "set_folder": Action.SET_FOLDER,
    "add_replica": Action.SET_FOLDER,
    "remove_replica": Action.SET_FOLDER,
}
"""The edit action of each step command that produces an edit."""


def build(scenario: Scenario) -> dict[str, list[Row]]:
    """Return the state before the first step, as rows by table or view.

    Every store knows all folders and replica lists, and every replica has its folder's initial changes (`Folder.holds`).
    """
    rows: dict[str, list[Row]] = defaultdict(list)
    for name, new_rows in _initial_rows(scenario):
        rows[name] += ({"org": scenario.name, **row} for row in new_rows)
    return rows


def _initial_rows(scenario: Scenario) -> Iterator[tuple[str, Iterable[Row]]]:
    """Yield the initial state as (view, rows) pairs. The rows may lack `org`."""
    names = [store.name for store in scenario.stores]
    yield "stores", map(_store, scenario.stores)
    yield "links", links(scenario)
    yield "replicas", [_replica(scenario, name, HIERARCHY, 1) for name in names]
    hierarchy_cnset: cntext.CnSet = {names[0]: ((1, len(scenario.folders)),)} if scenario.folders else {}
    yield "state", _converged_state(HIERARCHY, {name: 1 for name in names}, hierarchy_cnset)
    ids = {folder.path: f"{names[0]}:{cn}" for cn, folder in enumerate(scenario.folders, 1)}
    creations = [_folder_creation(scenario, folder, cn, ids) for cn, folder in enumerate(scenario.folders, 1)]
    yield "changes", creations
    for folder in scenario.folders:
        yield from _replica_rows(scenario, folder, ids[folder.path])
    for viewing_store in names:
        yield from _hierarchy_rows(scenario, viewing_store, creations)


def _store(store: Store) -> Row:
    return {
        "store": store.name,
        "site": store.site,
        "version": store.version,
        "preferred": store.preferred,
        "interval_s": store.interval and int(store.interval.total_seconds()),
        "size_limit": store.size_limit,
        "schedule": encode_schedule(store.schedule),
        "retired": False,
    }


def links(scenario: Scenario) -> list[Row]:
    """Return the `links` rows of the scenario."""
    return [
        {
            "org": scenario.name,
            "from_site": link.from_site,
            "to_site": link.to_site,
            "cost": link.cost,
            "delay_s": int(link.delay.total_seconds()),
        }
        for link in scenario.links
    ]


def _replica_rows(scenario: Scenario, folder: Folder, folder_id: str) -> Iterator[tuple[str, Iterable[Row]]]:
    """Yield a folder's replicas, replication state, items and expiry tasks, as (view, rows) pairs."""
    origins = [cntext.split_label(label) for label in folder.holds]
    incarnations = {
        store: max([1, *(incarnation for name, incarnation in origins if name == store)]) for store in folder.replicas
    }
    yield "replicas", [_replica(scenario, store, folder_id, incarnation) for store, incarnation in incarnations.items()]
    yield "state", _converged_state(folder_id, incarnations, folder.holds)
    yield "changes", _initial_items(scenario, folder_id, folder.holds)
    if folder.properties.get("age_limit", scenario.policy.age_limit):
        yield "agenda", [_expiry_task(scenario, store, folder_id) for store in folder.replicas]


def _hierarchy_rows(scenario: Scenario, viewing_store: str, creations: list[Row]) -> Iterator[tuple[str, Iterable[Row]]]:
    """Yield one store's view of the hierarchy and replica lists, as (view, rows) pairs."""
    for change in creations:
        key = {"store": viewing_store, "folder": change["object"]}
        properties = {each["name"]: each["value"] for each in change["properties"]}
        lists = {
            name.removeprefix(REPLICA_PREFIX): value for name, value in properties.items() if name.startswith(REPLICA_PREFIX)
        }
        stamped = [*change["properties"]]
        if scenario.policy.hierarchy_merge == "object":  # `hierarchy.merge` records which version of the object won
            stamp = {"at": change["made_at"], "origin": change["origin"], "cn": change["cn"]}
            stamped.append({"name": WHOLE_OBJECT, "value": None, "stamp": stamp})
        yield "folder_properties", [{**key, "property": p["name"], "value": p["value"], "stamp": p["stamp"]} for p in stamped]
        yield "hierarchy", [{**key, "parent": properties[PARENT], "dead": False}]
        yield "replica_lists", [{**key, "peer": peer, "listing": listing} for peer, listing in lists.items()]
    hierarchy_entry = {"store": viewing_store, "folder": HIERARCHY, "listing": str(Listing.LISTED)}
    yield "replica_lists", [{**hierarchy_entry, "peer": store.name} for store in scenario.stores]


def _replica(scenario: Scenario, store: str, folder: str, incarnation: int) -> Row:
    return {"store": store, "folder": folder, "life": incarnation, "standing": str(ReplicaStatus.ACTIVE), "at": scenario.start}


def _expiry_task(scenario: Scenario, store: str, folder: str) -> Row:
    """Return the first nightly expiry task of a replica whose folder has an age limit."""
    tonight = datetime.combine(scenario.start.date(), scenario.policy.maintenance_at, scenario.start.tzinfo)
    due = tonight if tonight >= scenario.start else tonight + timedelta(days=1)
    return {"store": store, "folder": folder, "why": str(TaskKind.EXPIRE), "peer": "", "attempt": 0, "due": due}


def _converged_state(folder: str, incarnations: dict[str, int], applied: cntext.CnSet) -> Iterator[Row]:
    """Yield the `state` rows of a converged folder.

    Every replica has applied `applied`, has sent its own changes, and knows that its peers have applied the same set.
    """

    def rows(store: str, entry: Entry, about: str, ranges: cntext.CnSet) -> Iterator[Row]:
        label = cntext.label(about, incarnations[about])
        for origin, spans in ranges.items():
            for low, high in spans:
                yield {
                    "store": store,
                    "folder": folder,
                    "entry": str(entry),
                    "about": label,
                    "origin": origin,
                    "cn_min": low,
                    "cn_max": high,
                    "relayed": False,
                }

    for store in incarnations:
        own = {label: spans for label, spans in applied.items() if cntext.split_label(label)[0] == store}
        yield from rows(store, Entry.APPLIED, store, applied)
        yield from rows(store, Entry.SENT, store, own)
        for peer in incarnations:
            if peer != store:
                yield from rows(store, Entry.REPORTED, peer, applied)


def _folder_creation(scenario: Scenario, folder: Folder, cn: int, ids: dict[str, str]) -> Row:
    parent, _, name = folder.path.rpartition("/")
    origin = scenario.stores[0].name
    stamp = {"at": scenario.start, "origin": origin, "cn": cn}
    listed = {f"{REPLICA_PREFIX}{store}": str(Listing.LISTED) for store in folder.replicas}
    properties = {NAME: name, PARENT: ids.get(parent, ROOT), **listed, **encode_properties(folder.properties)}
    return {
        "folder": HIERARCHY,
        "origin": origin,
        "cn": cn,
        "object": ids[folder.path],
        "action": str(Action.CREATE_FOLDER),
        "properties": [{"name": key, "value": value, "stamp": stamp} for key, value in sorted(properties.items())],
        "predecessors": [],
        "size": 0,
        "made_at": scenario.start,
        "at": scenario.start,
    }


def _initial_items(scenario: Scenario, folder: str, holds: cntext.CnSet) -> Iterator[Row]:
    for origin, spans in holds.items():
        for low, high in spans:
            for cn in range(low, high + 1):
                item = f"{origin}:{cn}"
                yield {
                    "folder": folder,
                    "origin": origin,
                    "cn": cn,
                    "object": item,
                    "action": str(Action.POST),
                    "name": item,
                    "properties": [],
                    "predecessors": [],
                    "size": ITEM_SIZE,
                    "made_at": scenario.start,
                    "at": scenario.start,
                }


def edits(scenario: Scenario, steps: Iterable[Step]) -> Iterator[Row]:
    """Yield the edits of the steps in order, skipping steps that are not edits. `place` encodes the step number."""
    for step in steps:
        if step.verb in EDIT_ACTIONS:
            yield from _step_edits(scenario, step)


def _step_edits(scenario: Scenario, step: Step) -> Iterator[Row]:
    args = step.args
    row: Row = {
        "org": scenario.name,
        "edit_id": edit_id(scenario, step.number),
        "store": args["store"],
        "at": step.at,
        "place": edit_position(step.number),
        "action": str(EDIT_ACTIONS[step.verb]),
        "folder": resolve_folder(scenario, args.get("folder_ref")),
        "properties": _edit_properties(scenario, step),
    }
    match step.verb:
        case "post":
            for item_number in range(1, args["count"] + 1):
                yield {
                    **row,
                    "edit_id": edit_id(scenario, step.number, item_number),
                    "place": edit_position(step.number, item_number),
                    "name": args["item"],
                    "size": args["size"],
                }
        case "modify" | "delete":
            item = args["item_ref"]
            item_id = f"@{edit_id(scenario, item)}" if isinstance(item, int) else item
            made_by = STEP_BASE.fullmatch(args.get("base") or "")
            base = f"@{edit_id(scenario, int(made_by[1]))}" if made_by else args.get("base")
            yield {**row, "item": item_id, "size": args.get("size", 0), "base": base}
        case "upsert" | "delete_by_name":
            yield {**row, "name": args["name"], "size": args.get("size", 0)}
        case _:
            yield row


def edit_id(scenario: Scenario, step: int, item_number: int = 1) -> str:
    """Return the ID of a step's edit, or of its `item_number` edit if it posts several items."""
    return f"{scenario.edits} {step}" if item_number == 1 else f"{scenario.edits} {step}.{item_number}"


POSITIONS_PER_STEP = 2**40
"""The number of edit positions reserved for each step. It exceeds the number of items that a step can post."""


def edit_position(step: int, item_number: int = 0) -> int:
    """Return the `place` value that orders an edit among the edits with the same time."""
    return step * POSITIONS_PER_STEP + item_number


def step_number(position: int) -> int:
    """Return the number of the step that produced the edit at `position`."""
    return position // POSITIONS_PER_STEP


def resolve_folder(scenario: Scenario, ref: FolderRef | None) -> str | None:
    """Return the ID of a referenced folder. For a folder that a step creates, return `@` and that step's edit ID."""
    match ref:
        case ("initial", int(index)):
            return f"{scenario.stores[0].name}:{index + 1}"
        case ("step", int(number)):
            return f"@{edit_id(scenario, number)}"
        case ("id", text):
            return str(text)
    return None


def _edit_properties(scenario: Scenario, step: Step) -> dict[str, str]:
    args = step.args
    match step.verb:
        case "create_folder":
            listed = {f"{REPLICA_PREFIX}{store}": str(Listing.LISTED) for store in args["replicas"]}
            parent = resolve_folder(scenario, args["parent_ref"]) or ROOT
            return {NAME: args["name"], PARENT: parent, **listed, **encode_properties(args["properties"])}
        case "rename_folder":
            return {NAME: args["name"]}
        case "move_folder":
            return {PARENT: resolve_folder(scenario, args["to_ref"]) or ROOT}
        case "set_folder":
            return encode_properties(args["properties"])
        case "add_replica":
            return {f"{REPLICA_PREFIX}{args['replica']}": str(Listing.LISTED)}
        case "remove_replica":
            return {f"{REPLICA_PREFIX}{args['replica']}": str(Listing.REMOVED)}
    return {}


def faults(scenario: Scenario, now: datetime) -> Iterator[Row]:
    """Yield the scenario's `faults` rows at `now`."""
    for (store, peer), (lost, twice, late) in scenario.fault_effects(now).items():
        late_s = int(late.total_seconds())
        yield {
            "org": scenario.name,
            "store": store,
            "peer": peer,
            "lost": lost,
            "twice": twice,
            "late_s": late_s,
            "seed": scenario.seed,
        }


def clock_row(scenario: Scenario, now: datetime, *, suspended: bool, previous_round_at: datetime | None = None) -> Row:
    """Return the scenario's `clock` row at `now`.

    `previous_round_at` is the clock time of the previous round, whether that round ran or was skipped.
    """
    since = now - scenario.interval if previous_round_at is None else previous_round_at
    night = is_maintenance_due(scenario.policy.maintenance_at, max(scenario.start, since), now)
    return {
        "now": now,
        "start": scenario.start,
        "suspended": suspended,
        "night": night,
        **scenario.policy.columns(),
    }
