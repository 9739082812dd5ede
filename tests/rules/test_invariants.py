"""Tests that a valid state violates no invariant, and that each injected fault violates exactly one."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, fields
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.rules import invariants
from pfspark.spark.data.conversion import input_schema
from pfspark.spark.data.relation import Relation
from tests.support.frames import frame_of

Tables = dict[str, list[dict[str, Any]]]
Fault = Callable[[Tables], object]


def valid_state(org: str) -> Tables:
    """Build a state in which A and B hold and report all of folder A:1: three changes from A and two from B."""
    both = [(store, peer) for store, peer in (("A", "B"), ("B", "A"))]
    folder_key = {"org": org, "folder": "A:1"}
    tables: Tables = {each.name: [] for each in fields(invariants.AuditedState)}
    tables["stores"] = [{"org": org, "store": store} for store in "AB"]
    tables["hierarchy"] = [{**folder_key, "store": store, "parent": "", "dead": False} for store in "AB"]
    tables["changes"] = [change(org, "1-1", "A", 1, action="create_folder", object="A:1")]
    tables["changes"] += [change(org, "A:1", origin, cn) for origin, last in (("A", 3), ("B", 2)) for cn in range(1, last + 1)]
    for store, peer in both:
        for folder in ("1-1", "A:1"):
            key = {"org": org, "store": store, "folder": folder}
            tables["replicas"].append({**key, "life": 1, "standing": "active"})
            tables["replica_lists"] += [{**key, "peer": each, "listing": "listed"} for each in "AB"]
            numbers = [("A", 3), ("B", 2)] if folder == "A:1" else [("A", 1)]
            for entry, about in (("applied", store), ("reported", peer)):
                ranges = [{"origin": origin, "cn_min": 1, "cn_max": last} for origin, last in numbers]
                tables["state"] += [{**key, "entry": entry, "about": about, **each} for each in ranges]
    return tables


def change(org: str, folder: str, origin: str, cn: int, **more: Any) -> dict[str, Any]:
    row = {"org": org, "folder": folder, "origin": origin, "cn": cn, "object": f"{origin}:{cn}", "action": "post"}
    return {**row, "edit_id": f"{folder} {origin} {cn}", **more}


def drop_last_number(tables: Tables, *entries: tuple[str, str]) -> None:
    """Remove A's last change number in A:1 from the given (store, about) entries."""
    for row in tables["state"]:
        if (row["folder"], row["origin"]) == ("A:1", "A") and (row["store"], row["about"]) in entries:
            row["cn_max"] = 2


def add_gap(tables: Tables, store: str, cn: int) -> None:
    org = tables["stores"][0]["org"]
    tables["backfill_array"].append({"org": org, "store": store, "folder": "A:1", "origin": "A", "cn_min": cn, "cn_max": cn})


def lose_change(tables: Tables) -> None:
    drop_last_number(tables, ("A", "A"), ("A", "B"), ("B", "A"), ("B", "B"))


def report_unheld_change(tables: Tables) -> None:
    drop_last_number(tables, ("B", "B"))
    add_gap(tables, "B", 3)


def omit_gap(tables: Tables) -> None:
    drop_last_number(tables, ("B", "B"), ("A", "B"))


def duplicate_number(tables: Tables) -> None:
    tables["changes"].append({**tables["changes"][-1], "object": "another"})


def skip_number(tables: Tables) -> None:
    next(row for row in tables["changes"] if (row["folder"], row["origin"], row["cn"]) == ("A:1", "A", 3))["cn"] = 4
    for row in list(tables["state"]):
        if (row["folder"], row["origin"]) == ("A:1", "A"):
            row["cn_max"] = 2
            tables["state"].append({**row, "cn_min": 4, "cn_max": 4})


def hold_future_numbers(tables: Tables) -> None:
    row = next(row for row in tables["state"] if (row["store"], row["about"], row["folder"]) == ("B", "B", "A:1"))
    row["cn_max"] = 9


def add_gap_to_erased_replica(tables: Tables) -> None:
    for row in tables["replicas"]:
        row["standing"] = "erased" if (row["store"], row["folder"]) == ("B", "A:1") else row["standing"]
    add_gap(tables, "B", 3)


