"""Run the ALTER statements by which a copy follows its source: removals before the rows, and additions after them.

The statements cannot be committed together with a state. A state therefore names the parts that are `altering` before any of them
runs, so that a pass after a kill does not take them for those of a local user.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence

from pfspark.model.command_lines import run_sql
from pfspark.sync.table.applying.other_writers import require_safe_commits
from pfspark.sync.table.applying.writing import read_written_table, require_current, store_altered
from pfspark.sync.table.delta import constraints, layout_changes, layouts
from pfspark.sync.table.delta.constraints import Violation
from pfspark.sync.table.delta.layout_changes import LayoutChange, Omission
from pfspark.sync.table.delta.layouts import Layout, is_followed
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.notices import Kind, Notice, PassLog
from pfspark.sync.table.planning.layout_source import Alteration, plan_alteration
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.remedies import describe_table
from pfspark.sync.table.state.pass_state import State

logger = logging.getLogger(__name__)


def due_removals(plan: Plan) -> list[LayoutChange]:
    """Return the changes that drop from this copy the constraints and defaults which its source has dropped or changed."""
    observed, alteration = plan.observed, plan.alteration
    if not (alteration and observed.table) or observed.options.dry_run or observed.attempt.keeps_layout:
        return []
    return [*layout_changes.removals(observed.table, alteration.current, alteration.wanted)]


def remove_parts(plan: Plan, removals: Sequence[LayoutChange]) -> bool:
    """Run the `removals` from `due_removals` before the rows are written, and return whether all have succeeded.

    A removal that is refused does not prevent the write, which may not need it. `add_parts` then reports it.
    """
    observed, alteration = plan.observed, plan.alteration
    assert alteration is not None and observed.table is not None
    require_safe_commits(plan)
    require_current(observed, has_read_rows=True)
    # First note the coming changes in the state. Use the stored state, because the pass may have modified its own copy.
    stored = next((each for each in observed.records.states if observed.state and each.step == observed.state.step), None)
    if stored and not alteration.changes.items() <= stored.layout.altering.items():
        observed.records.append(stored.about_to_alter(alteration.inherited, alteration.changes))
    return not layout_changes.make_changes(observed.table, removals)


def add_parts(plan: Plan, state: State, log: PassLog) -> State:
    """After the rows are written, alter a copy to match its source's layout. Store and return the updated state.

    A part is left out and reported once if it is unsafe or unsupported, needs a table feature or new files, or if the rows
    violate it only under this session's settings. Any other part that fails stays a problem, and each pass with work tries it
    again.
    """
    assert plan.alteration is not None
    table, schema = read_written_table(plan.observed, state.table), plan.columns.schema
    alteration = plan_alteration(table.layout(), plan.alteration.source, plan.alteration.inherited, schema)
    describe = describe_table(table.name.sql)
    omitted, failed = [*_untrusted(alteration, plan)], dict[str, Notice]()
    optional = layout_changes.needing_a_feature(table, alteration.current, alteration.wanted)
    log.report(*(_feature_notice(table, each) for each in optional), *_type_notices(table, alteration, plan))
    wanted = alteration.wanted.without([each.part for each in optional])
    for each in layout_changes.change_layout(table, alteration.current, wanted):
        if each.has_stand_in:
            logger.warning("Table %s follows its source without %s. %s.", table.name.shown, each.description, describe)
        elif each.is_unsupported:
            omitted.append(each.description)
        elif (violation := _violation(table, alteration, each, plan)) and violation.session_cause:
            omitted.append(constraints.describe_unfit(violation))
        else:
            failed.setdefault(each.part, _notice(each, violation, plan))
    log.report(*(Notice(f"it follows its source without {each}", describe) for each in omitted))
    followed = {part: value for part, value in alteration.source.digests().items() if part not in failed}
    kept = {part: value for part, value in alteration.inherited.items() if part in failed or not is_followed(part)}
    return store_altered(plan.observed, state.with_source_followed(kept | followed, failed.values()))


def _feature_notice(table: TableView, change: LayoutChange) -> Notice:
    cause = f"it follows its source without {change.subject}, which needs a table feature that some writers lack"
    return Notice(cause, f"To add both, {run_sql(*(f'ALTER TABLE {table.name.sql} {each}' for each in change.clauses))}")


def _type_notices(table: TableView, alteration: Alteration, plan: Plan) -> Iterator[Notice]:
    """Yield a notice about the types that are new at the source, and that no ALTER statement can give the table."""
    digests = alteration.source.digests()
    changes = layout_changes.type_changes(table.schema, alteration.current, alteration.wanted)
    new = (each for each in changes if digests.get(each.part) != alteration.inherited.get(each.part))
    if subjects := [each.subject for each in new if not each.is_possible]:
        cause = f"it lacks {' and '.join(subjects)}, so a statement can have another result here than at its source"
        remedy = "A collation needs a new table, and a Spark that supports it. To get any other type"
        yield Notice(cause, f"{remedy}, {plan.observed.request.commands.repeat('--refill')}")


def _untrusted(alteration: Alteration, plan: Plan) -> Iterator[str]:
    """Yield a description of each new expression of the source that is unsafe to apply here."""
    digests = alteration.source.digests()
    new = {part: value for part, value in alteration.source.parts().items() if digests[part] != alteration.inherited.get(part)}
    yield from layouts.trusted(Layout().with_parts(new), plan.columns.schema)[1]


def _violation(table: TableView, alteration: Alteration, omission: Omission, plan: Plan) -> Violation | None:
    """Return how the table's rows violate the constraint that could not be added, or None if the failure has another cause."""
    required = constraints.of_layout(alteration.wanted), constraints.of_required_columns(alteration.wanted)
    refused = [each for kind in required for each in kind if each.part == omission.part]
    rows = constraints.with_collations(table.rows(), table.schema, alteration.current)
    return next(iter(constraints.violations(refused, rows, table.schema, plan.columns.key)), None)


def _notice(omission: Omission, violation: Violation | None, plan: Plan) -> Notice:
    """Return the notice that a change of the source's layout has failed here, with the `violation` that explains it, if any."""
    if violation is None:
        return Notice(f"its rows replicate, but it lacks a change of its source: {omission.description}", kind=Kind.LAYOUT)
    remedy = f"Correct or delete such rows, and then {plan.observed.request.commands.repeat()}"
    cause = f"its rows replicate, but it lacks a constraint of its source, because here {violation.finding}"
    return Notice(cause, remedy, kind=Kind.LAYOUT)
