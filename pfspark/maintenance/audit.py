"""Audit a lake: check its tables against the ledger and the invariants, and issue a certificate."""

from __future__ import annotations

import hashlib
import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import DamageError
from pfspark.maintenance import mapping_rows
from pfspark.maintenance.audit_invariants import BODIES, BODIES_PRESENT, INVARIANTS, AuditInputs, Invariant, count_violations
from pfspark.maintenance.integrity import Mismatch, mismatches
from pfspark.maintenance.state_comparison import disagreements
from pfspark.model.constants import RoundKind
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.schemas import IMAP_MAPPING, STATE_TABLES, STORED_TABLES, TABLES
from pfspark.model.table import STABLE_JSON
from pfspark.rules import invariants
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.delta import table_creation
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error
from pfspark.storage.rounds.ledger import HISTORY_TABLES, AsOf, LedgerRow
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

CONTENT_COLUMNS = ("hash", "size", "at")
"""The columns of `content` in the certificate. The bodies are checked against their hashes instead."""
EMPTY_DIGEST = hashlib.sha256(b"[]").hexdigest()
"""The digest of a table without rows."""
LEDGER_CHECK = "ledger rows are consecutive and each has the digest of the previous row"
DIGEST_CHECK = "the rows of every round match the digest in the ledger"
STATE_TABLES_CHECK = "the state tables match the state rebuilt from all committed rows"
LOCAL_SCOPE = " (this lake's stores only)"
"""Added at a host to the description of each check that would need the lakes of its peers to cover all stores."""
MAX_CONCURRENT_CHECKS = 4
"""The number of checks that run concurrently. A small check spends most of its time in query planning."""


def audit(
    tables: Tables, materializer: Materializer, as_of: AsOf = None, compare_peers: Callable[[], Iterable[JsonRecord]] = tuple
) -> Iterator[JsonRecord]:
    """Yield one record per check, and then the certificate: the audited round, the check results and the table digests.

    A record has the check's `id`, its description (`says`), the number of violating `rows`, and one of them as a `sample`. `rows`
    is null if the check needs a table that cannot be read. The comparison of the state tables with the history (ID "base") runs
    only for the latest round, and only if the lake has state tables and an intact history. `compare_peers` returns further
    records, and is called only if all tables are readable.
    """
    names = [*TABLES, *table_creation.optional_tables(tables)]
    tracker = DamageTracker(
        (name, file) for name in names if name not in STATE_TABLES for file in tables.log_checks.damaged_files(name)
    )
    snapshot = tracker(lambda: tables.snapshot(as_of))
    if snapshot is None:
        yield from (tracker.record(), _certificate(tables.where))
        return
    # An interrupted backup leaves rows of later rounds, which the first writer removes.
    snapshot = replace(snapshot, reads_latest=as_of is None and snapshot.row.kind != RoundKind.COPIED)
    tracker.damages.update(tracker(tables.damaged_files) or ())
    inputs = AuditInputs(snapshot, materializer)
    summarize = partial(summaries, snapshot, inputs.evaluator)
    # Maintenance removes superseded rows from the mapping, so its rows up to a past round need not be consistent.
    checks = (*INVARIANTS, *(mapping_rows.INVARIANTS if IMAP_MAPPING in names and as_of is None else ()))
    with inheriting_thread_pool(tables.spark, MAX_CONCURRENT_CHECKS) as threads:
        state_checks = threads.submit(tracker, partial(_check_state, inputs))
        broken_links = threads.submit(tracker, snapshot.broken_links)
        digests = threads.submit(tracker, lambda: mismatches(snapshot, inputs.evaluator))
        results = {each: threads.submit(tracker, partial(_check, inputs, each)) for each in checks}
        # One unreadable table fails the combined query, so fall back to one query per table.
        table_summaries: Mapping[str, JsonRecord | None] = tracker(partial(summarize, names)) or {
            name: (tracker(partial(summarize, [name])) or {}).get(name) for name in names
        }
    records = [
        _check_record("ledger", LEDGER_CHECK, broken_links.result()),
        _digests_record(digests.result()),
        *(result.result() or _check_record(each.id, each.description, None) for each, result in results.items()),
    ]
    is_intact = not tracker.damages and not any(each.table in HISTORY_TABLES for each in digests.result() or ())
    if as_of is None and snapshot.row.has_state_tables and is_intact:
        records.append(
            tracker(partial(_check_state_tables, snapshot, materializer)) or _check_record("base", STATE_TABLES_CHECK, None)
        )
    records += state_checks.result() or [_check_record(check.id, check.description, None) for check in invariants.CHECKS]
    if tracker(lambda: inputs.is_host):
        records = [*map(_with_local_scope_note, records)]
    records.insert(0, tracker.record())  # built last, because any check may find damage
    records += compare_peers() if not tracker.damages else ()
    yield from records
    yield _certificate(tables.where, snapshot.row, (each for each in records if each["kind"] == "check"), table_summaries)


def content_violations(tables: Tables, materializer: Materializer) -> list[JsonRecord]:
    """Return the failed checks among those that verify a copy: files, ledger, row digests and bodies."""
    snapshot, tracker = tables.snapshot(), DamageTracker(tables.damaged_files())
    inputs = AuditInputs(snapshot, materializer)
    records = [
        _check_record("ledger", LEDGER_CHECK, tracker(snapshot.broken_links)),
        _digests_record(tracker(lambda: mismatches(snapshot, inputs.evaluator))),
        *(tracker(partial(_check, inputs, each)) for each in (BODIES, BODIES_PRESENT)),
    ]
    for name in table_creation.optional_tables(tables):  # the ledger has no digest of it, but reading it shows damage
        tracker(partial(summaries, snapshot, inputs.evaluator, [name]))
    return [each for each in (tracker.record(), *records) if each and each["rows"]]


