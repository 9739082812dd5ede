"""Plan a pass before any row is read: its key, its columns, and the change sets that it applies."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from pyspark.sql.types import StructType

from pfspark.rules.change_sets import START
from pfspark.rules.row_decisions import Situation, Wait
from pfspark.sync.control.holds import Holds
from pfspark.sync.records import digest
from pfspark.sync.table.change_sets import rewriting
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.delta import schema_changes
from pfspark.sync.table.delta.details import CREATED_BY
from pfspark.sync.table.delta.history import LoggedCommit
from pfspark.sync.table.delta.keyless import NewKeys
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.schema_changes import Prerequisite
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Action, column_lists, key_choice, refusals
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.planning import layout_source
from pfspark.sync.table.planning.layout_source import Alteration
from pfspark.sync.table.planning.situation import Classification, Writer
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.columns import Difference
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.state.pass_state import State

MAX_IDLE_COMMITS = 5
"""After more maintenance commits than this, even an idle pass stores a state, so that later passes need little history."""


@dataclass(frozen=True)
class Columns:
    """The columns of the two sides.

    Attributes:
        key: The names of the key columns.
        schema: The portable schema that holds the values of both.
        are_new_to_folder: Whether the table has columns or types that the folder lacks.
        missing: The changes that the table's schema needs before rows are written.
        preparations: The statements that the pass runs before these changes, because the sync has created the table.
        prerequisites: What a user must run before rows can be written.
    """

    key: tuple[str, ...]
    schema: StructType
    are_new_to_folder: bool = False
    missing: Sequence[Difference] = ()
    preparations: Sequence[str] = ()
    prerequisites: Sequence[Prerequisite] = ()

    @property
    def identity(self) -> RowIdentity:
        """The expressions for the key and the hash of a row that has the columns of both sides."""
        return RowIdentity(self.schema, self.key)


@dataclass(frozen=True)
class Arrivals:
    """The change sets of other writers that the records lack.

    Attributes:
        ready: Those that are complete and in order.
        past_gaps: The complete ones that follow changes which no peer can supply.
        waiting: Those that must wait for a backfill.
    """

    ready: Sequence[Manifest]
    past_gaps: Sequence[Manifest]
    waiting: Sequence[Manifest]


@dataclass(frozen=True)
class Plan:
    """What a pass is to do, as far as the logs show.

    `situation` is the kind of pass, such as routine, first or recovery. `writer` has the label and the numbers with which this
    table sends. `unrecorded_write` is the sync's last commit to the table, if the records know nothing of it.
    """

    observed: Observation
    situation: Situation
    writer: Writer
    unrecorded_write: LoggedCommit | None
    columns: Columns
    arrivals: Arrivals

    @property
    def may_write(self) -> bool:
        """Whether the pass may write the table: the options allow it, and no schema change must first be made by a user."""
        return self.observed.options.receives and not self.columns.prerequisites

    @property
    def only_appends(self) -> bool:
        """Whether the pass only appends new rows and postpones updates and deletions, because other writers abort each MERGE."""
        return self.observed.attempt.only_appends

    @property
    def reads_others(self) -> bool:
        """Whether the pass reads the changes of other sites.

        A routine pass needs them only if it may write the table. Any other, such as a first pass, also needs them to recognize
        the rows that both sides already have.
        """
        return self.may_write or self.situation is not Situation.ROUTINE

    @property
    def incoming(self) -> list[Manifest]:
        """The change sets that the pass must process, because the records do not include them.

        These are the table's own if a pass was interrupted after sending, or if records were lost. If the pass `reads_others`,
        they include those of other sites. Records with withdrawn versions need all change sets again.
        """
        state, cursors = self.observed.state, self.observed.cursors
        own = [each for each in self.writer.change_sets if self.situation.is_recovery or each.follows(cursors)]
        # A change set that follows lost ones is applied without advancing the cursor, so the state remembers it by its ID.
        past_gaps = (each for each in self.arrivals.past_gaps if not (state and each.id in state.folder.past_gaps))
        if self.observed.listing.withdrawn_from(cursors):
            applied = (each.manifest for each in self.observed.listing.sets if each.is_complete)
            others = [each for each in applied if each.writer != self.writer.label and not each.follows(cursors)]
            return [*own, *others, *self.arrivals.ready, *self.arrivals.past_gaps]
        return [*own, *self.arrivals.ready, *past_gaps] if self.reads_others else own

    @property
    def receives_erased_keys(self) -> bool:
        """Whether some `incoming` deletion marks that the records may lack have erased keys. Only a scan finds their rows."""
        cursors = {} if self.situation.is_recovery else self.observed.cursors
        return any(
            each.erased_up_to is not None and each.erased_up_to > cursors.get(each.writer, START) for each in self.incoming
        )

    @property
    def must_announce(self) -> bool:
        """Whether the pass must send a change set even if no row has changed.

        It must if it may send at all, and has new columns to announce, lost versions to send again or a generation to start.
        """
        has_news = self.columns.are_new_to_folder or self.situation is Situation.RESEND or self.starts_generation
        return self.observed.options.sends and has_news

    @property
    def starts_generation(self) -> bool:
        """Whether the pass sends the first change set of a new generation."""
        return self.observed.action in (Action.RESEED, Action.SEND_DIFFERENCE)

    @property
    def receives_rebuild(self) -> bool:
        """Whether the incoming changes include a rebuild or an overwrite of the table at another site.

        They do if a change set is flagged as an overwrite, or is the first of the writer that started the generation.
        """
        # Only a writer's first change set has `START` as its `previous` number.
        founder = self.observed.listing.generation and self.observed.listing.generation.founder
        return any(each.overwrite or (each.writer == founder and each.previous == START) for each in self.arrivals.ready)

    @property
    def has_mixed_columns(self) -> bool:
        """Whether the table, or some version in the folder, lacks a column that another one has."""
        table, manifests = self.observed.table, self.observed.listing.complete
        schemas = [*(each.table_schema for each in manifests), *([table.schema] if table else [])]
        # A change set `is_mixed` if some of its own versions lack some of its columns.
        return any(each.is_mixed for each in manifests) or any(len(each) < len(self.columns.schema) for each in schemas)

    @property
    def lacks_key(self) -> bool:
        """Whether the table has no key although no user has declared it keyless, so that equal rows may be unintended."""
        is_declared = self.observed.request.is_keyless or any(each.is_keyless for each in self.observed.listing.complete)
        return not (self.columns.key or is_declared)

    @property
    def new_keys(self) -> NewKeys:
        """The source of generated keys for the rows that users have inserted into a table without a key."""
        return NewKeys(self.writer.label, self.writer.number)

    @cached_property
    def unsent_layout(self) -> Layout | None:
        """The table's layout if this table is the source and has yet to announce it, or else None. This may read the log."""
        observed = self.observed
        if observed.table is None:
            return None
        has_announced = any(each.layout for each in self.writer.change_sets)
        # A table becomes the source when it reseeds, or when it is the folder's only writer.
        if not has_announced and (self.starts_generation or len(observed.listing.sets) == len(self.writer.change_sets)):
            return observed.table.layout() if observed.options.sends else None
        if (replaced := layout_source.announcement_to_replace(observed)) and replaced.layout:
            return self._changed_since(replaced.layout, observed.table)
        announced = layout_source.last_own_announcement(observed, self.writer)
        if not (announced and (self.situation.is_recovery or layout_source.may_have_unsent_layout(observed))):
            return None
        return None if (layout := observed.table.layout()) == announced.layout else layout

    def _changed_since(self, announced: Layout, table: TableView) -> Layout | None:
        """Return the table's layout if its users have made it differ from the one that another site has announced."""
        if not self._may_have_altered or self.postpones_layout:
            return None
        layout = table.layout()
        return None if layout.followed().digests() == announced.followed().digests() else layout

    @property
    def _may_have_altered(self) -> bool:
        state, commits = self.observed.state, self.observed.new_commits
        return bool(
            state and (state.layout.has_unsent_layout or any(each.may_change_layout and not each.marker for each in commits))
        )

    @property
    def postpones_layout(self) -> bool:
        """Whether this is the only writer, which may have a layout to announce, but must first follow the former source."""
        is_following = bool(self.alteration and self.alteration.changes)
        return is_following and self.observed.request.is_only_writer and self._may_have_altered

    @property
    def new_layout(self) -> Layout | None:
        """The layout that this pass sends to the other sites, or None if none is due."""
        return self.unsent_layout if self.observed.options.sends else None

    @cached_property
    def layout_to_follow(self) -> Layout | None:
        """The source's layout, if the pass may write the table and the table may lack some changes of that layout."""
        return layout_source.layout_to_follow(self.observed, self.writer) if self.may_write else None

    @cached_property
    def is_copy(self) -> bool | None:
        """Whether the table has its definition from the source, or None if that is unknown.

        Finding out may read the log, so that is done only when there is a `layout_to_follow`. The state keeps the answer.
        """
        table, state = self.observed.table, self.observed.state
        if self.observed.outdated_table:
            return self.observed.action is not Action.ADOPT  # a replaced table becomes a copy, but an adopted one is not written
        if state and state.layout.is_copy is not None:
            return state.layout.is_copy
        return is_created_by_sync(table) if table and self.layout_to_follow else None

    @cached_property
    def alteration(self) -> Alteration | None:
        """How the table follows the ALTER statements of its source, or None if there is nothing to follow."""
        table = self.observed.table
        if not (table and self.layout_to_follow and (self.is_copy or layout_source.follows_only_writer(self.observed))):
            return None
        inherited = layout_source.inherited_digests(self.observed, current := table.layout())
        return layout_source.plan_alteration(current, self.layout_to_follow, inherited, self.columns.schema)

    @property
    def obsolete_sets(self) -> list[Manifest]:
        """The change sets that a reseed has superseded, and that this pass deletes from the folder. Empty unless it may send."""
        return rewriting.obsolete_sets(self.observed.listing, self.writer.label) if self.observed.options.sends else []

    @property
    def options_digest(self) -> str:
        """A digest of the options and restrictions that can keep a change from being sent or written.

        If it differs from that of the last pass, the waiting keys are looked at again.
        """
        options, table = self.observed.options, self.observed.table
        only_inserts = self.only_appends or bool(table and table.is_append_only)
        return digest(options.sends, self.may_write, options.delete, options.max_delete, options.reset, only_inserts)


