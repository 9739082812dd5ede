"""Settle conflicts, by sending the chosen version of each row again as one that supersedes the losers.

These versions have a writer of their own, so that they need neither the table nor its sync. Every site's next pass receives them
like those of another site, and writes the rows that differ. The stub of a superseded loser is settled by deleting it.
"""

from __future__ import annotations

import time
import uuid

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import RefusedError
from pfspark.model.units import counted
from pfspark.rules import row_conflicts, row_stubs
from pfspark.rules.change_sets import START
from pfspark.rules.row_conflicts import Side
from pfspark.spark.data.relation import Relation
from pfspark.sync.records import digest
from pfspark.sync.store import Store
from pfspark.sync.table.change_sets import batches, generations, rewriting, stubs
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.manifests import Manifest, format_for
from pfspark.sync.table.conflicts import HAS_VALUES, Conflicts
from pfspark.sync.table.delta.history import Commit
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.rows.sizing import for_join

EXAMPLES = 3


def settle(store: Store, conflicts: Conflicts, keep: Side, where: str | None) -> int:
    """Settle the conflicts of each key that has a losing version which meets a condition, and return the number of these keys.

    The caller must have locked out other settlements of the folder before it read the `conflicts`.

    Raises:
        UsageError: If the condition is invalid.
        RefusedError: If losers are to be kept, and one is superseded, or one key has several that differ. Also if the lake was
            rolled back.
    """
    listing, evaluator, selected = conflicts.listing, conflicts.listing.lookup.evaluator, conflicts.selected(where)
    if selected.losers.is_empty and selected.stubs.is_empty:
        return 0
    if keep is Side.LOSER:
        _require_values(selected.stubs)
        _require_one_loser(conflicts, selected.losers)
    if store.is_rolled_back():
        raise RefusedError("The lake was rolled back, and has not recovered yet. Nothing was changed. Replicate first.")
    posts = [] if selected.losers.is_empty else [_settling_posts(conflicts, selected.losers, keep)]
    keys = evaluator.run(row_conflicts.keys_of(selected.losers.node, selected.stubs.node))
    if selected.stubs.is_empty:
        store.submit_rows(*posts)
    else:
        remaining = stubs.new_set(listing, evaluator.run(row_stubs.without(conflicts.stubs.node, settled=selected.stubs.node)))
        posts += [remaining.posts(evaluator.spark)] if remaining else []
        rewriting.post_instead(store, listing, posts, stubs.complete_sets(listing))
    return keys.estimated_rows


def _settling_posts(conflicts: Conflicts, selected: Relation, keep: Side) -> DataFrame:
    """Return the edits that post the version to keep of each key that has a `selected` loser."""
    evaluator = conflicts.listing.lookup.evaluator
    chosen = evaluator.run(row_conflicts.chosen_versions(conflicts.contested.node, selected=selected.node, keep=keep))
    manifest = _manifest(conflicts, chosen.estimated_rows)
    rows = _as_stored(conflicts.rows_of(chosen), conflicts.identity)
    versions = row_conflicts.as_settling_versions(
        rows.join(for_join(evaluator.spark, chosen), "key"),
        writer=manifest.writer, number=manifest.number, micros=manifest.commit.micros, keep=keep,
    )  # fmt: skip
    return batches.posts(versions, manifest)


def _require_values(selected_stubs: Relation) -> None:
    """Raise RefusedError if a superseded loser is to be kept, because the folder may no longer have its values."""
    if not selected_stubs.is_empty:
        raise RefusedError(
            f"Cannot keep {counted(selected_stubs.estimated_rows, 'loser')} that a later change or a reseed has superseded. "
            "Nothing was changed. Copy each row that you need from the table of its _store, as of its _table_version, and then "
            f"keep the winners. To keep only the other losers, add --where '{HAS_VALUES}'."
        )


def _as_stored(rows: DataFrame, identity: RowIdentity) -> DataFrame:
    """Add the columns that a batch stores: the `hash` (null for a deletion), and a null `lacks`, as no column is missing."""
    row_hash = F.when(~F.col("is_deleted"), F.expr(identity.hash))
    return rows.withColumns({"hash": row_hash, "lacks": F.lit(None).cast("array<string>")})


def _require_one_loser(conflicts: Conflicts, selected: Relation) -> None:
    """Raise RefusedError if a key has several `selected` losers, because only one of them could be kept."""
    evaluator = conflicts.listing.lookup.evaluator
    if (keys := evaluator.run(row_conflicts.with_several_losers(selected.node))).is_empty:
        return
    name = conflicts.identity.name
    examples = evaluator.sized_dataframe(keys).orderBy("key").limit(EXAMPLES).selectExpr(name).collect()
    raise RefusedError(
        f"Cannot keep the loser of {counted(keys.estimated_rows, 'row')}, because several versions have lost: "
        f"{'; '.join(each for (each,) in examples)}. Nothing was changed. Choose one with --where, for example by its _store."
    )


def _manifest(conflicts: Conflicts, versions: int) -> Manifest:
    """Describe the change set of a settlement. It reuses the writer of this store's last settlement, so that writers stay few.

    No table has sent it, so it has a made-up `commit`, and in place of a table's ID a `source` that all settlements of this
    replica share. The user has chosen its deletions, so they are `approved`, and no site holds them. They are not halves of
    updates, which matters only without a key.
    """
    listing, micros = conflicts.listing, time.time_ns() // 1000
    key, source = listing.key or (), digest("settlement", listing.folder.store, listing.folder.incarnation)
    last = _last_settlement(listing, source)
    previous = last.number if last else START
    number = max(micros, previous + 1)  # a restored lake must not use a number again
    return Manifest(
        format=format_for(key, listing.generation, listing.listed),
        id=uuid.uuid4().hex,
        writer=last.writer if last else generations.new_writer(listing.folder.store),
        previous=previous,
        number=number,
        versions=versions,
        key=key,
        columns=conflicts.schema.jsonValue(),
        source=source,
        commit=Commit(version=0, micros=micros),
        approved=((previous, number),),
        generation=listing.generation,
        has_updates=None if key else False,
        listed=listing.listed,
    )


def _last_settlement(listing: Listing, source: str) -> Manifest | None:
    """Return this store's last settlement in the folder's generation, or None if there is none or a gap precedes it."""
    own = (each for each in listing.sets if (each.manifest.source, each.manifest.generation) == (source, listing.generation))
    last = max(own, key=lambda each: each.manifest.number, default=None)
    return last.manifest if last and last.is_linked else None
