"""The invariants that only an audit checks, because they need bodies, policies or the history of a lake."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache, cached_property, partial
from typing import NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import Action, Entry
from pfspark.replication.directory import OrganizationConfig, directory, policies_of
from pfspark.replication.loading import load_state
from pfspark.replication.restore_history import undone
from pfspark.replication.state import SCHEMAS, ReplicationState, organizations
from pfspark.replication.state_rebuild import accepted_messages, creation_rounds, without_undone
from pfspark.rules import blocks, history_invariants, invariants, items, state
from pfspark.rules.transfer import INTACT
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.snapshot import Snapshot

Frames = Mapping[str, DataFrame]


class AuditInputs:
    """The inputs of the checks, each read on first use."""

    def __init__(self, snapshot: Snapshot, materializer: Materializer) -> None:
        """Defer all reads, so that a damaged table affects only the checks that need it."""
        self.snapshot, self.evaluator = snapshot, Evaluator(snapshot.tables.session, materializer)
        self._scan = cache(partial(snapshot.relation, cache=True))

    @cached_property
    def state(self) -> ReplicationState:
        """The replication state."""
        return load_state(self.snapshot, self.evaluator.materializer)

    @cached_property
    def policies(self) -> dict[str, OrganizationConfig]:
        """The directory entry and policy of each organization that can run."""
        return policies_of(**directory(self.snapshot))[0]

    @cached_property
    def is_host(self) -> bool:
        """Whether some stores of the lake's organizations run at other hosts."""
        return not self.state.relation("remote").is_empty

    def node(self, name: str) -> DataFrame:
        """Return a check's input by name: a table of the replication state, or else a Delta table.

        `all NAME` selects the Delta table even if the state has a table of that name. `repeating` lists the organizations that
        repeat status messages, and `undone` the spans of rounds that restores undid. `receipts after recovery` is empty unless
        the lake has recovered from a rollback or has rejoined, so that no check depends on `receipts` without need.
        """
        if name == "repeating":
            return organizations(org for org, (_, policy) in self.policies.items() if policy.status_again).node
        if name == "receipts after recovery":
            has_recovered = not self.state.relation("floors").is_empty
            return (self._scan("receipts") if has_recovered else Relation.empty(schema_of("receipts"))).node
        if name == "undone":
            return undone(self.snapshot).node
        return self.state.node(name) if name in SCHEMAS else self._scan(name.removeprefix("all ")).node


class Invariant(NamedTuple):
    """A check: its ID, its description, the names of its inputs, and the function that returns the violating rows.

    `spans_hosts` is as in `rules.invariants.Check`.
    """

    id: str
    description: str
    inputs: tuple[str, ...]
    violations: Callable[[Frames], DataFrame]
    spans_hosts: bool = False


@rule("rows bigint, sample string")
def count_violations(*, invariant: Invariant, inputs: tuple[DataFrame, ...]) -> DataFrame:
    """Return the number of violating rows and one of them as JSON."""
    rows = invariant.violations(dict(zip(invariant.inputs, inputs, strict=True)))
    return rows.agg(F.count(F.lit(1)).alias("rows"), F.min(F.to_json(F.struct(*rows.columns))).alias("sample"))


def corrupt_bodies(content: DataFrame) -> DataFrame:
    """Return the bodies that do not match their hash or size."""
    return content.where(f"NOT ({INTACT})").select("hash", "size", "at")


@rule("org string, store string, folder string, object string, origin string, cn bigint, hash string")
def missing_bodies(changes: DataFrame, *, state_table: DataFrame, replicas: DataFrame, content: DataFrame) -> DataFrame:
    """Return the visible versions and conflict losers whose body, or a block of it, is not in `content` (I18)."""
    applied = state.contents_of(state_table, replicas=items.open_to_readers(replicas))
    visible = items.versions(items.held_versions(changes, applied=applied)).where("not dominated and hash is not null")
    missing = visible.where(F.col("action") != Action.DELETE).join(blocks.complete_bodies(content), "hash", "left_anti")
    return missing.select("org", "store", "folder", "object", "origin", "cn", "hash")