def _with_local_scope_note(record: JsonRecord) -> JsonRecord:
    checks: tuple[Invariant | invariants.Check, ...] = (*INVARIANTS, *invariants.CHECKS)
    is_partial = any(each.spans_hosts and each.description == record["says"] for each in checks)
    return {**record, "says": record["says"] + LOCAL_SCOPE} if is_partial else record


class DamageTracker:
    """A query runner that records damaged tables instead of failing."""

    def __init__(self, damages: Iterable[tuple[str, str]]) -> None:
        self.damages = set(damages)
        """The unreadable tables, each with its damaged file."""

    def __call__[T](self, work: Callable[[], T]) -> T | None:
        """Return the result of `work`, or None if it needs an unreadable table. Other errors are raised."""
        try:
            return work()
        except (DamageError, *SPARK_ERRORS) as error:
            cause = as_damage_error(error)
            if cause is None and not self.damages:
                raise
            if cause:
                self.damages.add((cause.table, cause.file))
            return None

    def record(self) -> JsonRecord:
        """Return the check record for the damage found so far."""
        samples = [json.dumps({"table": table, "file": file}) for table, file in sorted(self.damages)]
        return _check_record(
            "tables", "every table is fully readable and matches its Delta log", len(samples), min(samples, default=None)
        )


def _certificate(
    where: str,
    row: LedgerRow | None = None,
    records: Iterable[JsonRecord] = (),
    table_summaries: Mapping[str, JsonRecord | None] | None = None,
) -> JsonRecord:
    """Return the audited round with the result of each check and the summary of each table."""
    violations: dict[str, list[int | None]] = defaultdict(list)
    for record in records:
        violations[record["id"]].append(record["rows"])
    return {
        "kind": "certificate", "lake": where, "round": row and row.round, "ledger": row and row.digest,
        "checks": {id: None if None in rows else sum(each or 0 for each in rows) for id, rows in violations.items()},
        "tables": table_summaries or {},
    }  # fmt: skip


def summaries(snapshot: Snapshot, evaluator: Evaluator, names: Collection[str]) -> dict[str, JsonRecord]:
    """Return the row count and the certificate's digest of each table.

    Unlike the ledger's digest, this one is the same in all lake formats.
    """
    summarized = evaluator.collect(
        _table_digests(*(snapshot.relation(name, cache=True).node for name in names), names=tuple(names))
    )
    found = {row.pop("table"): row for row in summarized.to_pylist()}
    return {name: found.get(name, {"rows": 0, "digest": EMPTY_DIGEST}) for name in names}


@rule("table string, rows bigint, digest string")
def _table_digests(*tables: DataFrame, names: tuple[str, ...]) -> DataFrame:
    buckets = union_all(*map(_row_hashes, names, tables)).groupBy("table", F.substring("row", 1, 3).alias("begins"))
    bucket_digest = F.sha2(F.concat_ws("", F.array_sort(F.collect_list("row"))), 256)
    per_bucket = buckets.agg(bucket_digest.alias("part"), F.count(F.lit(1)).alias("rows"))
    ordered = F.array_sort(F.collect_list(F.struct("begins", "part")))  # these field names are part of the digest
    return per_bucket.groupBy("table").agg(F.sum("rows").alias("rows"), F.sha2(F.to_json(ordered), 256).alias("digest"))


def _row_hashes(name: str, rows: DataFrame) -> DataFrame:
    text = F.to_json(F.struct(*(CONTENT_COLUMNS if name == "content" else STORED_TABLES[name].names)), STABLE_JSON)
    return rows.select(F.lit(name).alias("table"), F.sha2(text, 256).alias("row"))


def _check(inputs: AuditInputs, invariant: Invariant) -> JsonRecord:
    counted = count_violations(invariant=invariant, inputs=tuple(map(inputs.node, invariant.inputs)))
    [violations] = inputs.evaluator.collect(counted).to_pylist()
    return _check_record(invariant.id, invariant.description, **violations)


def _check_state(inputs: AuditInputs) -> list[JsonRecord]:
    """Run all of `rules.invariants.CHECKS` in one query."""
    violations = defaultdict(list)
    for row in inputs.evaluator.collect(
        invariants.violation_counts(audited=tuple(map(inputs.node, invariants.AUDITED_TABLES)))
    ).to_pylist():
        violations[int(row["check"])].append(row)
    rows = {
        index: (sum(row["rows"] for row in group), min(row["sample"] for row in group)) for index, group in violations.items()
    }
    return [
        _check_record(check.id, check.description, *rows.get(index, (0, None))) for index, check in enumerate(invariants.CHECKS)
    ]


def _check_state_tables(snapshot: Snapshot, materializer: Materializer) -> JsonRecord:
    # Concurrent maintenance may rewrite the latest versions, but not those that the round pins.
    differences = disagreements(replace(snapshot, reads_latest=False), materializer)
    return _check_record(
        "base",
        STATE_TABLES_CHECK,
        sum(each.rows for each in differences),
        json.dumps(differences[0].sample) if differences else None,
    )


def _digests_record(mismatched: list[Mismatch] | None) -> JsonRecord:
    sample = json.dumps({"table": mismatched[0].table, "round": mismatched[0].round}) if mismatched else None
    return _check_record("facts", DIGEST_CHECK, None if mismatched is None else sum(each.rounds for each in mismatched), sample)


def _check_record(id: str, description: str, rows: int | None, sample: str | None = None) -> JsonRecord:
    return {"kind": "check", "id": id, "says": description, "rows": rows, "sample": sample}
