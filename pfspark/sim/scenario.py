"""Scenario files: a simulated organization and its timed steps.

A file is parsed, validated and resolved before it runs. Every store, folder and item that a step names must exist at that
step's time; otherwise the error gives the file, the key and the closest known name. Whether an edit is allowed is decided
later, by the replication rules.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cache
from itertools import permutations
from pathlib import Path
from typing import Any

from pfspark import cntext
from pfspark.config import presence
from pfspark.config.files import grammar, values
from pfspark.config.files.documents import parse_toml, text_of
from pfspark.config.files.properties import DEFAULT_SITE
from pfspark.config.files.topology import Link, folders_by_path, parse_links, parse_stores
from pfspark.config.policy import DEFAULT_PROFILE, Policy, load_profile, override
from pfspark.errors import ScenarioError, UsageError
from pfspark.model.units import invalid_value
from pfspark.sim import steps
from pfspark.sim.steps import Step


@dataclass(frozen=True)
class Store:
    """A store's directory entry. Fields that are None default to the policy."""

    name: str
    site: str
    version: str = "2007"
    preferred: bool = False
    interval: timedelta | None = None
    size_limit: int | None = None
    schedule: str | None = None


@dataclass(frozen=True)
class Fault:
    """A temporary transport fault between two stores. A `sender` or `recipient` of None matches any store.

    `lost` and `twice` are the fractions of deliveries that are dropped and duplicated. `late` is the maximum delay added to the
    link's own. The scenario's `seed` determines which deliveries are affected; see `transport.inject_faults`.
    """

    sender: str | None
    recipient: str | None
    since: datetime
    until: datetime
    lost: float = 0.0
    twice: float = 0.0
    late: timedelta = timedelta(0)


@dataclass(frozen=True)
class Folder:
    """A folder that all stores know at the start. The changes in `holds` are already fully replicated."""

    path: str
    replicas: tuple[str, ...]
    properties: Mapping[str, Any]
    """The properties that are set. An explicit age limit of None means that items never expire, regardless of the policy."""
    holds: cntext.CnSet


@dataclass(frozen=True)
class Scenario:
    """A parsed scenario file: an organization, its initial state, and its steps by time and then file order."""

    name: str
    profile: str
    policy: Policy
    start: datetime
    end: datetime
    interval: timedelta
    stores: tuple[Store, ...]
    links: tuple[Link, ...]
    folders: tuple[Folder, ...]
    steps: tuple[Step, ...]
    file: str
    faults: tuple[Fault, ...] = ()
    seed: int = 0
    edits: str = "step"
    """The prefix of the scenario's edit IDs."""

    def fault_effects(self, now: datetime) -> dict[tuple[str, str], tuple[float, float, timedelta]]:
        """Return (lost, twice, late) by (sender, recipient) for messages sent at `now`.

        If faults overlap, each value is the maximum among them.
        """
        effects: dict[tuple[str, str], tuple[float, float, timedelta]] = {}
        for fault in (each for each in self.faults if each.since <= now < each.until):
            for route in permutations((store.name for store in self.stores), 2):
                if fault.sender in (None, route[0]) and fault.recipient in (None, route[1]):
                    lost, twice, late = effects.get(route, (0.0, 0.0, timedelta(0)))
                    effects[route] = max(lost, fault.lost), max(twice, fault.twice), max(late, fault.late)
        return effects

    def skipped_steps(self) -> list[Step]:
        """Return the steps that never run because they follow the last round."""
        last = self.start + (self.end - self.start) // self.interval * self.interval
        return [step for step in self.steps if step.at > last]

    def idle_faults(self) -> list[int]:
        """Return the 1-based numbers of the faults that cannot affect any message."""

        def has_effect(fault: Fault) -> bool:
            others = {store.name for store in self.stores} - {fault.sender, fault.recipient}
            has_route = fault.sender != fault.recipient if fault.sender and fault.recipient else bool(others)
            is_active = self.start < fault.until and fault.since < fault.until and fault.since <= self.end
            return has_route and is_active and any((fault.lost, fault.twice, fault.late))

        return [number for number, fault in enumerate(self.faults, 1) if not has_effect(fault)]


def read(paths: Iterable[Path | str], conf_folder: Path) -> list[Scenario]:
    """Read scenario files, and all `*.toml` files in directories. Scenario names must be unique.

    Raises:
        UsageError: If a file cannot be read.
        ScenarioError: If a scenario is invalid.
    """
    scenarios: dict[str, Scenario] = {}
    for path in (file for each in paths for file in _files(Path(each))):
        text = text_of(path)
        scenario = parse(text, str(path), conf_folder)
        if scenario.name in scenarios:
            other = scenarios[scenario.name].file
            raise ScenarioError(
                f"{path}: name: Scenario name {scenario.name!r} is already used by {other}. Choose a unique name."
            )
        scenarios[scenario.name] = scenario
    return list(scenarios.values())


def _files(path: Path) -> list[Path]:
    if not presence.is_dir(path):
        return [path]
    if files := sorted(path.glob("*.toml")):
        return files
    raise ScenarioError(f"{path}: The directory has no scenario files (*.toml). Specify another directory or a file.")


def parse(text: str, file: str, conf_folder: Path) -> Scenario:
    """Parse a scenario, or raise ScenarioError if it is invalid. `file` is used in error messages."""
    document = parse_toml(text, file)
    with values.errors_of_file(file):
        return _build_scenario(document, file, conf_folder)


# --- parsing ----------------------------------------------------------------------------------------------------------


