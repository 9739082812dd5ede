"""Find the batches that have the values of superseded versions, and rewrite only these.

This reads only the folder, so it also works for a table that this site does not replicate. A version is *dominated* if a later
one was made with knowledge of it. The last deletion of a key and the losers of conflicts are not, so they stay. But a sweep
erases the keys of deletion marks.

A change set covers a range of its writer's numbers, above `previous` and up to `number`. A rewrite covers the same numbers as its
originals. So ranges overlap if two stores have rewritten at once, or if a rewrite has arrived before its originals' deletion.

A *span* is the unit of pruning: a complete change set and all complete ones that overlap it, directly or through others. They
store the same versions, so pruning only one would leave the dominated values in the others. A *remnant* is an incomplete change
set within a span's range. The span makes it unnecessary, so it is deleted when the span is rewritten.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import attrgetter

from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.rules import erased_keys, row_versions
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.store import Store
from pfspark.sync.table.change_sets import batches, rewriting
from pfspark.sync.table.change_sets.batches import LOCATED_VERSIONS, open_batches, versions_of_same_keys
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.rows.sizing import for_join, is_bulk, listed

_IDENTITY = "key string, origin string, cn bigint"


@dataclass(frozen=True)
class Span:
    """Overlapping change sets of one writer, which are only rewritten together. Usually there is just one.

    Attributes:
        sets: The complete change sets, which overlap, in the order of their numbers.
        remnants: The writer's incomplete change sets whose numbers all lie within the range that `sets` cover.
    """

    sets: Sequence[Manifest]
    remnants: Sequence[Manifest] = ()

    @property
    def last(self) -> Manifest:
        """The change set that ends the range. All sites choose the same one."""
        return self.sets[-1]

    @property
    def is_redundant(self) -> bool:
        """Whether the span stores some versions more than once, because it has several change sets."""
        return len(self.sets) > 1 or bool(self.remnants)

    def is_kept_by(self, store: str) -> bool:
        """Return whether `store` is responsible for rewriting the span now. A remnant may be a rewrite that is still arriving."""
        return self.last.keeper == store and not self.remnants


@dataclass(frozen=True)
class Survey:
    """The superseded versions of some complete change sets.

    Attributes:
        spans: The spans to rewrite, because they have the values of such versions, keys to erase, or some versions twice.
        dominated: The versions, each with its `batch`.
        batches: The number of versions in each batch by the hash of its body, by the ID of the change set.
        affected: The hashes of the bodies that have a dominated version or keys to erase.
        marks: The result of `plain_marks`, if their keys are to be erased.
        numbers: The number up to which the change sets have the versions of each writer without a gap.
    """

    listing: Listing
    spans: Sequence[Span]
    dominated: Relation
    batches: Mapping[str, Mapping[str, int]]
    affected: frozenset[str]
    marks: Mapping[str, int]
    numbers: Mapping[str, int]


def plain_marks(listing: Listing, manifests: Sequence[Manifest]) -> dict[str, int]:
    """Find the deletion marks that still have their keys. Return the highest number of those in each body, by its hash."""
    evaluator = listing.lookup.evaluator
    reader = open_batches(listing, [each for each in manifests if each.key and not each.shared], StructType(), keys_from=())
    found = evaluator.run_few(erased_keys.plain_marks(reader.versions(with_batch=True).node))
    return {row["batch"]: row["last"] for row in evaluator.records(found, ["batch"])}


def survey(listing: Listing, manifests: Sequence[Manifest], marks: Mapping[str, int]) -> Survey:
    """Find the superseded versions in some complete change sets, and the spans to rewrite for them or for some `plain_marks`.

    Only keys are decoded.
    """
    listing, by_set = listing.with_all_batches(), defaultdict[str, dict[str, int]](dict)
    evaluator, manifests = listing.lookup.evaluator, [each for each in manifests if not listing.is_forked(each)]
    for row in listed(evaluator, listing.batches_of(manifests).select(struct("id string, hash string, versions bigint")), "hash"):
        if row["versions"]:
            by_set[row["id"]][row["hash"]] = row["versions"]
    dominated = _dominated(listing, [each for each in manifests if each.versions], by_set)
    affected = [] if dominated.is_empty else listed(evaluator, evaluator.run_few(_by_batch(dominated.node)), "batch")
    with_values = {row["batch"] for row in affected if row["has_values"]} | marks.keys()
    spans = [
        span
        for span in _spans(listing, manifests)
        if span.is_redundant or any(not with_values.isdisjoint(by_set[each.id]) for each in span.sets)
    ]
    linked = (each.manifest for each in listing.sets if each.is_linked and each.manifest in manifests)
    numbers = dict(sorted((each.writer, each.number) for each in linked))  # the highest number of each writer comes last
    return Survey(listing, spans, dominated, by_set, frozenset({*marks, *(row["batch"] for row in affected)}), marks, numbers)


def _dominated(listing: Listing, manifests: Sequence[Manifest], by_set: Mapping[str, Mapping[str, int]]) -> Relation:
    """Return the dominated versions of some change sets, materialized. `by_set` is `Survey.batches`.

    A change set has at most one version of a key. So a version in the largest change set matters only if its key also occurs in a
    smaller one, and the others are filtered out early.
    """
    evaluator = listing.lookup.evaluator
    # Without key columns, each inserted row has a new key. So only a deletion can dominate, and `removed == ()` rules that out.
    only_inserts = all(not each.key and each.removed == () for each in manifests)
    if len(manifests) < 2 or only_inserts:
        return Relation.empty(struct(LOCATED_VERSIONS))
    *smaller, largest = sorted(manifests, key=attrgetter("versions"))
    hashes = {body for each in smaller for body in by_set[each.id]} - by_set[largest.id].keys()
    others, large = open_batches(listing, smaller, StructType(), only=hashes), open_batches(listing, [largest], StructType())
    return evaluator.run(row_versions.dominated(versions_of_same_keys(others, large, with_batch=True).node))


@rule("batch string, has_values boolean")
def _by_batch(versions: DataFrame) -> DataFrame:
    """Return for each batch whether any of these `versions` in it has values, that is, is not a deletion."""
    return versions.groupBy("batch").agg(F.bool_or(F.col("hash").isNotNull()).alias("has_values"))


def _spans(listing: Listing, manifests: Sequence[Manifest]) -> Iterator[Span]:
    """Group the complete `manifests` whose ranges of numbers overlap, and yield a `Span` for each group, by writer and number.

    For example, a writer's ranges (0, 5], (0, 9] and (5, 9] form one span, and (9, 12] starts the next. Overlapping change sets
    store the same versions, so a value leaves the folder only if all of them are rewritten. Each span also gets its remnants: the
    listing's incomplete change sets within its range.
    """
    incomplete = [each.manifest for each in listing.sets if not each.is_complete]
    for writer, of_writer in groupby(sorted(manifests, key=attrgetter("writer", "previous")), attrgetter("writer")):
        groups: list[list[Manifest]] = []
        for each in of_writer:
            if groups and each.previous < max(one.number for one in groups[-1]):  # it starts before the last group ends
                groups[-1].append(each)
            else:
                groups.append([each])
        for group in groups:
            first, last = group[0].previous, max(each.number for each in group)
            remnants = [each for each in incomplete if each.writer == writer and first <= each.previous and each.number <= last]
            yield Span(sorted(group, key=attrgetter("number", "id")), remnants)


def prune(store: Store, found: Survey, spans: Sequence[Span]) -> None:
    """Rewrite `spans` without their dominated versions.

    Neighboring spans that can be merged form a *run*. Each run becomes one change set, in one commit.
    """
    runs: list[list[Span]] = []
    for span in spans:
        if runs and _can_merge(runs[-1][-1], span):
            runs[-1].append(span)
        else:
            runs.append([span])
    for run in runs:
        _rewrite(store, found, run)


def _can_merge(first: Span, second: Span) -> bool:
    """Return whether two spans can become one change set, which saves a commit, and still keep their unaffected batches.

    A large span is never merged, because a site that has applied only the first span would have to read both.
    """
    is_plain = not any(each.is_redundant or is_bulk(each.last.versions) for each in (first, second))
    follows = (first.last.writer, first.last.number) == (second.last.writer, second.last.previous)
    return is_plain and follows and first.last.columns == second.last.columns


def _rewrite(store: Store, found: Survey, run: Sequence[Span]) -> None:
    """Replace the change sets of consecutive spans with one that lacks the dominated versions. Unaffected bodies are reused."""
    listing, evaluator = found.listing, found.listing.lookup.evaluator
    sets = [each for span in run for each in span.sets]
    schema = listing.schema(sets)
    reused = {body: count for span in run for body, count in _reusable(found, span, schema).items()}
    reader = open_batches(listing, sets, schema, only={body for each in sets for body in found.batches[each.id]} - reused.keys())
    count = evaluator.run(_without(reader.versions().node, dominated=found.dominated.node)).estimated_rows
    manifest = rewriting.rewritten_manifest(listing, sets, count + sum(reused.values()), found.numbers)
    manifest = manifest.with_marks_erased(*(found.marks.get(body) for each in sets for body in found.batches[each.id]))
    posts = [batches.reposts(listing, manifest, reused)] if reused else []
    if count or not reused:  # even if no version is left, an empty batch must cover the numbers, or they would be a gap
        dominated = for_join(evaluator.spark, found.dominated.select(struct(_IDENTITY)))
        kept = reader.with_values().join(dominated, [*row_versions.IDENTITY], "left_anti")
        posts.append(batches.posts(kept, manifest, count=count))
    replaced = [*sets, *(each for span in run for each in span.remnants)]
    rewriting.post_instead(store, listing, posts, replaced)


def _reusable(found: Survey, span: Span, schema: StructType) -> dict[str, int]:
    """Return the bodies of a span that need no rewriting, by hash, each with its number of versions.

    Such a body has the wanted `schema` and is not `affected`. It must also be in every change set of the span, because it could
    otherwise share versions with a body that is rewritten.
    """
    if any(each.table_schema != schema for each in span.sets):
        return {}
    return {
        body: count
        for body, count in found.batches[span.last.id].items()
        if body not in found.affected and all(body in found.batches[each.id] for each in span.sets)
    }


@rule(_IDENTITY)
def _without(versions: DataFrame, *, dominated: DataFrame) -> DataFrame:
    """Return the key, writer and number of each version that is not `dominated`, once even if several batches have it."""
    return versions.select(*row_versions.IDENTITY).join(dominated, [*row_versions.IDENTITY], "left_anti").distinct()
