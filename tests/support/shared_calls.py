"""Stories of a table at the sites `eu` and `us`, written as lists of steps, and played together so that they share their calls.

Most of a call's time goes into its rounds and its look at the lake, which cost the same for many tables as for one. Each story
has a table of its own. It runs until its next call, and the call for which the most stories wait is then made for all of them.
"""

from __future__ import annotations

import traceback
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import wraps
from typing import NamedTuple

from tests.support.schemas import UNRESTRICTED, Schema
from tests.support.table_sync import FEED, Copy

DEFAULTS = {"max_delete": 2, **UNRESTRICTED}
"""The options of a call that has none. They lift those of earlier calls, and let a few rows suffice for a hold."""


class Call(NamedTuple):
    """A call of `replicate`. The other site cannot be read during one that `is_cut_off`."""

    host: str
    options: tuple[tuple[str, object], ...]
    is_cut_off: bool


class Step(NamedTuple):
    """Something that users do at a site, or a check of what they see there."""

    host: str
    description: str
    run: Callable[[Seat], object]


Story = Sequence[Call | Step]


@dataclass
class Seat:
    """A story's table at one site, and what the last call there has returned for it."""

    schema: Schema
    name: str
    counts: dict[str, int] = field(default_factory=dict)
    problem: str | None = None

    @property
    def table(self) -> Copy:
        return self.schema[self.name]

    def rows(self) -> list[tuple]:
        """Read the table with delta-rs, which is quicker than Spark, and independent of what the calls have cached."""
        return sorted(tuple(row.values()) for row in self.table.read_by_delta_rs().to_pylist())


def step(action):
    """Turn a function of a `Seat` into a method of `Site` that returns a `Step`."""

    @wraps(action)
    def describe(site, *args, **named):
        return Step(site.host, f"{action.__name__} {args} {named}", lambda seat: action(seat, *args, **named))

    return describe


@dataclass(frozen=True)
class Site:
    """The steps at one site. In statements, `$t` stands for the story's table."""

    host: str

    def calls(self, *, is_cut_off: bool = False, **options) -> Call:
        return Call(self.host, tuple(sorted(options.items())), is_cut_off)

    @step
    def creates(seat: Seat, query: str, properties: Mapping[str, str] = FEED):
        seat.table.create(query, properties)

    @step
    def rebuilds(seat: Seat, query: str, properties: Mapping[str, str] = FEED, *, keeps_log: bool = False):
        seat.schema.rebuild(seat.name, query, properties, keeps_log=keeps_log)

    @step
    def runs(seat: Seat, *statements: str):
        seat.table.sql(*statements)

    @step
    def does(seat: Seat, action: Callable[..., object], *args):
        action(seat.table, *args)

    @step
    def declares(seat: Seat, **settings):
        seat.schema.declare(tables={seat.name: settings})

    @step
    def decides(seat: Seat, verdict: str):
        seat.schema.decide(**{seat.name: verdict})

    @step
    def has(seat: Seat, rows: str | Mapping[int, str]):
        """Check the rows, given as the letters of a table with one column, or as the values by ID."""
        expected, found = sorted(zip(rows) if isinstance(rows, str) else rows.items()), seat.rows()
        assert found == expected, f"The table has {found}."

    @step
    def counts(seat: Seat, **expected: int):
        """Check the counts of the last call that are not zero."""
        assert seat.counts == expected, f"The call has counted {seat.counts}."

    @step
    def holds(seat: Seat, entries: int | None = None):
        """Check that something is held or, if it is given, the number of entries that `syncs held` lists."""
        listed = seat.schema.held().get(seat.name, [])
        assert bool(listed) if entries is None else len(listed) == entries, f"The site holds {listed}."

    @step
    def reports(seat: Seat, text: str | None, *, without: str | None = None):
        """Check a part of the problem of the last call, or that it has none."""
        assert seat.problem is None if text is None else text in (seat.problem or ""), f"The problem is: {seat.problem}"
        assert not (without and without in seat.problem), f"The problem is: {seat.problem}"

    @step
    def fails_check(seat: Seat, text: str | None):
        """Check a part of what `status --check` says about the table, or that it says nothing."""
        lines = "\n".join(each for each in seat.schema.failed_check().splitlines() if seat.name in each)
        assert not lines if text is None else text in lines, f"The check says: {lines}"

    @step
    def sees(seat: Seat, condition: Callable[[Copy], object]):
        assert condition(seat.table)


eu, us = Site("eu"), Site("us")


def copied(query: str, properties: Mapping[str, str] = FEED) -> Story:
    """Return the steps that create a table at EU, and copy it."""
    return [eu.creates(query, properties), eu.calls(), us.calls(), eu.reports(None), us.reports(None)]


def both_have(rows: str | Mapping[int, str]) -> Story:
    """Return the steps that check that both sites have these rows, and no problem."""
    return [eu.has(rows), us.has(rows), eu.reports(None), us.reports(None)]


class _Run:
    """A story that is being played. `failure` has the steps up to the one that has failed, and its error."""

    def __init__(self, story: Story, sites: Sequence[Schema], table: str) -> None:
        self.table, self.seats = table, {each.host: Seat(each, table) for each in sites}
        self.failure: str | None = None
        self._remaining, self._log = deque(story), [f"The story of table {table}:"]

    def next_call(self) -> Call | None:
        """Run the steps that precede the next call, and return it. Return None if the story has ended or failed."""
        while self._remaining and isinstance(self._remaining[0], Step):
            host, description, run = self._remaining.popleft()
            self._log.append(f"{host} {description}")
            try:
                run(self.seats[host])
            except Exception:
                self.failure = "\n".join([*self._log, traceback.format_exc(limit=-2)])
                self._remaining.clear()
        return self._remaining[0] if self._remaining else None

    def note_call(self, counts: dict[str, int], problem: str | None) -> None:
        call = self._remaining.popleft()
        self.seats[call.host].counts, self.seats[call.host].problem = counts, problem
        self._log.append(f"{call.host} calls {dict(call.options)}: {counts} {problem or ''}")


def play(stories: Mapping[str, Story], sites: Sequence[Schema]) -> dict[str, str | None]:
    """Play stories on the empty schemas of the two sites, and return the failure of each, or None."""
    runs = {name: _Run(story, sites, f"story_{number:03}") for number, (name, story) in enumerate(stories.items())}
    while waiting := {run: call for run in runs.values() if (call := run.next_call())}:
        [(call, _)] = Counter(waiting.values()).most_common(1)
        site, other = sorted(sites, key=lambda each: each.host != call.host)
        sharing = [run for run in waiting if waiting[run] == call]
        with site.sites.unreachable(other.host) if call.is_cut_off else nullcontext():
            counts = site.replicate(tables=[run.table for run in sharing], **DEFAULTS | dict(call.options))
        for run in sharing:
            run.note_call(counts.get(run.table, {}), site.problems.get(run.table))
    return {name: run.failure for name, run in runs.items()}
