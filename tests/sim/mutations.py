"""Rule mutations for mutation testing. Each applies only to its own organizations, so all can run in the same rounds.

An organization named `a bug: world 3` runs with the mutated rule, and all others with the original. A rule's output for one
organization never depends on another, so both versions are evaluated and each organization takes the rows of its own.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import reduce, wraps
from inspect import signature
from types import ModuleType
from typing import Any

import pytest
from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.constants import ReplicaStatus
from pfspark.rules import (
    addressing,
    agenda,
    aging,
    backfill,
    hierarchy,
    intake,
    item_edits,
    items,
    packing,
    receiving,
    removal,
    sending,
    source_ranking,
    state,
    status,
    transport,  # fmt: skip
)
from pfspark.spark.graph.dag import Node
from tests.sim.random_scenarios import conflict_scenario, expiry_scenario
from tests.support.mutation import affect_plan, replace_rule, separate_plans

Rule = Callable[..., DataFrame]


@dataclass(frozen=True)
class Mutation:
    """A mutation of a rule. `mutate` derives the faulty rule from the original.

    Attributes:
        seeds: Seeds of random scenarios, at least one of which exposes the bug. They are fixed because a random sample can
            miss it. After a change to `random_scenario`, check them with `pytest -m planted`.
        generator: Returns a scenario that exposes the bug for any seed. Used where random scenarios rarely do.
    """

    name: str
    module: ModuleType
    rule: str
    mutate: Callable[[Rule], Rule]
    seeds: tuple[int, ...] = (40827, 202941)
    generator: Callable[[int], str] | None = None


def with_inputs(**transform: Callable[[DataFrame], DataFrame]) -> Callable[[Rule], Rule]:
    """Return a mutation that transforms the rule's keyword inputs of the given names."""

    def mutate(original: Rule) -> Rule:
        assert transform.keys() <= signature(original).parameters.keys(), f"{original} is not given {', '.join(transform)}"

        def rule(*args: DataFrame, **kwargs: DataFrame) -> DataFrame:
            others = {name: transform[name](frame) for name, frame in kwargs.items() if name in transform}
            return original(*args, **kwargs | others)

        return rule

    return mutate


def with_first_input(transform: Callable[[DataFrame], DataFrame]) -> Callable[[Rule], Rule]:
    """Return a mutation that transforms the rule's first input."""
    return lambda original: lambda frame, *args, **kwargs: original(transform(frame), *args, **kwargs)


def with_output(transform: Callable[[DataFrame], DataFrame]) -> Callable[[Rule], Rule]:
    """Return a mutation that transforms the rule's output."""
    return lambda original: lambda *args, **kwargs: transform(original(*args, **kwargs))


def no_rows(frame: DataFrame) -> DataFrame:
    return frame.where("false")


def set_column(name: str, value: str) -> Callable[[DataFrame], DataFrame]:
    """Return a transform that replaces a column with a SQL expression, keeping its type."""
    return lambda frame: frame.withColumn(name, F.expr(value).cast(frame.schema[name].dataType))


def reverse_rank(ranked: DataFrame) -> DataFrame:
    last = F.max("rank").over(Window.partitionBy("org", "store", "folder"))
    return ranked.withColumn("rank", (last - F.col("rank") + 1).cast("int"))


def reset_detection_time(original: Rule) -> Rule:
    def record_gaps(missing: DataFrame, *, clock: DataFrame, **kwargs: DataFrame) -> DataFrame:
        gaps = original(missing, clock=clock, **kwargs)
        return gaps.join(clock.select("org", "now"), "org").withColumn("heard", F.col("now")).select(*gaps.columns)

    return record_gaps


def skip_removal_proof(original: Rule) -> Rule:
    def release(acknowledgements: DataFrame, *, replicas: DataFrame, **kwargs: DataFrame) -> DataFrame:
        delete_now = set_column("standing", f"'{ReplicaStatus.DELETE_NOW}'")(
            replicas.where(F.col("standing") == ReplicaStatus.DELETE_PENDING)
        )
        return delete_now.select(original(acknowledgements, replicas=replicas, **kwargs).columns)

    return release