def make_plan(observed: Observation, classified: Classification) -> Plan:
    """Return the plan of a pass: the key and columns that both sides share, and the change sets that are ready to apply.

    Raise RefusedError or UsageError if the key or the columns of the two sides cannot be combined.
    """
    situation, writer = classified.situation, classified.writer
    combined, arrivals = _combine_columns(observed, situation), _find_arrivals(observed, writer)
    return Plan(observed, situation, writer, classified.unrecorded_write, combined, arrivals)


def has_work(plan: Plan, holds: Holds) -> bool:
    """Return whether the pass must compare rows or write anything. Otherwise the results of the last pass still hold.

    This reads no rows. A routine pass has work if the table, the folder or a definition has changed, if other options may release
    waiting keys, or if held changes need attention. It also has work if the large first copy from which records are derived has
    been replaced in the folder.
    """
    observed, state = plan.observed, plan.observed.state
    if not (observed.listing.complete or (observed.options.sends and observed.table)):
        return False
    if plan.situation is Situation.REPLACEMENT:
        return plan.may_write
    if state is None or plan.situation is not Situation.ROUTINE or observed.attempt.is_full or observed.progress.abandoned:
        return True
    # Many commits, or one that changes metadata, need a new state even without edits. Each later pass would read them again.
    is_as_recorded = observed.table and state.table.commit and observed.table.history.has_exactly(state.table.commit)
    has_few_commits = len(observed.new_commits) <= MAX_IDLE_COMMITS and all(each.keeps_metadata for each in observed.new_commits)
    has_table_changed = observed.user_commits or not (is_as_recorded and has_few_commits and observed.shows_all_edits)
    # `searched_sets` is the digest of the folder in which the last pass failed to find the values of some rows, if it did.
    has_folder_changed = plan.incoming or plan.obsolete_sets or state.summary.searched_sets not in ("", observed.listing.digest)
    has_definition_changed = plan.must_announce or (plan.may_write and plan.columns.missing) or _is_layout_due(plan, state)
    may_release_keys = state.tally.has_waiting_keys and state.summary.options != plan.options_digest
    # Only a hold on the whole table has a `subject`. It may be obsolete by now, so the pass must look at it again.
    holds_whole_table = any(each.subject for each in holds.current.values())
    have_holds_changed = (
        holds.request or holds_whole_table or {*state.summary.held} != {*holds.current} or _is_announcement_stale(observed)
    )
    # Records whose base has left the folder keep its batches in the lake, with any rows that users have deleted since.
    keeps_batches = not state.needs_only(observed.listing.complete)
    return any(
        (has_table_changed, has_folder_changed, has_definition_changed, may_release_keys, have_holds_changed, keeps_batches)
    )


