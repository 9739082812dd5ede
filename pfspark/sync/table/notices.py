"""Describe what a pass over a table leaves out. A notice is a reason, and the number of rows to which it applies."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from pyspark.sql import functions as F

from pfspark.model.units import counted, short_repr
from pfspark.rules.row_decisions import NULL_KEY, Edit, RowAction
from pfspark.sync.holds import REMEDY
from pfspark.sync.table.comparison import Comparison
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.survey import Survey

EXAMPLES = 3
EXAMPLE_CHARS = 60
Notice = tuple[str, int]


def of_folder(survey: Survey) -> Iterator[Notice]:
    """Yield the notices that follow from the change sets alone."""
    if not survey.request.options.pushes:
        return
    if statements := survey.required_statements:
        reason = f"the push is stopped, because another site has widened a type. Run {'; '.join(statements)}"
        yield reason, max(1, sum(each.versions for each in survey.ready))
    by_store = Counter[str]()
    for each in survey.waiting:
        by_store[each.store] += max(1, each.versions)
    for store, versions in sorted(by_store.items()):
        cause = "some of them or earlier changes have not arrived. Keep the rounds running; `pfspark why` explains the delay"
        yield f"waiting with {counted(versions, 'change')} from {store}, because {cause}", versions


def of_rows(comparison: Comparison) -> Iterator[Notice]:
    """Yield the notices about keys. They hold until one of the sides changes."""
    totals, options = comparison.totals, comparison.survey.request.options
    if rows := totals["invalid_rows"]:
        examples = _examples(comparison, f"edit = '{Edit.INVALID}'")
        yield f"{counted(rows, 'row')} with a key that is null or not unique: {examples}. Correct or delete them", rows
    if rows := totals["blocked"]:
        examples = _examples(comparison, f"action = '{RowAction.BLOCKED}'")
        remedy = "Use --direction both to resolve that"
        yield (
            f"{counted(rows, 'row')} not overwritten, because both the table and the folder have a version: {examples}. {remedy}",
            rows,
        )
    if rows := totals["unavailable"]:
        cause = "a site has discarded their values for a newer version, which has not arrived. Keep the rounds running"
        yield f"{counted(rows, 'row')} not written, because {cause}", rows
    for rows, cause in comparison.held.values():
        yield f"{counted(rows, 'deletion')} skipped, because {cause}. {REMEDY}", rows
    if options.reset and options.delete and (rows := totals["spared"]):
        yield (
            f"{counted(rows, 'row')} that the folder has deleted stayed, because a reset deletes nothing. The next pass does",
            rows,
        )


def _examples(comparison: Comparison, condition: str) -> str:
    survey = comparison.survey
    identity, decisions = RowIdentity(survey.schema, survey.key), comparison.evaluator.frame(comparison.decisions)
    values = (F.expr(f"make_valid_utf8(CAST({each} AS STRING))") for each in identity.decoded_key().values())
    first = decisions.where(condition).orderBy("key").limit(EXAMPLES)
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
