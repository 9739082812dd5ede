"""Find out whether a table has a layout to announce, or one to follow.

The source *announces* its layout in a change set, and again after each change. A copy *follows* the `Layout.followed` parts.
If the file names one writer, that table becomes the source with its first change of the layout, and all others follow it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from pyspark.sql.types import StructType

from pfspark.sync.table.change_sets.generations import store_of
from pfspark.sync.table.change_sets.listing import latest_announcement
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.change_sets.rewriting import altered_parts
from pfspark.sync.table.delta import layouts
from pfspark.sync.table.delta.details import CREATED_BY
from pfspark.sync.table.delta.layouts import Layout, is_followed
from pfspark.sync.table.life import Action
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.planning.situation import Writer
from pfspark.sync.table.state.parts import LayoutProgress


@dataclass(frozen=True)
class Alteration:
    """How a copy follows its source. The layouts have only the `Layout.followed` parts.

    Attributes:
        source: The layout that the source has announced.
        inherited: The `Layout.digests` of what the table has got from the source so far.
        current: The table's layout.
        wanted: The layout that it gets.
    """

    source: Layout
    inherited: Mapping[str, str]
    current: Layout
    wanted: Layout

    @property
    def changes(self) -> dict[str, str]:
        """The new digest of each part that differs between the `current` and the `wanted` layout, or "" for a part to remove."""
        present, new = self.current.digests(), self.wanted.digests()
        return {part: new.get(part, "") for part in present | new if present.get(part) != new.get(part)}


def plan_alteration(current: Layout, source: Layout, inherited: Mapping[str, str], schema: StructType) -> Alteration:
    """Plan how a copy with the `current` layout follows its `source`. The copy has or gets the columns of `schema`."""
    current, source = current.followed(), source.followed()
    return Alteration(source, inherited, current, layouts.merged(current, inherited, layouts.trusted(source, schema)[0], schema))


def last_own_announcement(observed: Observation, writer: Writer) -> Manifest | None:
    """Return the last change set in which this table has announced its layout, or None if the table is not the source.

    A reset or a refill gives the source a new writer, and a lost source may have been replaced with a copy that the sync has
    created. The latest announcement of this store then still counts as the table's own.
    """
    complete, state, table = observed.listing.complete, observed.state, observed.table
    latest = latest_announcement(complete)
    if latest and latest.store == observed.request.store.name:
        is_same_table = any(each.writer == latest.writer and each.source == observed.source for each in complete)
        if is_same_table or (state and table and CREATED_BY in table.detail.properties):
            return latest
    return latest_announcement(writer.change_sets)


def announcement_to_replace(observed: Observation) -> Manifest | None:
    """Return the latest announcement if this site is the only writer, and another site has made it."""
    latest = latest_announcement(observed.listing.complete) if observed.request.is_only_writer else None
    return latest if latest and latest.store != observed.request.store.name else None


def next_term(observed: Observation) -> int:
    """Return the `Manifest.term` for an announcement of this table."""
    if replaced := announcement_to_replace(observed):
        return replaced.term + 1
    return max((each.term for each in observed.listing.complete if each.store == observed.request.store.name), default=0)


def follows_only_writer(observed: Observation) -> bool:
    """Return whether even a table that users have created follows the source, because that is or has been the only writer."""
    request = observed.request
    return (request.has_one_writer and not request.is_writer) or any(each.term for each in observed.listing.complete)


def may_have_unsent_layout(observed: Observation) -> bool:
    """Return whether the table's layout may have changed since a pass has compared it with the announced one."""
    # `has_unsent_layout` is None if no pass has compared them, so only False shows that they were equal.
    is_compared = observed.state is not None and observed.state.layout.has_unsent_layout is False and observed.has_all_commits
    return not is_compared or any(each.may_change_layout for each in observed.new_commits)


def layout_to_follow(observed: Observation, writer: Writer) -> Layout | None:
    """Return the source's layout if this table may be a copy that lacks some of its changes, and otherwise None.

    This runs no statement. If it is unknown what the table has inherited, it may lack any change that the source has ever made.
    """
    progress = observed.state.layout if observed.state else LayoutProgress()
    may_be_copy = progress.is_copy is not False or follows_only_writer(observed)
    if not (observed.table and observed.action is Action.SYNCHRONIZE and may_be_copy):
        return None
    if (source := _layout_of_source(observed, writer)) is None:
        return None
    if progress.inherited is None:
        is_behind = bool(altered_parts(observed.listing.complete))
    else:
        inherited = {part: value for part, value in progress.inherited.items() if is_followed(part)}
        is_behind = bool(progress.altering) or inherited != source.followed().digests()
    return source if is_behind else None


def _layout_of_source(observed: Observation, writer: Writer) -> Layout | None:
    """Return the source's latest layout, or None if this table is the source or the folder shows no reliable layout.

    An announcement after a gap is ignored, because its change set cannot be applied yet.
    """
    listing = observed.listing
    latest = latest_announcement(each.manifest for each in listing.sets if each.is_linked)
    if latest is None or latest.writer == writer.label:
        return None
    # If the folder lacks versions that the table has applied, as during a compaction, its latest layout may be outdated.
    applied = {each: cn for each, cn in observed.cursors.items() if store_of(each) == latest.store}
    return latest.layout if listing.has_all_versions(applied) else None


def inherited_digests(observed: Observation, current: Layout) -> dict[str, str]:
    """Return the digest of each layout part that a copy has got from its source, given the copy's `current` layout.

    The state normally has them. Otherwise, as after a kill that followed the copy's creation, it may have got any announced
    layout. It then counts as having inherited the parts that the source never altered, and the altered ones that it has too.
    """
    if observed.state and (inherited := observed.state.layout.inherited_by(current)) is not None:
        return inherited
    complete = observed.listing.complete
    announced = {part for each in complete if each.layout for part in each.layout.digests().items()}
    altered = altered_parts(complete)
    never_altered, shared = announced - altered, altered & current.digests().items()
    # Both are sets of (part, digest). Sorting makes the choice among several digests of one part repeatable.
    return dict(sorted(never_altered) + sorted(shared))
