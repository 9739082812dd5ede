"""Describe what a pass over a table leaves out."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator

from pyspark.sql import functions as F

from pfspark.model.command_lines import run, run_sql
from pfspark.model.constants import MAX_BODY_BYTES
from pfspark.model.units import counted, short_repr
from pfspark.rules.row_decisions import NULL_KEY, Edit, RowAction, Situation, Wait
from pfspark.storage.delta.quoting import table_properties
from pfspark.sync.control.holds import DELETION_EFFECTS
from pfspark.sync.store import Store
from pfspark.sync.table.applying.advice import advise_omission
from pfspark.sync.table.applying.withdrawal import describe_fork
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.deletion_limit import Held
from pfspark.sync.table.comparing.oversized_rows import describe_oversized_rows
from pfspark.sync.table.comparing.replacement import Replacement
from pfspark.sync.table.delta.details import APPEND_ONLY
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Action
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.notices import Kind, Notice, PassLog, kept_back
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.remedies import as_problem, keep_replicating
from pfspark.sync.table.rows.row_identity import as_quotation
from pfspark.sync.table.state.parts import FolderPosition
from pfspark.sync.table.state.pass_state import State

logger = logging.getLogger(__name__)

EXAMPLES = 3
EXAMPLE_CHARS = 60
_LEFT_OUT = {
    RowAction.BLOCKED: (
        "not overwritten, because both this site and another have changed them, and this call does not send such changes",
        "To discard all local changes of the table, {refill}. To send them all, so that the later change of a row wins, {both}",
    ),
    RowAction.UNFIT: (
        "not written, because Delta cannot store a partition value of the new or the present row, such as an empty string",
        "Change that value, or partition the table by other columns, and then {repeat}",
    ),
    RowAction.APPEND_ONLY: ("not updated or removed, because the table is append-only", "To allow that, {allow_changes}"),
    RowAction.CONTENDED: (
        "not updated or removed, because other writers keep committing to the table, and Delta then aborts every MERGE",
        "Pause them, or partition the table so that they write to other partitions, and then {repeat}",
    ),
    RowAction.ALTERED: (
        "stored with other values than were replicated, although no user's statement has changed them",
        "These values are not sent. {repair}",
    ),
}
"""The cause and the remedy for the rows with each action. `Totals` has their number under the same name."""


def standing_notices(plan: Plan, state: State | None) -> Iterator[Notice]:
    """Yield the notices that follow from the `state` and the folder alone, so that even an idle pass reports them."""
    if state:
        yield from _edits_of_receiver(plan.observed, state)
        yield from _kept_back(plan, state)
        yield from _unmet_requirement(plan.observed, state)
    yield from _folder_notices(plan)
    if state:
        yield from _missing_successors(plan, state.folder) if plan.may_write else ()
        yield from state.summary.notices if plan.may_write else state.summary.row_notices


def _kept_back(plan: Plan, state: State) -> Iterator[Notice]:
    """Yield a notice if changes wait because of an option that an earlier call has given, and this one omits."""
    request, waiting = plan.observed.request, state.tally.waiting
    if (asked := request.asked) is None or plan.observed.options.is_repair:
        return
    changes = 0
    if asked.allowed_to_send is not request.options.allowed_to_send:
        changes += waiting.get(Wait.SEND, 0) + len(state.table.unsent_columns)
    if asked.allowed_to_write is not request.options.allowed_to_write:
        unread = (max(1, each.versions) for each in plan.arrivals.ready if each.follows(state.folder.cursors))
        changes += waiting.get(Wait.WRITE, 0) + sum(unread)
    if changes:
        yield kept_back(f"it has {counted(changes, 'waiting change')}", request.commands, asked, changes)


def _unmet_requirement(observed: Observation, state: State) -> Iterator[Notice]:
    """Yield the stored notice about local columns that would refuse new rows, as soon as another site may send some."""
    request = observed.request
    has_other_writers = not request.is_only_writer and observed.listing.folder.replicas - {request.store.name}
    if state.summary.unmet_requirement and has_other_writers and observed.options.receives:
        yield Notice(state.summary.unmet_requirement)


def _edits_of_receiver(observed: Observation, state: State) -> Iterator[Notice]:
    """Yield a notice if users have changed a table that this site may not write, or has only ever received."""
    request, edits = observed.request, state.tally.waiting.get(Wait.SEND)
    if not edits or observed.options.sends:
        return
    changed, refill = f"users have changed {counted(edits, 'row')} here", request.commands.repeat("--refill")
    if not request.is_writer:
        cause = f"{changed}, but this site is not one of its writers, so their changes go nowhere"
        remedy = "To send them, apply a file that lists this site among the writers, and approve them. To print the present one"
        yield Notice(cause, f"To discard them, {refill}. {remedy}, {request.commands.of_lake('show')}", edits, Kind.EDITED_COPY)
    elif not state.folder.has_sent(request.store.name):
        cause, send = f"{changed}, but this site has only ever received it", request.commands.sending_all().repeat()
        yield Notice(cause, f"To discard their changes, {refill}. To send them, {send}", edits, Kind.EDITED_COPY)


def _missing_successors(plan: Plan, position: FolderPosition) -> Iterator[Notice]:
    """Yield a notice if the table may lack rows, because their versions were pruned in favor of some that have not arrived."""
    if stores := " and ".join(sorted({*map(generations.store_of, position.superseding)})):
        cause = f"it may lack rows that site {stores} has changed, because those changes have not arrived"
        yield Notice(cause, keep_replicating(plan.observed.request.commands))


def _folder_notices(plan: Plan) -> Iterator[Notice]:
    """Yield the notices about changes of other sites that have not reached this table. No row is read for them.

    The causes are a schema change that a user must make first, deletions that another site holds back, and changes that have
    arrived only in part. A call that does not write the table gets none.
    """
    request = plan.observed.request
    if not plan.observed.options.receives:
        return
    yield from (describe_fork(each, request.commands) for each in plan.observed.listing.forks)
    if prerequisites := plan.columns.prerequisites:
        causes = " and ".join(each.cause for each in prerequisites)
        statements = run_sql(*(statement for each in prerequisites for statement in each.statements))
        cause = f"it receives nothing, because {causes}. Its own changes are still sent"
        yield Notice(cause, f"To allow that, {statements}", max(1, sum(each.versions for each in plan.arrivals.ready)))
    for sync, (store, held) in plan.observed.listing.held_deletions.items():
        if held.count and sync != plan.observed.announcer:
            cause = f"site {store} holds {counted(held.count, 'deletion')} back, so this table still has those rows"
            command = run("syncs", "held", "--lake", _lake_of(request.store, store))
            yield Notice(cause, f"To decide, go to that site and {command}", held.count)
    by_store = Counter[str]()
    for each in (each for each in plan.arrivals.waiting if not plan.observed.listing.is_forked(each)):
        by_store[each.store] += max(1, each.versions)
    for store, versions in sorted(by_store.items()):
        cause = "some of them or earlier changes have not arrived. The table is as it was before them"
        changes = f"{counted(versions, 'change')} from site {store}"
        yield Notice(f"{changes} must wait, because {cause}", keep_replicating(request.commands), versions)


def _lake_of(local: Store, store: str) -> str:
    """Return the location of another site's lake, for a command to run there. Without a declared one, return the local lake."""
    # `hosts.stores` gives the name of each store's lake, and `hosts.lakes` the location for each such name.
    hosts = local.runner.last_head().hosts.get(local.org)
    return hosts.lakes.get(hosts.stores.get(store, ""), local.tables.where) if hosts else local.tables.where