def keep_deleted_folder(tables: Tables) -> None:
    org = tables["stores"][0]["org"]
    tables["changes"].append(change(org, "1-1", "A", 2, action="delete_folder", object="A:1"))
    for row in tables["state"]:
        row["cn_max"] = 2 if row["folder"] == "1-1" else row["cn_max"]


def remove_change_row(tables: Tables) -> None:
    tables["changes"] = [row for row in tables["changes"] if (row["folder"], row["origin"], row["cn"]) != ("A:1", "A", 3)]


def add_unknown_store(tables: Tables) -> None:
    tables["replicas"].append({**tables["replicas"][0], "store": "C"})


def no_fault(tables: Tables) -> None:
    pass


def skip_initial_number(tables: Tables) -> None:
    """Skip a number in a scenario's initial content, which comes from no edit."""
    skip_number(tables)
    for row in tables["changes"]:
        row["edit_id"] = None


def outdate_incarnation(tables: Tables) -> None:
    """Let B know of A's second incarnation, so that reports about the first one create no gap."""
    omit_gap(tables)
    tables["peer_incarnations"].append({"org": tables["stores"][0]["org"], "store": "B", "folder": "A:1", "peer": "A", "life": 2})


def at_host(fault: Fault, *, remote: str | None = None, floor: int | None = None) -> Fault:
    """Apply a fault in a lake that has a `remote` store, or whose incarnations up to `floor` ended with a recovery."""

    def apply(tables: Tables) -> None:
        fault(tables)
        org = tables["stores"][0]["org"]
        tables["remote"] = [{"org": org, "store": remote, "host": "other"}] * (remote is not None)
        tables["floors"] = [{"org": org, "life": floor}] * (floor is not None)

    return apply


def expire_unknown_change(tables: Tables) -> None:
    remove_change_row(tables)
    row = next(row for row in tables["state"] if (row["entry"], row["folder"], row["origin"]) == ("applied", "A:1", "A"))
    tables["state"].append({**row, "entry": "empty", "cn_min": 3})


FAULTS: dict[Fault, str | None] = {
    no_fault: None,
    skip_initial_number: None,
    outdate_incarnation: None,
    lose_change: "lost_changes",
    report_unheld_change: "false_reports",
    remove_change_row: "unassigned_numbers",
    hold_future_numbers: "unassigned_numbers",
    duplicate_number: "duplicate_numbers",
    skip_number: "skipped_numbers",
    lambda tables: add_gap(tables, "B", 2): "applied_gaps",
    omit_gap: "unrecorded_gaps",
    add_gap_to_erased_replica: "orphaned_gaps",
    keep_deleted_folder: "resurrected",
    add_unknown_store: "unknown_stores",
    at_host(skip_number, remote="A"): None,
    at_host(skip_number, remote="B"): "skipped_numbers",
    at_host(skip_number, floor=1): None,
    at_host(skip_number, floor=0): "skipped_numbers",
    at_host(remove_change_row, remote="A"): "unassigned_numbers",
    at_host(expire_unknown_change, remote="A"): None,
    at_host(expire_unknown_change, remote="B"): "unassigned_numbers",
}


@pytest.fixture(scope="module")
def violated(spark: SparkSession) -> dict[str, list[str]]:
    """Return the violated checks by organization, with one organization per fault."""
    rows: Tables = {each.name: [] for each in fields(invariants.AuditedState)}
    for index, fault in enumerate(FAULTS):
        tables = valid_state(f"{index}")
        fault(tables)
        for name, table_rows in tables.items():
            rows[name] += table_rows
    frames = {name: Relation.of(table_rows, input_schema(name)).frame(spark) for name, table_rows in rows.items()}
    found: dict[str, list[str]] = {}
    for row in invariants.violation_counts(audited=tuple(frames[name] for name in invariants.AUDITED_TABLES)).collect():
        assert row["sample"] and row["rows"] >= 1
        found.setdefault(row["org"], []).append(invariants.CHECKS[int(row["check"])].violations.__name__)
    return found


@pytest.mark.parametrize(("index", "check"), list(enumerate(FAULTS.values())))
def test_fault_violates_exactly_its_invariant(violated: dict[str, list[str]], index: int, check: str | None) -> None:
    assert violated.get(f"{index}", []) == ([check] if check else [])


