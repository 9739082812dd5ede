"""The baseline of a what-if analysis, and the variants that change files derive from it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Any

from pfspark.config.files import grammar, values
from pfspark.config.files.topology import parse_links
from pfspark.config.policy import differences, expand_groups, override
from pfspark.errors import UsageError
from pfspark.sim import steps
from pfspark.sim.scenario import Fault, Scenario, faults_of, profile_named
from pfspark.sim.steps import FolderRef, Step


@dataclass(frozen=True)
class Baseline:
    """An existing organization after a round. Steps are resolved against it, and simulations start from it."""

    scenario: Scenario
    """The directory, policy and start time, without folders or steps. `end` is the end of the simulation."""
    last_round_at: datetime | None
    """The time of the last round, or None if no round has run."""
    suspended: bool
    folders: Mapping[str, FolderRef]
    """The ID of each folder that at least one store knows, by path."""
    items: Mapping[FolderRef, Mapping[str, str]]
    """The item IDs of each folder, by item name."""

    @property
    def now(self) -> datetime:
        """The time from which relative step times are measured."""
        return self.last_round_at or self.scenario.start


def validate_change(document: Mapping[str, Any], file: str) -> None:
    """Raise ScenarioError if the document is not a well-formed change file, for example if `policy` is a number."""
    with values.errors_of_file(file):
        grammar.Change.read(dict(document))


def build_variant(baseline: Baseline, document: Mapping[str, Any], file: str, conf_folder: Path) -> Scenario:
    """Return the baseline with a change file applied: [[steps]], [[faults]], [[links]], [policy] and `profile`.

    Times are relative to `baseline.now`. `file` is used in error messages.

    Raises:
        ScenarioError: If the change cannot be simulated.
    """
    with values.errors_of_file(file):
        base, now = baseline.scenario, baseline.now
        change = grammar.Change.read(dict(document))
        with values.error_context("profile"):
            profile_policy = profile_named(change.profile or base.policy.profile, conf_folder)
            overrides = differences(base.policy, profile_named(base.policy.profile, conf_folder))
        with values.error_context("policy"):
            policy = override(profile_policy, overrides | dict(expand_groups(change.policy)))
        names = [store.name for store in base.stores]
        unresolved = steps.parse(change.steps, names, now)
        _validate_steps(unresolved, now, base.end)
        new_links = parse_links(change.links, sorted({store.site for store in base.stores}))
        links = {(link.from_site, link.to_site): link for link in (*base.links, *new_links)}
        faults = faults_of(change.faults, names, now, base.end)
        _validate_faults(faults, base.end)
        return replace(
            base,
            profile=policy.profile,
            policy=policy,
            interval=policy.interval,
            links=tuple(links.values()),
            steps=steps.resolve(unresolved, baseline.folders, now, baseline.items),
            file=file,
            faults=faults,
            seed=base.seed if change.seed is None else change.seed,
        )


def _after_end_error(key: str, end: datetime, kind: str) -> UsageError:
    return UsageError(
        f"{key}: The {kind} starts after the simulation ends at {end:%Y-%m-%dT%H:%M:%SZ}. Remove it or simulate a longer period."
    )


def _validate_faults(faults: Iterable[Fault], end: datetime) -> None:
    """Reject faults that start after the simulation ends, because they would have no effect."""
    for number, fault in enumerate(faults, 1):
        if fault.since > end or fault.since == fault.until:
            with values.error_context(f"faults {number}"):
                raise _after_end_error("since", end, "fault")


def _validate_steps(new_steps: Iterable[Step], now: datetime, end: datetime) -> None:
    """Reject `show` and `why` steps, restores to a time before `now`, and steps after `end`, which would have no effect.

    `heal` and `up` may follow the end: the store is then unavailable for the rest of the simulation.
    """
    for step in new_steps:
        with values.error_context(f"step {step.number}"), values.error_context(step.verb):
            if step.at > end and step.verb not in ("heal", "up"):
                raise _after_end_error("at", end, "step")
            if step.verb in ("show", "why"):
                raise UsageError("A what-if analysis reports only final results. Remove this step.")
            if step.verb == "restore" and step.args["to"] < now:
                raise UsageError(f"to: Restore time is before the simulation starts. Use {now:%Y-%m-%dT%H:%M:%SZ} or later.")
