"""The graph that turns item edits into changes. Rounds run it, and so do the queries that predict what a round will do."""

from __future__ import annotations

from collections.abc import Callable

from pyspark.sql import DataFrame

from pfspark.rules import edit_bases, edit_order, edit_queues, intake, item_edits, item_names, items
from pfspark.rules.dataframe_ops import append, union_all

Transform = Callable[[DataFrame], DataFrame]


def validated_items(
    edits: DataFrame, validate_folder: Transform, held: Transform, *, changes: DataFrame, replicas: DataFrame
) -> DataFrame:
    """Return the item edits with their verdicts, and with the edits by name replaced by ordinary ones.

    Args:
        edits: The edits, with their references resolved.
        validate_folder: Adds the verdict on the folder to some of the edits, as `item_edits.validate_folder` does.
        held: Returns the versions among some changes that each store holds with content.
        changes: The existing changes.
        replicas: The replicas, in the incarnations that will number the edits.
    """
    by_id, by_name = item_edits.revisions(edits), validate_folder(item_names.by_name(edits))
    history = item_edits.item_history(changes, item_names.with_named_items(by_id, changes=changes, edits=by_name))
    versions = items.versions(held(history))
    lineage = items.lineage(versions)
    posts, revisions = validate_folder(item_edits.posts(edits)), validate_folder(by_id)
    independent = union_all(posts, item_edits.validate(revisions, posts=posts, lineage=lineage))

    # The remaining rules run only if an edit depends on the edits before it.
    keyed, conditional = item_names.mark_late(by_name, versions=versions), validate_folder(edit_bases.conditional(edits))
    others = union_all(posts, revisions)
    queues = edit_queues.assign_queues(by_name, conditional, others=others, versions=versions)
    steps = edit_order.apply_in_order(
        queues,
        edits=union_all(others, keyed),
        compared=edit_bases.compare_with_base(conditional, history=history, versions=versions, replicas=replicas),
        versions=versions,
        lineage=lineage,
        replicas=replicas,
    )
    resolved = item_names.apply_uncontended(keyed, queues=queues, versions=versions, lineage=lineage)
    return edit_order.with_steps(append(independent, resolved), dependent=union_all(keyed, conditional), steps=steps)


def numbered_items(validated: DataFrame, *, replicas: DataFrame, applied: DataFrame) -> tuple[DataFrame, DataFrame]:
    """Return the validated edits with their change numbers, and the changes that the accepted ones produce."""
    last_numbers = intake.last_numbers(replicas, applied=applied)
    blocks = item_edits.numbering_blocks(validated)
    numbered = item_edits.number(validated, blocks=blocks, replicas=replicas, last_numbers=last_numbers)
    accepted = item_edits.accepted(numbered)
    posts, revisions = item_edits.posts(accepted), item_edits.revisions(accepted)
    completed = union_all(
        item_edits.complete_posts(posts, revisions=revisions), item_edits.complete_revisions(revisions, posts=posts)
    )
    return numbered, item_edits.as_changes(completed)