def _build_scenario(document: dict[str, Any], file: str, conf_folder: Path) -> Scenario:
    """Build a scenario section by section, so that each section can refer only to earlier ones."""
    config = grammar.Scenario.read(document)
    start = config.start
    with values.error_context("end"):
        end = values.time_from(start)(config.end)
        if end < start:
            raise invalid_value(config.end, f"a time at or after the start, {start:%Y-%m-%dT%H:%M:%SZ}")
    with values.error_context("profile"):
        policy = profile_named(config.profile or DEFAULT_PROFILE, conf_folder)
    with values.error_context("policy"):
        policy = override(policy, config.policy)
    stores = _stores(config.stores)
    names = [store.name for store in stores]
    folders = _folders(config.folders, names)
    unresolved = steps.parse(config.steps, names, start)
    held = sum(cntext.size(each.holds) for each in folders)
    posted: int = sum(step.args["count"] for step in unresolved if step.verb == "post")
    if held + posted > grammar.MAX_ITEMS:
        raise UsageError(
            f"Too many items: {held:,} in `holds` and {posted:,} posted. Use at most {grammar.MAX_ITEMS:,} in total."
        )
    scenario = Scenario(
        name=config.name or Path(file).stem,
        profile=policy.profile,
        policy=policy,
        start=start,
        end=end,
        interval=config.interval or policy.interval,
        stores=stores,
        links=parse_links(config.links, sorted({store.site for store in stores})),
        folders=folders,
        steps=steps.resolve(
            unresolved,
            {each.path: ("initial", index) for index, each in enumerate(folders)},
            start,
            ids={f"{names[0]}:{index}": ("initial", index - 1) for index, _ in enumerate(folders, 1)},
            stores=names,
        ),
        file=file,
        faults=faults_of(config.faults, names, start, end),
        seed=config.seed,
    )
    _check_holds(scenario)
    return scenario


def _check_holds(scenario: Scenario) -> None:
    """Raise UsageError if a step can issue a change number that a folder's `holds` already contains (R31).

    An initial replica continues after its highest number in `holds`. A replica that is added later starts at 1.
    """
    skipped = {step.number for step in scenario.skipped_steps()}
    executed = [step for step in scenario.steps if step.number not in skipped]
    for index, folder in enumerate(scenario.folders):
        lowest: dict[str, dict[int, int]] = {}
        for origin, ranges in folder.holds.items():
            store, incarnation = cntext.split_label(origin)
            lowest.setdefault(store, {})[incarnation] = ranges[0][0]
        for store in sorted(lowest.keys() - folder.replicas):
            if reissued := _first_reissue(executed, ("initial", index), store, lowest[store]):
                step, number = reissued
                raise UsageError(
                    f'folders."{folder.path}": holds: Step {step.number} could issue change number {number} a second time, '
                    f"because {store} is added as a new replica and starts numbering at 1. "
                    f"List {store} in `replicas`, or remove its change numbers from `holds`."
                )


def _first_reissue(
    executed: Iterable[Step], folder: steps.FolderRef, store: str, lowest: Mapping[int, int]
) -> tuple[Step, str] | None:
    """Return the first step at which a newly added replica could reissue a change number in `holds`, and that number.

    `lowest` maps each incarnation of the store in `holds` to its lowest number. A replica can start a new incarnation when it is
    added, when it is restored, and when a peer reports numbers of its current incarnation that it does not have. Message
    timing is ignored, so a reissue is reported even if the scenario's messages would prevent it.
    """
    incarnations = issued = 0
    for step in executed:
        in_folder, at_replica = step.args.get("folder_ref") == folder, incarnations > 0 and step.args.get("store") == store
        is_added = step.verb == "add_replica" and in_folder and step.args["replica"] == store
        if is_added or (step.verb == "restore" and at_replica):
            incarnations += 1
        elif step.verb in ("post", "modify", "delete", "upsert", "delete_by_name") and in_folder and at_replica:
            issued += step.args.get("count", 1)
            for skipped, (incarnation, number) in enumerate(sorted(lowest.items())):
                if incarnation <= incarnations + skipped and number <= issued:
                    return step, f"{cntext.label(store, incarnation)}:{number}"
    return None


profile_named = cache(load_profile)


def _stores(table: Mapping[str, Any]) -> tuple[Store, ...]:
    if not table:
        raise UsageError("stores: No stores are declared. Add at least one [stores.NAME] table.")
    defaults: dict[str, Any] = {"site": DEFAULT_SITE}
    return tuple(Store(name, **defaults | fields) for name, fields in parse_stores(table, grammar.Store).items())


def faults_of(entries: list[Any], stores: list[str], start: datetime, end: datetime) -> tuple[Fault, ...]:
    """Parse fault entries. A fault without `until` lasts until `end`, and has no effect if it starts after `end`."""
    context = grammar.ParseContext(stores=stores, start=start)
    defaults: dict[str, Any] = {"sender": None, "recipient": None, "since": start, "until": end}
    faults = []
    for number, entry in enumerate(entries, 1):
        with values.error_context(f"faults {number}"):
            fields = grammar.Fault.read(entry, context).specified()
            fault = Fault(**defaults | fields)
            if "until" in fields and fault.until <= fault.since:
                raise UsageError(
                    f"The fault ends at {fault.until:%Y-%m-%dT%H:%M:%SZ} but starts at {fault.since:%Y-%m-%dT%H:%M:%SZ}. "
                    "Set `until` later than `since`."
                )
            faults.append(fault)
    return tuple(faults)


def _folders(table: Mapping[str, Any], stores: list[str]) -> tuple[Folder, ...]:
    context = grammar.ParseContext(stores=stores)
    folders: dict[str, Folder] = {}
    for path, entry in folders_by_path(table).items():
        with values.error_context(f'folders."{path}"'):
            config = grammar.Folder.read(entry, context)
            folders[path] = Folder(path, config.replicas or tuple(stores), config.properties(), config.holds or {})
    for path in folders:
        values.expect_parent(path, folders)
    return tuple(folders.values())