MUTATIONS = (
    Mutation(
        "a number is given twice",
        item_edits,
        "number",
        with_inputs(last_numbers=set_column("last_cn", "greatest(last_cn - 1, 0)")),
    ),
    Mutation("a number is left out", item_edits, "number", with_inputs(last_numbers=set_column("last_cn", "last_cn + 1"))),
    Mutation(
        "readers write at a leaver", item_edits, "validate_folder", with_inputs(replicas=set_column("standing", "'active'"))
    ),
    Mutation(
        "the last number waits",
        sending,
        "pending",
        with_output(lambda rows: set_column("cn_max", "cn_max - 1")(rows).where("cn_min <= cn_max")),
    ),
    Mutation("sent goes one too far", state, "new_rows", with_output(set_column("cn_max", "cn_max + int(entry = 'sent')"))),
    Mutation(
        "no message is full",
        packing,
        "pack",
        lambda original: (
            lambda rows, *, stores, limits, clock, blocks: original(
                rows,
                blocks=blocks,
                stores=set_column("size_limit", "1 << 40")(stores),
                limits=set_column("size_limit", "null")(limits),
                clock=clock,
            )
        ),
    ),
    Mutation(
        "schedules are not kept",
        sending,
        "send_times",
        lambda original: (
            lambda rows, *, stores, limits, **kwargs: original(
                rows, stores=set_column("schedule", "null")(stores), limits=set_column("schedule", "null")(limits), **kwargs
            )
        ),
    ),
    Mutation("changes go to leavers too", sending, "recipients", with_first_input(set_column("listing", "'listed'"))),
    Mutation("mail is delivered to the cut", transport, "deliver", with_inputs(conditions=no_rows)),
    Mutation("everything is accepted", receiving, "validate", with_output(set_column("reason", "null"))),
    Mutation("nothing is told by others", state, "new_reports", with_output(lambda rows: rows.where("not relayed"))),
    Mutation("empty settles what others have", backfill, "empty_ranges", with_first_input(set_column("source_count", "0"))),
    Mutation("news begins the waiting anew", backfill, "record_gaps", reset_detection_time),
    Mutation("all sources are far", backfill, "with_due_time", with_first_input(set_column("same_site_count", "0"))),
    Mutation("a retry counts from the first news", backfill, "with_due_time", with_first_input(set_column("asked", "null"))),
    Mutation("suspension holds back nothing", sending, "send_times", with_inputs(clock=set_column("suspended", "false"))),
    Mutation("the last source comes first", source_ranking, "rank", with_output(reverse_rank)),
    Mutation(
        "one source is asked for all", source_ranking, "choose", with_inputs(ranked=lambda ranked: ranked.where("rank = 1"))
    ),
    Mutation("nobody is unavailable", source_ranking, "record_requests", with_output(set_column("silent", "null"))),
    Mutation("who speaks stays unavailable", source_ranking, "record_senders", with_inputs(delivered=no_rows)),
    Mutation("one origin is answered", backfill, "respond", with_first_input(set_column("asks", "slice(asks, 1, 1)"))),
    Mutation("expired content goes out", sending, "updates", with_inputs(empty=no_rows), seeds=(), generator=expiry_scenario),
    Mutation("status is not answered", status, "replies", with_first_input(lambda requests: requests.where("is_delete_pending"))),
    Mutation("status is not asked for", status, "new_requests", with_output(no_rows)),
    Mutation("status is not repeated", status, "repeat", with_output(no_rows)),
    Mutation("status is not told after a day", status, "unsolicited_due", with_output(no_rows)),
    Mutation("a leaver goes unproven", removal, "release", skip_removal_proof),
    Mutation("the night comes at once", agenda, "next_maintenance", with_output(set_column("due", "timestamp'2000-01-01'"))),
    Mutation(
        "reborn into the old life", hierarchy, "replica_transitions", with_output(set_column("life", "greatest(life - 1, 1)"))
    ),
    Mutation(
        "a list counts only in the end", hierarchy, "replica_transitions", with_inputs(membership=no_rows), seeds=(4208, 2293)
    ),
    Mutation("folders merge by property", hierarchy, "merge", with_inputs(by_object=no_rows)),
    Mutation("losers are dropped", items, "winning_versions", with_output(set_column("losers", "array()"))),
    Mutation(
        "the oldest version wins",
        items,
        "winning_versions",
        with_first_input(set_column("made_at", "timestamp_micros(-unix_micros(made_at))")),
        seeds=(),
        generator=conflict_scenario,
    ),
    Mutation("items live twice as long", aging, "expire", with_inputs(replicas=set_column("limit_s", "limit_s * 2"))),
    Mutation("requests name no numbers", addressing, "backfill_requests", with_first_input(set_column("cn_max", "cn_min"))),
    Mutation(
        "bodies of less than nothing are taken in",
        intake,
        "receive",
        with_output(set_column("reason", "if(size < 0, nullif(reason, 'bad_value'), reason)")),
        seeds=(1177, 2293),
    ),
)


@contextmanager
def with_mutations(bugs: Iterable[Mutation]) -> Iterator[None]:
    """Apply each bug, within this context, to the organizations that are named after it."""
    by_rule: dict[tuple[ModuleType, str], list[Mutation]] = defaultdict(list)
    for bug in bugs:
        by_rule[bug.module, bug.rule].append(bug)
    with separate_plans(), pytest.MonkeyPatch.context() as patched:
        for (module, rule), rule_bugs in by_rule.items():
            original = getattr(module, rule)
            combined = _combine(original.__wrapped__, rule_bugs)
            name = f"{module.__name__.rpartition('.')[2]}.{rule}"
            replace_rule(patched, name, combined)
            patched.setattr(module, rule, _patch_direct_calls(original, combined))
        yield


def _patch_direct_calls(original: Rule, combined: Rule) -> Rule:
    """Return a wrapper that runs the mutated rule on DataFrames, and builds the original rule's node for graph inputs."""

    @wraps(original)
    def rule(*args: Any, **kwargs: Any) -> DataFrame:
        builds_graph = any(isinstance(each, Node) for each in (*args, *kwargs.values()))
        return original(*args, **kwargs) if builds_graph else combined(*args, **kwargs)

    return rule


def _combine(original: Rule, bugs: list[Mutation]) -> Rule:
    mutants = [(F.col("org").startswith(f"{bug.name}: "), bug.mutate(original)) for bug in bugs]
    unaffected = reduce(lambda others, affected: others & ~affected, (affected for affected, _ in mutants), F.lit(True))

    @wraps(original)
    def combined(*args: Any, **kwargs: Any) -> DataFrame:
        affect_plan()
        outputs = [rule(*args, **kwargs).where(affected) for affected, rule in mutants]
        return reduce(DataFrame.unionByName, outputs, original(*args, **kwargs).where(unaffected))

    return combined
