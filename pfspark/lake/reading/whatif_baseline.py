"""Prepare an organization of a lake as the starting point of a what-if simulation."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.config.files.documents import Document, load_document
from pfspark.config.files.topology import Link
from pfspark.config.resources import conf_folder
from pfspark.config.schedules import RoundGrid
from pfspark.errors import UsageError
from pfspark.model.constants import HIERARCHY
from pfspark.model.keys import REPLICA_KEY, STORE_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.paths import slash_path
from pfspark.query.folders import folder_refs
from pfspark.query.folders.paths import folder_paths
from pfspark.query.reader import SnapshotReader
from pfspark.query.state import store_state
from pfspark.replication.head import Head
from pfspark.replication.recovery import admit
from pfspark.replication.state import ReplicationState, organizations
from pfspark.sim import whatif
from pfspark.sim.baseline import Baseline, build_variant, validate_change
from pfspark.sim.scenario import Scenario, Store
from pfspark.sim.steps import FolderRef
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

SUGGESTED_PATHS = 10_000
"""The number of extra folder paths to load, so that the error for an unknown folder can suggest a similar one."""


def simulate(
    reader: SnapshotReader, org: str, end: datetime, variants: Mapping[str, Document], *, label: str, head: Head | None,
    progress: whatif.Progress,
) -> Iterator[JsonRecord]:  # fmt: skip
    """Simulate the baseline and each variant until `end`, and return one record for each.

    `head` is None for a past round. `label` names a variant in error messages if it is a mapping rather than a file.
    Raise ScenarioError if the steps are invalid.
    """
    if whatif.BASELINE_NAME in variants:
        raise UsageError(f"Variant name {whatif.BASELINE_NAME!r} is reserved for the baseline. Choose another name.")
    documents = {name: load_document(each, label) for name, each in variants.items()}
    for content, file in documents.values():
        validate_change(content, file)
    baseline = _baseline(reader, org, end, _arguments(documents.values()))
    scenarios = {name: build_variant(baseline, content, file, conf_folder()) for name, (content, file) in documents.items()}
    return whatif.compare(_initial_state(reader, baseline, head=head), baseline, scenarios, end, progress)


def released_replicas(
    reader: SnapshotReader,
    org: str,
    end: datetime,
    steps: Sequence[Mapping[str, Any]],
    *,
    head: Head | None,
    progress: whatif.Progress,
) -> list[JsonRecord]:
    """Simulate the steps until `end` and return the replicas that are erased. `head` is None for a past round."""
    baseline = _baseline(reader, org, end, [])
    variant = build_variant(baseline, {"steps": steps}, "replica removals", conf_folder())
    return whatif.erased_replicas(_initial_state(reader, baseline, head=head), baseline, variant, end, progress)


def _initial_state(reader: SnapshotReader, baseline: Baseline, *, head: Head | None) -> ReplicationState:
    """Return the organization's state at the start of the simulation.

    If it starts from the current state (`head` is set), detect duplicate edits and apply pending directory changes, as the runner
    does before a real round.
    """
    org = baseline.scenario.name
    state = reader.replication.restricted(organizations([org]))
    state.replace("remote", ())  # only retired stores can be at other hosts
    if head:
        state.replace("ingested_edit_ids", head.duplicate_edit_ids(head.state, {}))
    if head and org in head.reconfigured:
        next_round = RoundGrid(baseline.scenario.start, baseline.scenario.interval).next_round(
            reader.at[org], baseline.last_round_at
        )
        admit(state, {org: next_round}, {org: head.reconfigured[org]})
    return state


def _arguments(documents: Iterable[tuple[Mapping[str, Any], str]]) -> list[dict[str, str]]:
    """Return the string arguments of each step. The steps are not validated yet, so malformed ones are skipped."""
    entries = [entry for content, _ in documents for entry in content.get("steps", ()) if isinstance(entry, Mapping)]
    args = [each for entry in entries for each in entry.values() if isinstance(each, Mapping)]
    return [{name: value for name, value in each.items() if isinstance(value, str)} for each in args]


def _baseline(reader: SnapshotReader, org: str, end: datetime, arguments: Sequence[Mapping[str, str]]) -> Baseline:
    """Build the baseline: the organization's configuration, plus the folders and items named in the step `arguments`."""
    row, policy, state = reader.organizations[org], reader.policies[org], reader.replication.restricted(organizations([org]))
    directory = {name: state.evaluator.collect(state.relation(name)).to_pylist() for name in ("stores", "links")}
    scenario = Scenario(
        name=org,
        profile=policy.profile,
        policy=policy,
        start=row["start"],
        end=end,
        interval=policy.interval,
        stores=tuple(Store(each["store"], each["site"]) for each in directory["stores"] if not each["retired"]),
        links=tuple(
            Link(each["from_site"], each["to_site"], each["cost"], timedelta(seconds=each["delay_s"]))
            for each in directory["links"]
        ),
        folders=(),
        steps=(),
        file=reader.snapshot.tables.where,
    )
    paths = _folders(state, {each[name] for each in arguments for name in ("folder", "path", "to") if name in each})
    editors: dict[tuple[str, str], set[str]] = defaultdict(set)
    for each in arguments:
        if each.keys() >= {"folder", "item", "store"}:
            editors[each["folder"], each["item"]].add(each["store"])
    items: dict[FolderRef, dict[str, str]] = {}
    for (folder, name), stores in sorted(editors.items()):
        ref = paths.get(folder_refs.normalize(folder), ("id", folder))
        if item := _item(state, org, [sorted(stores), reader.folder_names[org].active_stores], str(ref[1]), name):
            items.setdefault(ref, {})[name] = item
    last = reader.at[org] if reader.has_run[org] else None
    return Baseline(scenario, last, bool(row["suspended"]), paths, items)


