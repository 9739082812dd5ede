"""The graph that turns item edits into changes. Rounds run it, and so do the queries that predict what a round will do."""

from __future__ import annotations

from collections.abc import Callable

from pyspark.sql import DataFrame

from pfspark.rules import edit_bases, intake, item_edits, item_names, items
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
    by_id = item_edits.revisions(edits)
    submitted_posts, submitted_revisions = validate_folder(item_edits.posts(edits)), validate_folder(by_id)
    by_name = validate_folder(item_names.by_name(edits))
    named_history = item_edits.item_history(changes, item_names.named_items(changes, by_name))
    winners = items.winning_versions(items.versions(held(named_history)))
    matches = item_names.match_names(by_name, others=union_all(submitted_posts, submitted_revisions), winners=winners)
    ordinary = item_names.as_ordinary_edits(by_name, matches=matches)
    generated_revisions = item_edits.revisions(ordinary)

    posts = append(submitted_posts, item_edits.posts(ordinary))
    history = item_edits.item_history(changes, union_all(by_id, generated_revisions))
    versions = items.versions(held(history))
    revisions = item_edits.validate(
        append(submitted_revisions, generated_revisions), posts=posts, lineage=items.lineage(versions)
    )
    conditional = validate_folder(edit_bases.conditional(edits))
    compared = edit_bases.compare_with_base(conditional, history=history, versions=versions, replicas=replicas)
    verdicts = union_all(posts, edit_bases.revalidate(revisions, edits=conditional, compared=compared))
    return append(verdicts, item_names.by_name(ordinary))  # those that are refused or have nothing to do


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
