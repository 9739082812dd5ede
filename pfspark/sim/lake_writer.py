"""Writes simulated organizations to a lake round by round, for `pfspark play --lake`."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from pfspark.config.policy import differences_text, load_profile
from pfspark.config.resources import conf_folder
from pfspark.model.constants import RoundKind
from pfspark.model.schemas import STATE_TABLES, TABLES
from pfspark.model.units import TICK
from pfspark.replication import recovery
from pfspark.replication.execution import stored_outputs
from pfspark.replication.head import Head
from pfspark.replication.state import SCHEMAS, ReplicationState
from pfspark.sim.scenario import Scenario
from pfspark.spark.data.conversion import rows_of, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.scratch.spill import FILE_MATERIALIZER
from pfspark.storage.rounds.ledger import LEDGER, LedgerRow, RestoredStore
from pfspark.storage.rounds.round_commit import LedgerWriter
from pfspark.storage.rounds.round_writer import append_round
from pfspark.storage.tables import Tables

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


class LakeWriter:
    """Writes a simulation to a lake, which can then be queried and run like any other."""

    def __init__(self, tables: Tables, writer: LedgerWriter, scenarios: Sequence[Scenario]) -> None:
        """Create a writer for the new lake in `tables`. `writer` must have just been opened."""
        self._tables = tables
        self._writer = writer
        self._scenarios = {scenario.name: scenario for scenario in scenarios}
        self._entries = {scenario.name: _organization(scenario) for scenario in scenarios}
        self._began = datetime.now(UTC)
        self._rounds: list[tuple[int, Mapping[str, datetime]]] = []

    def begin(self, rows: Mapping[str, Sequence[Mapping[str, Any]]]) -> None:
        """Write the directory and the stores' initial changes, replicas and state."""
        self._tables.writer.append("organizations", rows_of("organizations", self._entries.values()))
        dated = {
            name: [{"at": self._scenarios[row["org"]].start, **row} for row in table_rows] for name, table_rows in rows.items()
        }
        directory = {"stores": [self._with_interval(row) for row in dated["stores"]], "links": dated.get("links", ())}
        for name, entries in directory.items():
            self._tables.writer.append(name, rows_of(name, entries))
        initial = {
            name: Relation.of(dated.get(name, ()), schema_of(name, ("round",))) for name in ("changes", "state", "replicas")
        }
        for name in STATE_TABLES:
            initial[name] = Relation.of(rows.get(name, ()), SCHEMAS[name]).with_constant("deleted", False)
        self._write(initial, {}, {})

    def round(
        self,
        round_times: Mapping[str, datetime],
        edits: Sequence[Mapping[str, Any]],
        outputs: Mapping[str, Relation],
        due: Mapping[str, datetime],
        suspended: Collection[str],
    ) -> None:
        """Write a round. Directory changes and edits are written before its outputs, as they are in a regular lake.

        Args:
            round_times: The round time of each organization that took part.
            edits: The edits submitted in the round.
            outputs: The round's output rows.
            due: When each organization next has work.
            suspended: The organizations whose content replication is suspended.
        """
        self._write_suspensions(round_times, suspended)
        if edits:
            self._tables.writer.append("edits", rows_of("edits", edits))
        self._write(stored_outputs(outputs), round_times, due)

    def restored(self, org: str, store: str, to: datetime, now: datetime, state: ReplicationState) -> None:
        """Write a round that restores a store to the last round at or before `to`. `state` is the state after the restore."""
        number = max(number for number, turns in self._rounds if not turns or turns.get(org, now) <= to)
        restores = (RestoredStore(org, store, number),)
        self._write(recovery.restored_rows(state, org, [store], now), {org: now}, {}, restores)

    def _with_interval(self, store: Mapping[str, Any]) -> Mapping[str, Any]:
        """Set a store's interval explicitly if the policy's interval differs from the scenario's round interval.

        A lake has a single interval per organization, for both its rounds and its stores' default cycle.
        """
        scenario = self._scenarios[store["org"]]
        if store["interval_s"] or scenario.policy.interval == scenario.interval:
            return store
        return {**store, "interval_s": int(scenario.policy.interval.total_seconds())}

    def _write_suspensions(self, round_times: Mapping[str, datetime], suspended: Collection[str]) -> None:
        """Append an `organizations` row for each organization that was suspended or resumed in this round."""
        changed = []
        for org, now in round_times.items():
            entry = self._entries[org]
            if entry["suspended"] != (org in suspended):
                self._entries[org] = {**entry, "suspended": org in suspended, "at": max(now, entry["at"] + TICK)}
                changed.append(self._entries[org])
        if changed:
            self._tables.writer.append("organizations", rows_of("organizations", changed))

    def _write(
        self,
        outputs: Mapping[str, Relation],
        round_times: Mapping[str, datetime],
        due: Mapping[str, datetime],
        restored: tuple[RestoredStore, ...] = (),
    ) -> None:
        assert self._writer.last is not None
        number = self._writer.last.round + 1
        self._rounds.append((number, round_times))
        counts, digests = append_round(self._tables, Evaluator(self._tables.session, FILE_MATERIALIZER), number, outputs)
        versions = self._tables.log.versions(name for name in TABLES if name != LEDGER)
        cursors, ended = {"edits": versions["edits"]}, datetime.now(UTC)
        kind = RoundKind.RESTORED if restored else RoundKind.PLAYED if round_times else RoundKind.CREATED
        row = LedgerRow(
            round=number, kind=kind, writer=self._writer.name, turns=round_times, began=self._began, ended=ended,
            versions=versions, cursors=cursors, counts=counts, next_due=due, restored=restored, facts=digests,
        )  # fmt: skip
        has_outages = any(step.verb == "down" for each in self._scenarios.values() for step in each.steps)
        self._writer.record(replace(row, next_due=self._due_without_outages(row)) if has_outages else row)
        self._began = ended

    def _due_without_outages(self, row: LedgerRow) -> dict[str, datetime]:
        """Return when work is next due with all stores up. Simulated outages do not apply to later writers of the lake."""
        head = Head(self._tables.snapshot().after(row), row.versions, FILE_MATERIALIZER)
        head.reconfigured.clear()  # the ledger does not have this round yet
        return head.due_times()


@contextmanager
def open_lake_writer(spark: SparkSession, where: str, scenarios: Sequence[Scenario]) -> Iterator[LakeWriter]:
    """Create a lake at `where` and yield a writer that records the scenarios in it."""
    tables = Tables.create(spark, where)
    with tables.writing() as writer:
        writer.open()
        yield LakeWriter(tables, writer, scenarios)


def _organization(scenario: Scenario) -> dict[str, Any]:
    policy = scenario.policy.model_copy(update={"interval": scenario.interval})
    options = differences_text(policy, load_profile(scenario.profile, conf_folder()))
    return {
        "org": scenario.name, "profile": scenario.profile, "options": options,
        "start": scenario.start, "suspended": False, "at": scenario.start,
    }  # fmt: skip
