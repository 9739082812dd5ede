"""Describe what a pass over a table leaves out."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from pyspark.sql import functions as F

from pfspark.model.units import counted, short_repr
from pfspark.rules.row_decisions import NULL_KEY, Edit, RowAction
from pfspark.sync.holds import REMEDY
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.steps.decisions import Decisions
from pfspark.sync.table.steps.deletion_limit import Held
from pfspark.sync.table.steps.plan import Plan

EXAMPLES = 3
EXAMPLE_CHARS = 60


def folder_notices(plan: Plan) -> Iterator[Notice]:
    """Yield the notices that follow from the change sets alone."""
    if not plan.observed.request.options.pushes:
        return
    if statements := plan.columns.required_statements:
        reason = f"the push is stopped, because another site has widened a type. Run {'; '.join(statements)}"
        yield reason, max(1, sum(each.versions for each in plan.arrivals.ready))
    by_store = Counter[str]()
    for each in plan.arrivals.waiting:
        by_store[each.store] += max(1, each.versions)
    for store, versions in sorted(by_store.items()):
        cause = "some of them or earlier changes have not arrived. Keep the rounds running; `pfspark why` explains the delay"
        yield f"waiting with {counted(versions, 'change')} from {store}, because {cause}", versions


def row_notices(decisions: Decisions, held: Held) -> Iterator[Notice]:
    """Yield the notices about keys. They hold until one of the sides changes."""
    totals, options = decisions.totals, decisions.plan.observed.request.options
    if rows := totals.invalid_rows:
        examples = _examples(decisions, f"edit = '{Edit.INVALID}'")
        yield f"{counted(rows, 'row')} with a key that is null or not unique: {examples}. Correct or delete them", rows
    if rows := totals.blocked:
        cause = f"both the table and the folder have a version: {_examples(decisions, f'''action = '{RowAction.BLOCKED}' ''')}"
        yield f"{counted(rows, 'row')} not overwritten, because {cause}. Use --direction both to resolve that", rows
    if rows := totals.unavailable:
        cause = "a site has discarded their values for a newer version, which has not arrived. Keep the rounds running"
        yield f"{counted(rows, 'row')} not written, because {cause}", rows
    for rows, cause in held.by_direction.values():
        yield f"{counted(rows, 'deletion')} skipped, because {cause}. {REMEDY}", rows
    if options.reset and options.delete and (rows := totals.spared):
        cause = "a reset deletes nothing. The next pass does"
        yield f"{counted(rows, 'row')} that the folder has deleted stayed, because {cause}", rows


def _examples(decisions: Decisions, condition: str) -> str:
    """Return the first few keys whose decisions meet an SQL condition, as text."""
    identity = RowIdentity(decisions.plan.columns.schema, decisions.plan.columns.key)
    values = (F.expr(f"make_valid_utf8(CAST({each} AS STRING))") for each in identity.decoded_key().values())
    first = decisions.evaluator.frame(decisions.rows).where(condition).orderBy("key").limit(EXAMPLES)
    examples = []
    for key, copies, texts in first.select("key", "copies", F.array(*values)).collect():
        named = zip(identity.key_fields.values(), texts, strict=True)
        shown = (
            "a null key"
            if key == NULL_KEY
            else ", ".join(f"{each.name} {short_repr(text, EXAMPLE_CHARS)}" for each, text in named)
        )
        examples.append(f"{shown} ({counted(copies, 'row')})" if copies > 1 else shown)
    return "; ".join(examples)
