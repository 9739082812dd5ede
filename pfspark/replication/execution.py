"""Execution of a lake's round: admit new stores, compute the outputs, and report failures."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import BrokenExecutor
from contextlib import contextmanager
from datetime import datetime
from typing import Any

from pfspark.errors import LakeError, ViolationError
from pfspark.model.keys import REPLICA_KEY
from pfspark.model.schemas import TABLES
from pfspark.replication.head import Head
from pfspark.replication.recovery import admit
from pfspark.replication.state import ReplicationState
from pfspark.replication.state_table import combine_updates
from pfspark.spark.data.relation import Relation
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, error_text, short_cause


def execute_round(
    head: Head, state: ReplicationState, round_times: Mapping[str, datetime], disconnected: Iterable[str], *, flush: bool = False
) -> dict[str, Relation]:
    """Run a round on the head's state or on a copy of it, and return the outputs. `flush` is a column of `clock`.

    Raises:
        LakeError: If Spark fails. The state is then unusable.
        ViolationError: If the outputs violate an invariant. The state is then unusable.
    """
    from pfspark.replication.advance import advance  # imports every rule, which commands that only read do not need

    with reporting_failures():
        admitted = prepare(head, state, round_times, disconnected)
        clocks = {org: {**columns, "flush": flush} for org, columns in head.clocks_at(round_times).items()}
        outputs = stored_outputs(advance(state, clocks))
        if not (violations := outputs["violations"]).is_empty:
            raise _violation_error(next(state.evaluator.records(violations, violations.columns.names)), violations.estimated_rows)
    state.replace("conditions", ())  # a disconnection lasts for one round
    state.replace("confirmed", ())
    return outputs | {
        "replicas": combine_updates(state.evaluator, admitted, outputs["replicas"].select(admitted.columns), REPLICA_KEY)
    }


def prepare(head: Head, state: ReplicationState, round_times: Mapping[str, datetime], disconnected: Iterable[str]) -> Relation:
    """Mark duplicate edits and disconnected stores, and admit new stores. Return the new hierarchy replicas."""
    head.prefetch()
    state.replace("ingested_edit_ids", head.duplicate_edit_ids(state, round_times))
    state.replace(
        "conditions", [{"org": org, "store": name, "cut": True, "down": False} for org in round_times for name in disconnected]
    )
    return admit(state, round_times, {org: stores for org, stores in head.reconfigured.items() if org in round_times})


def stored_outputs(results: Mapping[str, Relation]) -> dict[str, Relation]:
    """Return a round's outputs by Delta table. The `named` events, which record status responders, go into `backfill`."""
    outputs = dict(results)
    outputs["backfill"] = outputs["backfill"].union(outputs.pop("named"))
    return outputs


@contextmanager
def reporting_failures() -> Iterator[None]:
    """Turn a failure of Spark before the commit, such as a lost executor or a full disk, into a LakeError."""
    try:
        yield
    except (*SPARK_ERRORS, OSError, BrokenExecutor) as error:
        damaged = as_damage_error(error)  # a missing scratch file is no damage to the lake
        raise damaged if damaged and damaged.table in TABLES else _round_failed(error) from error


def _round_failed(error: BaseException) -> LakeError:
    """Return a LakeError with the line of the JVM's error output that states the cause."""
    text = error_text(error)
    match = re.search(r"\[[A-Z][A-Z0-9_.]+\].*", text) or re.search(r"(?m)^(?!An error occurred)[:\s]*(\S.*)", text)
    summary = match[match.lastindex or 0][:300].rstrip(". ") if match else type(error).__name__
    if (cause := short_cause(error)) not in summary and summary not in cause:  # a failed task names only the file
        summary = f"{summary} ({cause})"
    return LakeError(f"The round failed: {summary}. It was not committed, and the lake is unchanged. Run it again.")


def _violation_error(first: Mapping[str, Any], count: int) -> ViolationError:
    return ViolationError(
        f"The round violates invariant {first['check']} ({count} rows), for example "
        f"{first['origin']}:{first['cn_min']}-{first['cn_max']} in folder {first['folder']} at store {first['store']} of "
        f"{first['org']!r}. It was not committed, and the lake is unchanged. Run `pfspark rules` and `pfspark audit` for "
        "details."
    )
