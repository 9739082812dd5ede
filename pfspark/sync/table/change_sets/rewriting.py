"""Post a change set in place of others, and delete change sets.

A rewritten change set covers the same numbers as those that it replaces, and has the same versions except for dominated ones. A
site that has applied the originals therefore skips it, and any other reaches the same winners. Any store may rewrite any change
set. If two do so at once, the folder has both results, and readers take each version once.
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from functools import reduce

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import Action
from pfspark.sync.store import Store
from pfspark.sync.table.change_sets import forks
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.manifests import Manifest

MAX_APPROVALS = 100
"""The number of approvals that a rewritten change set keeps. A site that is further behind may hold earlier deletions again."""
MAX_ALTERED_PARTS = 500
"""The most `altered_parts` that a manifest keeps. A copy without records takes any others for settings of its own users."""


def altered_parts(manifests: Sequence[Manifest]) -> set[tuple[str, str]]:
    """Return the layout parts that were added, changed or dropped in the course of some change sets, as (part, digest) pairs.

    A digest is the hash of a part's value. A pair is returned if some of the announced layouts have it but not all, or if a
    rewritten change set has kept it from those that it replaces.
    """
    announced = [{*each.layout.digests().items()} for each in manifests if each.layout] or [set()]
    return (set.union(*announced) - set.intersection(*announced)).union(*(each.altered_parts for each in manifests))


def rewritten_manifest(
    listing: Listing, manifests: Sequence[Manifest], versions: int, superseded_by: Mapping[str, int]
) -> Manifest:
    """Return the manifest of a change set with this many `versions` that replaces a writer's consecutive, sorted `manifests`.

    It has the last manifest's fields, except for those that must describe all. `superseded_by` has, for each writer, the number
    up to which its versions were considered in leaving out dominated ones.
    """
    complete = [each for each in manifests if each in listing.complete]
    schema = listing.schema(complete)
    numbers = sorted(item for each in (superseded_by, *(each.superseded_by or {} for each in complete)) for item in each.items())
    is_shortened = versions < sum(each.versions for each in complete) or any(each.superseded_by for each in complete)
    update = {
        "id": uuid.uuid4().hex,
        "previous": min(each.previous for each in manifests),
        "versions": versions,
        "columns": schema.jsonValue(),
        "approved": sorted({numbers for each in manifests for numbers in each.approved})[-MAX_APPROVALS:],
        "withdrawn": sorted({numbers for each in manifests for numbers in each.withdrawn}),
        "chain": forks.joined_chain(manifests),
        "altered_parts": sorted(altered_parts(manifests))[:MAX_ALTERED_PARTS],
        "layout": next((each.layout for each in reversed(manifests) if each.layout), None),
        "term": max(each.term for each in manifests),
        "former_layout": next((each.former_layout for each in manifests if each.former_layout is not None), None),
        "format": max(each.format for each in manifests),
        "overwrite": next((each.overwrite for each in reversed(manifests) if each.overwrite), None),
        "shared": None,
        "removed": None,
        "is_mixed": any(each.is_mixed or len(each.table_schema) < len(schema) for each in complete),
        "is_keyless": any(each.is_keyless for each in manifests),
        "has_updates": any(each.may_have_updates for each in manifests),
        "rewritten_by": listing.folder.store,
        "superseded_by": dict(numbers) if is_shortened else None,  # the highest number of each writer comes last
    }
    merged = Manifest.model_validate(manifests[-1].model_dump() | update)
    return merged.with_marks_erased(*(each.erased_up_to for each in manifests))


def post_instead(store: Store, listing: Listing, posts: Sequence[DataFrame], replaced: Sequence[Manifest]) -> None:
    """Submit the `posts` of a change set's batches, and delete the batches of others, in one commit."""
    edits = [*posts, _deletions(listing, replaced)]
    store.submit_rows(reduce(lambda first, second: first.unionByName(second, allowMissingColumns=True), edits))


def delete_sets(store: Store, listing: Listing, manifests: Sequence[Manifest]) -> None:
    """Delete the batches of some change sets, so that maintenance frees their bodies."""
    store.submit_rows(_deletions(listing, manifests))


def _deletions(listing: Listing, manifests: Sequence[Manifest]) -> DataFrame:
    """Return the edits that delete all batches (the stored items) of some change sets."""
    items = listing.batches_of(manifests).frame(listing.lookup.evaluator.spark).select("item")
    return items.withColumn("action", F.lit(str(Action.DELETE)))


def obsolete_sets(listing: Listing, writer: str) -> list[Manifest]:
    """Return the change sets that a reseed has made obsolete, and that this `writer` is responsible for deleting.

    These are its own store's change sets of earlier generations. The founder also deletes those of other stores that its table
    had applied, because these stores may be gone.
    """
    generation = listing.generation
    # `seen` has the founder's cursors at the reseed. A change set `follows` cursors if it has versions beyond them.
    seen = generation.seen if generation and generation.founder == writer else {}
    earlier = (each.manifest for each in listing.all_sets if not listing.includes(each.manifest))
    return [each for each in earlier if each.store == listing.folder.store or not each.follows(seen)]
