"""The state of a running scenario: its pending steps, its clock, and the stores that are disconnected or down."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from datetime import datetime, timedelta

from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import TICK
from pfspark.replication.state import ReplicationState
from pfspark.sim import initial_state
from pfspark.sim.scenario import Scenario
from pfspark.sim.steps import Step


class ScenarioRun:
    """One organization during a simulation: the effects of its steps so far, and the time of its next round.

    Round k is scheduled at the scenario time `start + k * interval`. For the last round, `round_index` is k and `time` is that
    time. The rules use the organization's clock, `now`, which may be skewed by the offset `clock_skew` but always increases.
    After the clock is set back, rounds are one microsecond apart until it catches up, as in `Runner.round`.
    """

    def __init__(self, scenario: Scenario, last: datetime | None = None, *, suspended: bool = False) -> None:
        """Start at the beginning of the scenario, or after the round at time `last`."""
        self.scenario = scenario
        self.remaining_steps = list(scenario.steps)
        self.disconnected: set[str] = set()
        self.down: set[str] = set()
        self.suspended = suspended
        self.restarted: set[str] = set()
        self.show_kinds: list[str] = []
        self.why_steps: list[Step] = []
        self.clock_skew = timedelta(0)
        self.round_index = -1 if last is None else (last - scenario.start) // scenario.interval
        self.now = scenario.start - TICK if last is None else last
        self.previous_round_at = self.now
        """The clock time of the previous round, whether it ran or was skipped."""
        self.backups: list[tuple[datetime, datetime, ReplicationState]] = []
        self.violations: Counter[str] = Counter()

    @property
    def time(self) -> datetime:
        """The scenario time of the last round, without clock skew."""
        return self.scenario.start + self.round_index * self.scenario.interval

    def next_round(self, due: datetime | None) -> int | None:
        """Return the index of the next round that has work, or None if the scenario ends first.

        A round has work once the next step's time has come, or once the organization's clock has reached `due`.
        """
        indexes = [self._first_round_from(step.at) for step in self.remaining_steps[:1]]
        if due is not None:
            indexes.append(min(self._first_round_from(due - self.clock_skew), self.round_index - (self.now - due) // TICK))
        if not indexes:
            return None
        index = max(self.round_index + 1, min(indexes))
        return index if index * self.scenario.interval <= self.scenario.end - self.scenario.start else None

    def _first_round_from(self, time: datetime) -> int:
        return -((self.scenario.start - time) // self.scenario.interval)

    def save_backup(self, state: ReplicationState) -> None:
        """Keep the state after a round if a later step may restore it."""
        if any(step.verb == "restore" for step in self.remaining_steps):
            self.backups.append((self.time, self.now, state.copy()))

    def backup_at(self, time: datetime) -> tuple[datetime, ReplicationState]:
        """Return the clock time and the resulting state of the last round at or before `time`."""
        return [(now, state) for scenario_time, now, state in self.backups if scenario_time <= time][-1]

    def advance_to(self, round_index: int) -> list[Step]:
        """Advance to the round with index `round_index`, and return the steps that are due, timed by the organization's clock.

        Steps that change outages, suspension or clock skew take effect here.
        """
        skipped, self.round_index = round_index - self.round_index - 1, round_index
        self.previous_round_at = max(self.time - self.scenario.interval + self.clock_skew, self.now + skipped * TICK)
        steps = [step for step in self.remaining_steps if step.at <= self.time]
        self.remaining_steps = self.remaining_steps[len(steps) :]
        self.restarted = set()
        self.show_kinds = [name for step in steps if step.verb == "show" for name in step.args["what"]]
        self.why_steps = [step for step in steps if step.verb == "why"]
        for step in steps:
            match step.verb:
                case "cut":
                    self.disconnected |= set(step.args["stores"])
                case "heal":
                    self.disconnected -= set(step.args["stores"])
                case "down":
                    self.down |= set(step.args["stores"])
                case "up":
                    self.restarted |= self.down & set(step.args["stores"])
                    self.down -= set(step.args["stores"])
                case "suspend" | "resume":
                    self.suspended = step.verb == "suspend"
                case "clock":
                    self.clock_skew = step.args["wrong"]
        self.now = max(self.time + self.clock_skew, self.previous_round_at + TICK)
        return [replace(step, at=step.at + self.clock_skew) for step in steps]

    def end_time(self) -> datetime:
        """Return the clock time at the end of the scenario, or the scenario's `end` if that is later."""
        last = (self.scenario.end - self.scenario.start) // self.scenario.interval
        time = self.scenario.start + last * self.scenario.interval
        return max(self.scenario.end, time + self.clock_skew, self.now + (last - self.round_index) * TICK)

    def clock_row(self) -> JsonRecord:
        """Return the `clock` row of the current round, without `org`."""
        return initial_state.clock_row(
            self.scenario, self.now, suspended=self.suspended, previous_round_at=self.previous_round_at
        )