def _is_layout_due(plan: Plan, state: State) -> bool:
    """Return whether a layout is still to be announced or followed.

    A change that the table has refused, as the last pass's `layout_notices` show, is no reason to make another pass.
    """
    observed = plan.observed
    is_source = observed.request.is_only_writer or layout_source.last_own_announcement(observed, plan.writer)
    may_announce = observed.options.sends and is_source
    return bool((state.layout.has_unsent_layout and may_announce) or (plan.layout_to_follow and not state.summary.layout_notices))


def _is_announcement_stale(observed: Observation) -> bool:
    """Return whether this site must tell the others that it no longer holds any deletions back.

    They keep reporting the last count that it has sent, even if the hold has since ended, as it does when the table is refilled
    with the replicated rows. Only a call that sends deletions can correct that count.
    """
    options, state = observed.options, observed.state
    is_announced = observed.announced_deletions is not None and observed.announced_deletions.count > 0
    return is_announced and options.sends and options.delete and not (state and Wait.SEND in state.summary.held)


def _combine_columns(observed: Observation, situation: Situation) -> Columns:
    """Return the key and a schema that holds the values of both the table and the replicated rows.

    If the pass may write the table, the result also has the columns and types that the table lacks. Any Delta features that these
    need are enabled by the sync if it has created the table, and are otherwise left to the user, as is the enabling of wider
    types. This raises an error if the keys or the columns cannot be combined.
    """
    # `table` is None if the pass replaces the table: its columns do not count. `written_table` has it, for its Delta features.
    request, table, listing = observed.request, observed.table, observed.listing
    key = key_choice.key_of_pass(observed)
    column_lists.require_listed_key(request, key)
    schema = folder_schema = listing.schema(listing.complete)
    if table:
        schema = refusals.combined_schema(request, folder_schema, table, key, is_new=situation is Situation.FIRST)
    if not (observed.written_table and observed.options.receives):
        return Columns(key, schema, are_new_to_folder=schema != folder_schema)
    missing = [*columns.differences(table.schema, schema)] if table else []
    features = [*schema_changes.feature_prerequisites(observed.written_table, schema)]
    sync_enables_features = bool(features) and is_created_by_sync(observed.written_table)
    left_to_user = [] if sync_enables_features else features
    return Columns(
        key,
        schema,
        are_new_to_folder=schema != folder_schema,
        missing=missing,
        preparations=[statement for each in features for statement in each.statements] if sync_enables_features else [],
        prerequisites=[*left_to_user, *schema_changes.widening_prerequisites(observed.written_table, missing)],
    )