def row_notices(decisions: Decisions, held: Held, observed: Observation) -> Iterator[Notice]:
    """Yield a notice for each reason why the pass has not sent, written or deleted some rows, with a remedy.

    Examples are invalid keys, an append-only table and held deletions. The notices stay true until one of the sides changes, so
    passes without work repeat them.
    """
    request = observed.request
    totals, options, commands = decisions.totals, observed.options, request.commands
    sending = commands.with_direction("both") if request.is_writer and not options.sends else commands.sending_all()
    remedies = {
        "repeat": commands.repeat(),
        "refill": commands.repeat("--refill"),
        "both": sending.repeat(),
        # Without a key, a corrected row would be a new one, which the other sites get beside the original.
        "repair": f"Correct the rows here, or change them at another site, and then {commands.repeat()}"
        if decisions.subject.key
        else f"To discard them, and take the replicated rows, {commands.repeat('--refill')}",
        "allow_changes": run_sql(f"ALTER TABLE {request.name.sql} SET {table_properties({APPEND_ONLY: 'false'})}"),
    }
    if rows := totals.invalid_rows:
        examples = _examples(decisions, f"edit = '{Edit.INVALID}'")
        remedy = f"The other rows replicate. Correct or delete these, and then {commands.repeat()}"
        yield Notice(f"{counted(rows, 'row')} with a key that is null or not unique: {examples}", remedy, rows)
    if rows := totals.oversized:
        cause = (
            f"a row can have at most {MAX_BODY_BYTES >> 20} MiB after compression: {describe_oversized_rows(decisions, EXAMPLES)}"
        )
        remedy = f"The other rows replicate. Shorten or delete these, and then {commands.repeat()}"
        yield Notice(f"{counted(rows, 'row')} not sent, because {cause}", remedy, rows)
    is_blocking_explained = held.withholds_rows or Wait.SEND in held.by_direction  # by one of the notices below
    for action, (cause, remedy) in _LEFT_OUT.items():
        if (rows := getattr(totals, action)) and not (action is RowAction.BLOCKED and is_blocking_explained):
            examples = _examples(decisions, f"action = '{action}'")
            yield Notice(f"{counted(rows, 'row')} {cause}: {examples}", remedy.format(**remedies), rows)
    if rows := totals.unavailable:
        cause = "a site has discarded their values for a newer version, which has not arrived"
        yield Notice(f"{counted(rows, 'row')} not written, because {cause}", keep_replicating(commands), rows)
    for direction, (rows, cause, _) in held.by_direction.items():
        others = " with the other changes of the overwrite" if direction is Wait.SEND and held.withholds_rows else ""
        yield Notice(
            f"{counted(rows, 'deletion')} held{others}, because {cause}",
            f"{DELETION_EFFECTS[direction]}. {commands.decide()}",
            rows,
            Kind.HOLD,
        )
    if held.withholds_rows and Wait.SEND not in held.by_direction and (rows := totals.wait_to_send):
        cause = "not sent, because the table was overwritten, and that is sent only together with its deletions"
        yield Notice(f"{counted(rows, 'change')} {cause}", f"To send all, {commands.sending_all().repeat()}", rows)
    if options.reset and options.delete and (rows := totals.spared):
        cause = f"{counted(rows, 'row')} that other sites have deleted stayed, because a reset deletes nothing"
        yield Notice(cause, f"To remove them, {commands.repeat()}", rows)


