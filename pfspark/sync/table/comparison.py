"""Read the rows, records and versions that a pass needs, and let `row_decisions` decide about them."""

from __future__ import annotations

import logging
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cached_property

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.schemas import TABLE_RECORDS
from pfspark.model.units import counted
from pfspark.rules import row_decisions, row_versions
from pfspark.rules.row_decisions import CHANGED, ROWS, SETTINGS, TARGETS, YIELDING, Mode, Wait
from pfspark.spark.data.conversion import schema_of, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, short_cause
from pfspark.sync.holds import HELD, STILL_HELD, Holds
from pfspark.sync.requests import Command
from pfspark.sync.table import mass_loss
from pfspark.sync.table.batches import BatchReader
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.sizing import for_join, lazy, reusable
from pfspark.sync.table.survey import NUMBERS_PER_COMMIT, Survey
from pfspark.sync.table.user_table import CHANGE_FEED

logger = logging.getLogger(__name__)

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Comparison:
    """The decisions of a pass.

    Attributes:
        reader: The incoming change sets.
        decisions: The result of `row_decisions.decide`.
        totals: The result of `row_decisions.totals`.
        held: For each direction whose deletions the limit holds back, their number and the cause.
        held_rows: These deletions, as `holds.HELD`.
        sends_approved: Whether an administrator has approved the deletions that are sent.
    """

    def __init__(self, survey: Survey, holds: Holds, *, is_full: bool) -> None:
        """Compare the two sides. With `is_full`, the change feed does not narrow the keys."""
        self.survey, self.evaluator, options = survey, survey.lookup.evaluator, survey.request.options
        self.reader = BatchReader(survey.listing, survey.incoming, survey.schema)
        self.settings = self._settings()
        fed = self._fed_keys()
        is_full = is_full or fed is None or survey.is_recovering
        self._changed = self._with_waiting_keys(fed or Relation.empty(struct(CHANGED)), is_full)
        self._mode = Mode(
            pulls=options.pulls, pushes=survey.pushes, sends_deletions=options.delete and not options.reset,
            removes_rows=options.delete and not options.reset, is_full=is_full, is_first=survey.state is None,
            is_recovering=survey.is_recovering, has_mixed_columns=self.has_mixed_columns,
        )  # fmt: skip
        self._rows, self._targets = self._table_rows(), Relation.empty(struct(TARGETS))
        self._incoming, self._records = self._versions_and_records()
        self.held: dict[Wait, tuple[int, str]] = {}
        self.held_rows, self.sends_approved = Relation.empty(struct(HELD)), False
        self._approved = Relation.empty(struct("key string"))
        self.decisions: Relation
        self._decide()
        for direction in Wait:
            self._apply_limit(direction, holds)

    @property
    def has_mixed_columns(self) -> bool:
        """See `Mode`."""
        survey, manifests = self.survey, self.survey.listing.complete
        schemas = [*(each.table_schema for each in manifests), *([survey.table.schema] if survey.table else [])]
        return any(each.is_mixed for each in manifests) or any(len(each) < len(survey.schema) for each in schemas)

    @property
    def sends_all_alike(self) -> bool:
        """Whether all rows of the table are sent, with versions that differ only in their hash, as in the first copy."""
        is_alone = self._records.is_empty and self._incoming.is_empty and self._changed.is_empty
        return is_alone and self._mode.is_full and self.totals["sent_rows"] == self.totals["rows_in_table"]

    @property
    def sent(self) -> int:
        """The number of new versions."""
        return self.totals["sent_rows"] + self.totals["sent_deletions"]

    @property
    def untouched_rows(self) -> int:
        """The number of recorded rows about which there was nothing to decide."""
        return self.survey.tally.rows - self.totals["recorded_rows"]

    def use_targets(self, targets: Relation) -> None:
        """Decide again, with the `TARGETS` of the keys that need values."""
        self._targets = targets
        self._decide()

    def stored_decisions(self) -> DataFrame:
        """Return the decisions, materialized. Spark would expand a filter on the `action` of a plan into a huge expression."""
        if self.decisions.count is None:
            self.decisions = self.evaluator.run(self.decisions.node)
        return self.decisions.frame(self.evaluator.spark)

    def _decide(self) -> None:
        """In a first copy, the decisions are a projection of the one side that has rows. That costs less than storing them."""
        evaluator = self.evaluator
        is_one_sided = self._records.is_empty and (self._rows.is_empty or (self._incoming.is_empty and self._changed.is_empty))
        is_projection = is_one_sided and self.reader.are_keys_unique and None in (self._rows.count, self._incoming.count)
        self._mode = replace(self._mode, is_one_sided=is_projection)
        self.decisions = evaluator.plan(self._decided()) if is_projection else evaluator.run(self._decided())
        [totals] = evaluator.collect(row_decisions.totals(self.decisions.node)).to_pylist() or [{}]
        self.totals: dict[str, int] = dict.fromkeys((*row_decisions.COUNTS, "invalid_rows"), 0) | totals
        if is_projection and not self.totals["invalid_rows"]:
            self._mode = replace(self._mode, are_keys_unique=True)
            self.decisions = evaluator.plan(self._decided())

    def _decided(self) -> DataFrame:
        return row_decisions.decide(
            self._rows.node, changed=self._changed.node, incoming=self._incoming.node, records=self._records.node,
            targets=self._targets.node, settings=self.settings.node, mode=self._mode,
            approved=None if self._approved.is_empty else self._approved.node,
        )  # fmt: skip

    def _apply_limit(self, direction: Wait, holds: Holds) -> None:
        """Hold back deletions that suggest a mistake. They stay held when the table grows, until a verdict or a higher limit."""
        survey, evaluator, is_pull = self.survey, self.evaluator, direction is Wait.PULL
        count = self.totals[mass_loss.COUNTED_AS[direction]]
        if not (self._excess(direction, count) or (count and direction in holds.current)):
            return
        self.stored_decisions()
        deletions = mass_loss.deletions(
            self.decisions.node, approvals=mass_loss.approvals(survey.listing.complete).node, direction=direction,
            path=survey.request.store.root_path, name=mass_loss.row_name(RowIdentity(survey.schema, survey.key)),
        )  # fmt: skip
        reviewed = evaluator.run(holds.review(deletions)).node
        [totals] = evaluator.collect(mass_loss.totals(reviewed)).to_pylist()
        if not ((cause := self._excess(direction, totals["limited"])) or totals["were_held"]):
            return
        held, approved, rejected = (
            evaluator.run(mass_loss.with_verdict(reviewed, verdict=each)) for each in (None, Command.APPROVE, Command.REJECT)
        )
        if not held.is_empty:
            self.held[direction] = held.estimated_rows, cause or STILL_HELD
        if not rejected.is_empty:
            self._records = evaluator.run(mass_loss.without_rejected(self._records.node, rejected=rejected.node))
        self.held_rows, self._approved = self.held_rows.union(held), self._approved.union(approved)
        self.sends_approved |= is_pull and not approved.is_empty
        self._mode = replace(self._mode, sends_deletions=False) if is_pull else replace(self._mode, removes_rows=False)
        self._decide()

    def _excess(self, direction: Wait, count: int) -> str | None:
        """Return why this many deletions are too many, or None if they are not."""
        state, limit = self.survey.state, self.survey.request.options.limit
        rows, where = ("rows_before", "at the other sites") if direction is Wait.PULL else ("rows_in_table", "here")
        size = self.untouched_rows + self.totals[rows]
        if count > limit and (2 * count > size or (state and direction in state.held)):
            return f"the limit is {limit:,}, and the pass would delete {count:,} of {counted(size, 'row')} {where}"
        return None

    def _settings(self) -> Relation:
        survey = self.survey
        latest = survey.user_commits[0].commit if survey.user_commits else survey.table and survey.table.commit
        settings = {
            "writer": survey.writer, "floor": survey.floor, "number": survey.number,
            "latest_at": latest and _EPOCH + timedelta(microseconds=latest.micros),
            "resend_above": survey.previous if survey.must_resend else None,
        }  # fmt: skip
        return Relation.of([settings], SETTINGS)

    @cached_property
    def _identity(self) -> RowIdentity:
        assert self.survey.table is not None
        return RowIdentity(self.survey.table.schema, self.survey.key)

    def _fed_keys(self) -> Relation | None:
        """Return the keys that users have changed, or None if only a comparison of all rows can tell."""
        survey, table = self.survey, self.survey.table
        if not (table and survey.state and survey.state.commit and survey.is_continuous):
            return None
        if not survey.user_commits:
            return Relation.empty(struct(CHANGED))
        if not table.is_enabled(CHANGE_FEED) or any(each.bypasses_feed for each in survey.user_commits):
            return None
        try:
            with suppress_error_logs():
                feed = table.change_feed(survey.user_commits[-1].commit.version - 1).selectExpr(
                    f"{self._identity.key} AS key", f"_commit_version * {NUMBERS_PER_COMMIT} AS commit_cn",
                    "_commit_timestamp AS commit_at",
                )  # fmt: skip
                return self.evaluator.run(_last_commits(lazy(feed, CHANGED, table.estimated_rows + survey.tally.rows).node))
        except SPARK_ERRORS as error:
            if is_process_failure(error):
                raise
            logger.info(
                "Comparing all rows of %s, because its change feed cannot be read: %s", table.name.shown, short_cause(error)
            )
            return None

    def _with_waiting_keys(self, changed: Relation, is_full: bool) -> Relation:
        survey = self.survey
        directions = [str(each) for each in Wait if survey.tally.waiting.get(each) and (each is Wait.PULL or survey.pushes)]
        if is_full or not directions:
            return changed
        waiting = self._stored.where(lambda column: column("waits_for").isin([*directions, YIELDING]))
        return self.evaluator.run(_with_keys(changed.node, waiting.node))

    @cached_property
    def _stored(self) -> Relation:
        state = self.survey.state
        return self.survey.records.of_state(state) if state else Relation.empty(schema_of(TABLE_RECORDS))

    def _table_rows(self) -> Relation:
        table, is_full = self.survey.table, self._mode.is_full
        if table is None or not table.size or (self._changed.is_empty and not is_full):
            return Relation.empty(struct(ROWS))
        keyed = table.rows().withColumn("key", F.expr(self._identity.key))
        wanted = keyed if is_full else keyed.join(for_join(table.spark, self._changed), "key", "left_semi")
        rows = lazy(wanted.selectExpr("key", f"{self._identity.hash} AS hash"), ROWS, table.estimated_rows)
        return reusable(self.evaluator, rows) if is_full else self.evaluator.run(rows.node)

    def _versions_and_records(self) -> tuple[Relation, Relation]:
        """Return the incoming versions by key, and the current records that the decisions need."""
        evaluator, survey, stored, versions = self.evaluator, self.survey, self._stored, self.reader.versions()
        has_proof = survey.unrecorded_write is not None or any(each.writer == survey.writer for each in survey.incoming)
        narrows = not (self._mode.is_full or stored.is_empty)
        versions = evaluator.run(versions.node) if narrows or has_proof else reusable(evaluator, versions)
        if narrows:
            stored = evaluator.run(_with_keys_of(stored.node, changed=self._changed.node, versions=versions.node))
        records = evaluator.view(row_decisions.current_records(stored.node))
        if has_proof:
            records = evaluator.run(row_decisions.with_proven(records.node, proven=self._proven(versions)))
        by_key = row_versions.by_key(versions.node, are_keys_unique=self.reader.are_keys_unique)
        return evaluator.view(by_key), records

    def _proven(self, versions: Relation) -> DataFrame:
        written, numbers = Relation.empty(struct(ROWS)), []
        if (table := self.survey.table) and (write := self.survey.unrecorded_write):
            try:
                with suppress_error_logs():
                    rows, schema = table.rows_at(write.commit.version)
                    identity = RowIdentity(schema, self.survey.key)
                    hashed = rows.selectExpr(f"{identity.key} AS key", f"{identity.hash} AS hash")
                    written = self.evaluator.run(lazy(hashed, ROWS, table.estimated_rows).node)
                numbers = [{"written_cn": write.commit.version * NUMBERS_PER_COMMIT}]
            except SPARK_ERRORS as error:
                if is_process_failure(error):
                    raise
                logger.info("Pairing rows by content, because the sync's last write cannot be read: %s", short_cause(error))
        return row_decisions.proven_versions(
            versions.node,
            written=written.node,
            settings=self.settings.node,
            written_cn=Relation.of(numbers, "written_cn bigint").node,
        )


@rule(CHANGED)
def _last_commits(feed: DataFrame) -> DataFrame:
    return feed.groupBy("key").agg(F.max("commit_cn").alias("commit_cn"), F.max("commit_at").alias("commit_at"))


@rule(CHANGED)
def _with_keys(changed: DataFrame, records: DataFrame) -> DataFrame:
    return _last_commits(changed.unionByName(records.select("key"), allowMissingColumns=True))


@rule(like="records")
def _with_keys_of(records: DataFrame, *, changed: DataFrame, versions: DataFrame) -> DataFrame:
    return records.join(changed.select("key").union(versions.select("key")), "key", "left_semi").select(*records.columns)