def is_created_by_sync(table: TableView) -> bool:
    """Return whether a sync, rather than a user, has created the table, and so has chosen its properties.

    A table property normally says so. A table at a path may show it only by the sync's marker on its first commit.
    """
    if CREATED_BY in table.detail.properties:
        return True
    first = table.with_history_from(0).history.commits[-1]
    return first.commit.version == 0 and first.marker is not None


def _find_arrivals(observed: Observation, writer: Writer) -> Arrivals:
    """Sort the other writers' unprocessed change sets into those that can be applied and those that must wait.

    A change set is ready if it is complete and follows its predecessors without a gap. A complete one is also applied after a gap
    if its site has lost changes that no peer can supply.
    """
    listing = observed.listing
    others = [each for each in listing.sets if each.manifest.writer != writer.label]
    ready = [each.manifest for each in others if each.is_ready and each.manifest.follows(observed.cursors)]
    # `reached` has the cursors after the ready change sets. A change set up to them is covered, and needs no wait.
    reached = {**observed.cursors, **{each.writer: each.number for each in sorted(ready, key=lambda each: each.number)}}
    not_ready = [each for each in others if each.manifest.follows(reached)]
    complete = [each.manifest for each in not_ready if each.is_complete and not listing.is_forked(each.manifest)]
    stores_with_losses = listing.stores_with_lost_changes() if complete else set()
    past_gaps = [each for each in complete if each.store in stores_with_losses]
    return Arrivals(ready, past_gaps, waiting=[each.manifest for each in not_ready if each.manifest not in past_gaps])
