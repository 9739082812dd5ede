"""Execution of a lake's round: admit new stores, compute the outputs, and report failures."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import BrokenExecutor
from contextlib import contextmanager, suppress
from datetime import datetime
from typing import Any

from py4j.protocol import Py4JError, Py4JNetworkError

from pfspark.errors import LakeError, ViolationError
from pfspark.model.keys import REPLICA_KEY
from pfspark.model.schemas import TABLES
from pfspark.replication.head import Head
from pfspark.replication.recovery import admit
from pfspark.replication.state import ReplicationState
from pfspark.replication.state_table import combine_updates
from pfspark.spark.relation import ArrowTables, Relation
from pfspark.spark.session import jvm_has_exited
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error


def execute_round(
    head: Head, state: ReplicationState, round_times: Mapping[str, datetime], disconnected: Iterable[str]
) -> dict[str, Relation]:
    """Run a round on the head's state or on a copy of it, and return the outputs.

    Raises:
        LakeError: If Spark fails. The state is then unusable.
        ViolationError: If the outputs violate an invariant. The state is then unusable.
    """
    from pfspark.replication.advance import advance  # imports every rule, which commands that only read do not need

    with reporting_failures():
        admitted = prepare(head, state, round_times, disconnected)
        outputs = stored_outputs(advance(state, head.clocks_at(round_times)))
        if not (violations := outputs["violations"]).is_empty:
            raise _violation_error(next(state.evaluator.records(violations, violations.columns.names)), violations.estimated_rows)
    state.replace("conditions", ())  # a disconnection lasts for one round
    state.replace("confirmed", ())
    return outputs | {
        "replicas": combine_updates(state.evaluator, admitted, outputs["replicas"].select(admitted.columns), REPLICA_KEY)
    }


def prepare(head: Head, state: ReplicationState, round_times: Mapping[str, datetime], disconnected: Iterable[str]) -> Relation:
    """Mark duplicate edits and disconnected stores, and admit new stores. Return the new hierarchy replicas."""
    state.replace("ingested_edit_ids", head.duplicate_edit_ids(state, round_times))
    state.replace(
        "conditions", [{"org": org, "store": name, "cut": True, "down": False} for org in round_times for name in disconnected]
    )
    return admit(state, round_times, {org: stores for org, stores in head.reconfigured.items() if org in round_times})


def stored_outputs(results: ArrowTables) -> dict[str, Relation]:
    """Return a round's outputs by Delta table. The `named` events, which record status responders, go into `backfill`."""
    outputs = {name: results.relation(name) for name in results}
    outputs["backfill"] = outputs["backfill"].union(outputs.pop("named"))
    return outputs


@contextmanager
def reporting_failures() -> Iterator[None]:
    """Turn a failure of Spark before the commit, such as a lost executor or a full disk, into a LakeError."""
    try:
        yield
    except (*SPARK_ERRORS, OSError, BrokenExecutor) as error:
        damaged = as_damage_error(Exception(_error_text(error)))  # a missing scratch file is no damage to the lake
        raise damaged if damaged and damaged.table in TABLES else _round_failed(error) from error


def _round_failed(error: BaseException) -> LakeError:
    """Return a LakeError with the line of the JVM's error output that states the cause."""
    text = _error_text(error)
    match = re.search(r"\[[A-Z][A-Z0-9_.]+\].*", text) or re.search(r"(?m)^(?!An error occurred)[:\s]*(\S.*)", text)
    summary = match[match.lastindex or 0][:300].rstrip(". ") if match else type(error).__name__
    return LakeError(f"The round failed: {summary}. It was not committed, and the lake is unchanged. Run it again.")


def _error_text(error: BaseException) -> str:
    """Return the error's message. If the JVM has exited, there is none, and the usual cause is a lack of memory."""
    was_cut_off = type(error) is Py4JError and jvm_has_exited()  # a call that was in progress has no more specific error
    with suppress(Py4JError, OSError):  # formatting a Java exception calls the JVM
        if not was_cut_off and not isinstance(error, (Py4JNetworkError, ConnectionError, BrokenExecutor)):
            return str(error)
    return (
        f"The JVM exited ({type(error).__name__}), possibly because it ran out of memory. To increase the heap, set "
        "PFSPARK_MEMORY=4g or higher"
    )


def _violation_error(first: Mapping[str, Any], count: int) -> ViolationError:
    return ViolationError(
        f"The round violates invariant {first['check']} ({count} rows), for example "
        f"{first['origin']}:{first['cn_min']}-{first['cn_max']} in folder {first['folder']} at store {first['store']} of "
        f"{first['org']!r}. It was not committed, and the lake is unchanged. Run `pfspark rules` and `pfspark audit` for "
        "details."
    )
