"""Leave out the parts of the source's layout that would keep the replicated rows from this table.

Delta evaluates a CHECK constraint or a generated column in the session of whoever writes. Rows that satisfied it at their own
site can therefore violate it here, in another time zone or ANSI mode. Some engines do not enforce the length of a
string. Any other violation is an error. A release of Delta can also refuse an expression that an earlier one has accepted.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from pyspark.sql import DataFrame

from pfspark.rules.row_decisions import Situation
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.change_sets.batches import open_batches
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.deletion_limit import Held
from pfspark.sync.table.comparing.replacement import Replacement
from pfspark.sync.table.comparing.reviews import Review
from pfspark.sync.table.comparing.values import readable_decisions, rows_to_write
from pfspark.sync.table.delta import constraints, expressions, layouts, schema_changes
from pfspark.sync.table.delta.constraints import Constraint, UnfitExpressionError, Violation, describe_unfit, describe_unsupported
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Loss
from pfspark.sync.table.life.reseeding import has_unsent_edits
from pfspark.sync.table.notices import Notice, PassLog
from pfspark.sync.table.planning.plan import Plan, is_created_by_sync
from pfspark.sync.table.remedies import describe_table
from pfspark.sync.table.rows.packed_rows import PackedRows


def layout_for_copy(plan: Plan, source: Layout) -> tuple[Layout, list[str]]:
    """Return the layout with which to create the table, and descriptions of the parts of the `source` that it lacks.

    No statement can remove the expression of a generated column later, so the incoming rows are read to check it first, and
    the lengths with it.
    """
    layout, omitted = layouts.trusted(source, plan.columns.schema)
    generated = (each for each in constraints.of_layout(layout) if each.removal is None)  # CHECKs have a `removal`
    if not (candidates := [*generated, *constraints.of_lengths(layout, plan.columns.schema)]):
        return layout, omitted
    reader = open_batches(plan.observed.listing, plan.incoming, plan.columns.schema, keys_from=())
    versions = Relation(lambda _spark: reader.with_values().where("hash IS NOT NULL"), estimated_rows=reader.count)
    unfit = _unfit_parts(plan, candidates, layout, plan.observed.lookup.evaluator.sized_dataframe(versions))
    return layout.without([each.constraint.part for each in unfit]), [*omitted, *map(describe_unfit, unfit)]


def fit_replacement(plan: Plan, decisions: Decisions, composed: PackedRows | None, replacement: Replacement) -> Replacement:
    """Remove from a replacement's wanted layout the constraints and partitioning with which Delta would refuse the overwrite.

    Only the source's constraints are removed. Those of local users stay, except that a refill may make a generated column plain.
    """
    table, current, wanted, request = replacement.table, replacement.current, replacement.wanted, plan.observed.request
    of_source = [*constraints.of_layout(plan.observed.listing.layout or Layout())]
    # Only constraints that the table has already can refuse the overwrite. New ones are added after the rows.
    kept = [each for each in constraints.of_layout(wanted) if each in constraints.of_layout(current)]
    removable = [each for each in kept if each in of_source or (plan.observed.options.refill and each.removal is None)]
    removable += constraints.of_lengths(plan.observed.listing.layout or Layout(), plan.columns.schema)
    unfit = _unfit_parts(plan, removable, wanted, _new_rows(readable_decisions(decisions), composed)) if removable else []
    wanted = wanted.without([each.constraint.part for each in unfit])
    omitted = [*replacement.omitted, *map(describe_unfit, unfit)]
    if (refusal := plan.observed.attempt.unfit_expression) and refusal.is_unsupported:
        wanted = wanted.without([refusal.constraint.part])
        omitted.append(describe_unsupported(refusal.constraint.description))
    keeps_shape = table.has_shape(current, wanted, plan.columns.schema)
    if wanted.partition_columns and not (keeps_shape or table.can_be_partitioned):
        remedy = f"To get it, drop this table when its edits are sent, and then {request.commands.repeat('--refill')}"
        omitted.append(f"its partitioning (Delta cannot partition a table that has been clustered). {remedy}")
        wanted = wanted.without(["arrangement"])
    return replace(replacement, wanted=wanted, omitted=omitted)


def find_unfit_constraints(plan: Plan, decisions: Decisions, composed: PackedRows | None) -> dict[Constraint, str]:
    """Return the inherited constraints to drop, because the rows to write may violate them only under this session's settings.

    Each has a phrase that describes it. Raise RefusedError if a row violates any other constraint of the table.
    """
    table = plan.observed.table
    if not (table and decisions.totals.written and (required := [*constraints.of_table(table)])):
        return {}
    rows = constraints.with_collations(_new_rows(decisions, composed), plan.columns.schema, layouts.read_texts(table))
    found = constraints.violations(required, rows, plan.columns.schema, plan.columns.key)
    for each in found:
        if not (each.session_cause and _is_inherited(plan, table, each.constraint)):
            raise constraints.refusal(table.name, each)
    return {each.constraint: describe_unfit(each) for each in found}


def droppable(plan: Plan, unsupported: Iterable[Constraint]) -> dict[Constraint, str]:
    """Return the inherited ones among some constraints that Delta does not support, each with a phrase that describes it."""
    table = plan.observed.written_table
    return {each: describe_unsupported(each.description) for each in unsupported if table and _is_inherited(plan, table, each)}


def drop_constraints(table: TableView, unfit: Mapping[Constraint, str], log: PassLog) -> None:
    """Drop from the table the constraints that `find_unfit_constraints` or `droppable` has returned, and report each."""
    for constraint, description in unfit.items():
        failure = f"refuses the rows of other sites, and must do without {description}. That has failed"
        schema_changes.alter(table, [f"ALTER TABLE {table.name.sql} {constraint.removal}"], failure)
        log.report(Notice(f"it goes on without {description}", describe_table(table.name.sql)))


def may_make_plain(plan: Plan, refusal: UnfitExpressionError, held: Held) -> bool:
    """Return whether the table may be replaced with the replicated one, to get rid of a generated column's expression.

    Unless the user has asked for a refill, the table must have inherited it, and the call must be free to write all incoming
    changes. Nor may users write the table, because their next insertion would leave the column null.
    """
    observed = plan.observed
    table, options, attempt, sets = observed.table, observed.options, observed.attempt, observed.listing.all_sets
    if options.refill:
        return refusal.is_unsupported and not attempt.unfit_expression  # `fit_replacement` has seen to any other
    has_sent_rows = any(each.manifest.has_had_versions and each.manifest.store == observed.request.store.name for each in sets)
    if has_sent_rows or has_unsent_edits(observed):
        return False
    is_free = options.receives and options.delete and not (held.by_direction or attempt.only_appends or attempt.unfit_expression)
    return bool(table and is_free and plan.situation is Situation.ROUTINE and _is_inherited(plan, table, refusal.constraint))


def require_lossless(plan: Plan, decisions: Decisions, review: Review | None) -> None:
    """Raise the refusal that a replacement is to overcome, unless that would only apply the other sites' changes.

    Nobody has asked for it, so it is never held: a rejection would replace the tables of the other sites.
    """
    observed, table = plan.observed, plan.observed.outdated_table
    if observed.options.refill or not (table and (refusal := observed.attempt.unfit_expression)):
        return
    listing, former, rows = observed.listing, observed.former_state, table.count_rows()
    # A pruned change set lacks the rows whose later versions may not have arrived.
    successors = listing.still_arriving(item for each in listing.complete for item in (each.superseded_by or {}).items())
    has_all_rows = former is not None and listing.has_all_applied(former.folder.cursors) and listing.has_all_versions(successors)
    if review or not has_all_rows or Loss(rows - decisions.totals.written, rows).exceeds(observed.options.limit):
        raise refusal


def _is_inherited(plan: Plan, table: TableView, constraint: Constraint) -> bool:
    """Return whether the table is a copy, and the site that supplies its layout has the same constraint."""
    is_source = any(each.layout for each in plan.writer.change_sets)
    of_source = constraints.of_layout(plan.observed.listing.layout or Layout())
    # Engines store the same constraint with different spaces.
    conditions = {each.part: expressions.with_uniform_spaces(each.condition) for each in of_source}
    is_same = conditions.get(constraint.part) == expressions.with_uniform_spaces(constraint.condition)
    return not is_source and is_same and is_created_by_sync(table)


def _new_rows(decisions: Decisions, composed: PackedRows | None) -> DataFrame:
    """Return the rows that the pass inserts or overwrites. Those that it removes cannot violate a constraint."""
    return rows_to_write(decisions, composed).where("NOT is_removal")


def _unfit_parts(plan: Plan, candidates: Iterable[Constraint], layout: Layout, rows: DataFrame) -> list[Violation]:
    """Return the violations of the `candidates` by these `rows` that concern a length, or may be due to this session."""
    schema = plan.columns.schema
    found = constraints.violations([*candidates], constraints.with_collations(rows, schema, layout), schema, plan.columns.key)
    return [each for each in found if each.session_cause or not each.constraint.has_expression]