def _unequal_replicas(frames: Frames) -> DataFrame:
    return invariants.diverged(
        invariants.AuditedState.of(frames.__getitem__),
        in_flight=frames["in_flight"],
        agenda=frames["agenda"],
        repeating=frames["repeating"],
    )


def _dropped_changes(frames: Frames) -> DataFrame:
    created = creation_rounds(frames["all replicas"]).withColumnRenamed("store", "recipient")
    received = accepted_messages(without_undone(frames["receipts"], undone=frames["undone"]), messages=frames["messages"])
    accepted = received.join(created, ["org", "recipient", "folder"]).where("round >= since_round")
    return history_invariants.accepted_not_applied(accepted, held=frames["state"].where(F.col("entry") == Entry.APPLIED))


def _edit_mismatches(frames: Frames) -> DataFrame:
    changes = frames["all changes"]
    local_changes = invariants.numbered_locally(changes, remote=frames["remote"], floors=frames["floors"])
    ingested = history_invariants.ingested_locally(changes, own=local_changes, receipts=frames["receipts after recovery"])
    return history_invariants.edit_mismatches(ingested, edits=frames["all edits"])


BODIES = Invariant(
    "bodies", "every body matches its SHA-256 hash and size", ("content",), lambda frames: corrupt_bodies(frames["content"])
)
BODIES_PRESENT = Invariant(
    "I18",
    "every visible version and conflict loser has a body",
    ("changes", "state", "replicas", "content"),
    lambda frames: missing_bodies(
        frames["changes"], state_table=frames["state"], replicas=frames["replicas"], content=frames["content"]
    ),
)
REPLICAS_EQUAL = Invariant(
    "I2",
    "replicas are equal when no work is pending",
    (*invariants.AUDITED_TABLES, "in_flight", "agenda", "repeating"),
    _unequal_replicas,
    spans_hosts=True,
)
CHANGES_RETAINED = Invariant(
    "I3",
    "every replica holds the changes it has accepted",
    ("all replicas", "receipts", "undone", "messages", "state"),
    _dropped_changes,
)
INVARIANTS = (
    BODIES,
    REPLICAS_EQUAL,
    Invariant(
        "I10",
        "no replica that is about to be erased holds the last copy",
        invariants.AUDITED_TABLES,
        lambda frames: invariants.last_copies(invariants.AuditedState.of(frames.__getitem__)),
        spans_hosts=True,
    ),
    BODIES_PRESENT,
    CHANGES_RETAINED,
    Invariant(
        "I12",
        "no message carries folders as content, or items as hierarchy",
        ("messages",),
        lambda frames: history_invariants.wrong_message_type(frames["messages"]),
    ),
    Invariant(
        "I13",
        "a message is received only by its recipients, at most once each",
        ("messages", "receipts"),
        lambda frames: history_invariants.unmatched_receipts(frames["messages"], receipts=frames["receipts"]),
    ),
    Invariant(
        "I17",
        "the row counts of every round match the ledger",
        (LEDGER, *(f"all {name}" for name in history_invariants.APPEND_ONLY_TABLES)),
        lambda frames: history_invariants.count_mismatches(
            frames[LEDGER], **{name: frames[f"all {name}"] for name in history_invariants.APPEND_ONLY_TABLES}
        ),
    ),
    Invariant(
        "edits",
        "every change matches its edit in name, size and hash",
        ("all changes", "all edits", "receipts after recovery", "remote", "floors"),
        _edit_mismatches,
        spans_hosts=True,
    ),
    Invariant(
        "sizes",
        "every change records the correct body size",
        ("all changes", "content"),
        lambda frames: history_invariants.size_mismatches(frames["all changes"], content=frames["content"]),
    ),
)