def returned_rows(decisions: Decisions, observed: Observation, situation: Situation) -> Iterator[Notice]:
    """Warn that the rows which the pass inserts may have been deleted here on purpose.

    Without records, the pass cannot tell a row that a user has deleted from one that the table never had. This yields a notice if
    the site has recovered from a loss. Any other site is most likely new to the table, so the warning is only logged.
    """
    inserted = decisions.totals.written - decisions.totals.overwritten
    # The table's rows after the last pass do not show a deletion that was being held back then.
    announced = observed.announced_deletions
    has_evidence = decisions.inputs.has_synchronized_rows and not (announced and announced.count)
    may_undo_deletions = observed.state is None and not has_evidence and situation not in (Situation.RESET, Situation.REPLACEMENT)
    if not (inserted and may_undo_deletions) or all(each.only_adds_rows for each in observed.new_commits):
        return
    examples = _examples(decisions.materialized(), f"action = '{RowAction.WRITE}' and current is null")
    notice = Notice(
        f"{counted(inserted, 'replicated row')} inserted, although users may have deleted some here: {examples}. The lake has no "
        "records of this table that could tell",
        f"Delete again any that should stay deleted, and then {observed.request.commands.repeat()}",
        inserted,
    )
    if observed.incarnation > 1 or situation.is_recovery:
        yield notice
    else:
        logger.warning("%s", as_problem(observed.request.name.shown, notice.text))


def report_replacement(observed: Observation, replacement: Replacement, log: PassLog) -> None:
    """Report the results of overwriting the table with the replicated one.

    This counts the removed rows, and warns about each part of the source's definition that the table did not get. After a refill,
    it also names the version of the table in which the discarded rows can still be read.
    """
    table, comparison = replacement.table, replacement.comparison
    # "expunged" counts the rows that were removed from this table.
    log.counts["expunged"] += comparison.removed if comparison else 0
    for each in replacement.omitted:
        advise_omission(table.name, each)
    if observed.action is Action.REFILL and not table.is_unwritten:
        discarded = comparison.removed if comparison else None
        report_discarded_rows(observed, table, f"Refilled table {table.name.shown}", discarded, log)


def report_discarded_rows(observed: Observation, table: TableView, cause: str, count: int | None, log: PassLog) -> None:
    """Name the version of the table that still has the rows which a pass has discarded. `count` is None if it is unknown."""
    version = log.previous_version = table.commit.version
    if not observed.options.dry_run:
        rows = "its local rows, which could not be read" if count is None else counted(count, "local row")
        read = run_sql(f"SELECT * FROM {table.name.sql} VERSION AS OF {version}")
        logger.warning("%s, and discarded %s. Version %d has them. To read it, %s.", cause, rows, version, read)


def _examples(decisions: Decisions, condition: str) -> str:
    """Return the first few keys whose decisions meet an SQL condition, as text for a message.

    A key is shown with its column names and shortened values, and with its number of rows if it occurs more than once.
    """
    identity = decisions.subject.identity
    first = decisions.evaluator.sized_dataframe(decisions.rows).where(condition).orderBy("key").limit(EXAMPLES)
    if not identity.key_fields:
        return "; ".join(name for (name,) in first.selectExpr(identity.name).collect())
    values = (F.expr(as_quotation(f"make_valid_utf8(CAST({each} AS STRING))")) for each in identity.decoded_key().values())
    examples = []
    for key, copies, texts in first.select("key", "copies", F.array(*values)).collect():
        named = zip(identity.key_fields.values(), texts, strict=True)
        shown = (
            "a null key"
            if key == NULL_KEY
            else ", ".join(f"{each.name} {short_repr(text, EXAMPLE_CHARS)}" for each, text in named)
        )
        examples.append(f"{shown} ({counted(copies, 'row')})" if (copies or 0) > 1 else shown)
    return "; ".join(examples)