def _folders(state: ReplicationState, references: Iterable[str]) -> dict[str, FolderRef]:
    """Return the existing folders that these paths and IDs may refer to, by path.

    A step can rename or move a parent, so any folder whose name occurs in one of the paths is included.
    """
    words = Relation.of(({"word": word} for each in references for word in slash_path(each).split("/")), "word string")
    if words.is_empty:
        return {}
    live = _live_paths(folder_paths(state), lists=state.node("replica_lists"), stores=state.node("stores"))
    rows = state.evaluator.collect(_relevant_paths(live, words=words.node, extra=SUGGESTED_PATHS))
    # If stores disagree about a folder's path, the later entry wins, so sort the first store last.
    ordered = rows.sort_by([("store", "descending"), ("path", "descending")]).to_pylist()
    return {row["path"]: ("id", row["folder"]) for row in ordered}


@rule("path string, folder string, store string")
def _live_paths(paths: DataFrame, *, lists: DataFrame, stores: DataFrame) -> DataFrame:
    live = paths.where(F.col("folder") != HIERARCHY).join(lists, list(REPLICA_KEY), "left_semi")
    visible = live.join(stores.where("retired"), list(STORE_KEY), "left_anti")
    return visible.groupBy("path").agg(
        F.min(F.struct("store", "folder"))["folder"].alias("folder"), F.max("store").alias("store")
    )


@rule(like="paths")
def _relevant_paths(paths: DataFrame, *, words: DataFrame, extra: int) -> DataFrame:
    """Return the paths whose name or ID is one of the `words`, their ancestors, and the first `extra` paths."""
    keyed = paths.select("path", F.explode(F.array("folder", F.substring_index("path", "/", -1))).alias("word"))
    prefixes = F.expr("transform(split(path, '/'), (name, depth) -> substring_index(path, '/', depth + 1))")
    named = keyed.join(words, "word", "left_semi").select(F.explode(prefixes).alias("path"))
    return paths.join(named.unionByName(paths.select("path").orderBy("path").limit(extra)), "path", "left_semi")


def _item(state: ReplicationState, org: str, viewers: Iterable[Sequence[str]], folder: str, name: str) -> str | None:
    """Resolve an item name to its ID, or return None if it is unknown or ambiguous.

    `viewers` are groups of stores in order of preference. The first group that sees an item with the name decides. If all such
    items are deleted, return the one changed last, so that the simulation shows the edit being rejected.
    """
    own = state.restricted(Relation.of([{"org": org, "folder": folder}], "org string, folder string"))
    query = _candidates(
        store_state.visible_items(own), own.node("changes"), names=Relation.of([{"name": name}], "name string").node
    )
    candidates = {row["store"]: row["objects"] for row in state.evaluator.collect(query).to_pylist()}
    for stores in (*viewers, [None]):
        if found := {item for store in stores for item in candidates.get(store, ())}:
            return str(found.pop()) if len(found) == 1 else None
    return None


@rule("store string, objects array<string>")
def _candidates(items: DataFrame, changes: DataFrame, *, names: DataFrame) -> DataFrame:
    """Return each store's visible items with the given name, limited to two, which is enough to detect ambiguity.

    An extra row with a null `store` has the most recently changed item with that name, even if it is deleted.
    """
    visible = items.where("not deleted").join(names, "name", "left_semi").groupBy("store")
    last = changes.join(names, "name", "left_semi").orderBy(*map(F.desc, ("at", "origin", "cn"))).limit(1)
    return visible.agg(F.array(F.min("object"), F.max("object")).alias("objects")).unionByName(
        last.select(F.array("object").alias("objects")), allowMissingColumns=True
    )