def test_every_invariant_has_a_fault() -> None:
    assert {check.violations.__name__ for check in invariants.CHECKS} == {check for check in FAULTS.values() if check}


@dataclass
class IdleCase:
    """A state in which B lacks A's last change of A:1 or A is about to be erased, with the stores' pending work.

    If `retired` is not None, B has also received nothing of the hierarchy.
    """

    lacking: bool = True
    leaving: bool = False
    deleted: bool = False
    to_do: str | None = None
    repeating: bool = True
    retired: bool | None = None
    remote: bool = False
    unequal: int = 0
    last_copies: int = 0

    def rows(self, org: str) -> Tables:
        tables = valid_state(org)
        if self.lacking:
            drop_last_number(tables, ("B", "B"), ("A", "B"), ("B", "A"))
        for row in tables["replicas"]:
            if self.leaving and (row["store"], row["folder"]) == ("A", "A:1"):
                row["standing"] = "delete now"
        for row in tables["hierarchy"]:
            row["dead"] = self.deleted and row["store"] == "B"
        if self.retired is not None:
            tables["stores"][1]["retired"] = self.retired
            tables["state"] = [row for row in tables["state"] if (row["store"], row["folder"]) != ("B", "1-1")]
        if self.remote:
            tables["remote"] = [{"org": org, "store": "B", "host": "other"}]
            tables |= {name: [row for row in tables[name] if row["store"] == "A"] for name in ("state", "replicas")}
        due = {"org": org, "store": "B", "folder": "A:1", "peer": "", "why": self.to_do}
        in_flight, has_task = self.to_do == "in_flight", self.to_do in ("repeat", "expire")
        return {**tables, "agenda": [due] * has_task, "in_flight": [due] * in_flight}


IDLE_CASES = {
    "converged": IdleCase(lacking=False),
    "gap without pending work": IdleCase(unequal=1),
    "status is not repeated": IdleCase(repeating=False),
    "repeat is scheduled": IdleCase(to_do="repeat"),
    "message in flight": IdleCase(to_do="in_flight"),
    "only expiry is scheduled": IdleCase(to_do="expire", unequal=1),
    "hierarchy is missing": IdleCase(lacking=False, retired=False, unequal=1),
    "retired store lacks the hierarchy": IdleCase(lacking=False, retired=True),
    "the folder is deleted": IdleCase(deleted=True),
    "last copy is erased": IdleCase(leaving=True, last_copies=1),
    "last copy of a deleted folder is erased": IdleCase(leaving=True, deleted=True),
    "another copy remains": IdleCase(lacking=False, leaving=True),
    "another host reported a copy": IdleCase(lacking=False, leaving=True, remote=True),
    "another host reported only a part": IdleCase(leaving=True, remote=True, last_copies=1),
}


@pytest.fixture(scope="module")
def idle_counts(spark: SparkSession) -> dict[str, tuple[int, int]]:
    """Return the number of diverged ranges and of last copies, by organization."""
    rows: Tables = defaultdict(list)
    for name, case in IDLE_CASES.items():
        for table, table_rows in case.rows(name).items():
            rows[table] += table_rows
    frames = {name: Relation.of(table_rows, input_schema(name)).frame(spark) for name, table_rows in rows.items()}
    audited = invariants.AuditedState.of(frames.__getitem__)
    repeating = frame_of(spark, [(name,) for name, rest in IDLE_CASES.items() if rest.repeating], "org string")
    diverged = invariants.diverged(audited, in_flight=frames["in_flight"], agenda=frames["agenda"], repeating=repeating)
    found = [Counter(row["org"] for row in rows.collect()) for rows in (diverged, invariants.last_copies(audited))]
    return {name: (found[0][name], found[1][name]) for name in IDLE_CASES}


@pytest.mark.parametrize("name", IDLE_CASES)
@pytest.mark.data_loss
def test_convergence_and_last_copy_invariants(idle_counts: dict[str, tuple[int, int]], name: str) -> None:
    assert idle_counts[name] == (IDLE_CASES[name].unequal, IDLE_CASES[name].last_copies)
