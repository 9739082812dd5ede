"""Find the rebuilds of a table without a key that two sites have made before they heard of each other.

Each site sends the difference to the same former rows, and equal insertions of two sites stay distinct. Merging both would
therefore double every row that they have changed.

An *overwrite* here is any rebuild that is sent as ordinary edits.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Mapping
from itertools import combinations
from typing import NamedTuple

from pfspark.rules.change_sets import START
from pfspark.sync.table.change_sets import batches
from pfspark.sync.table.change_sets.manifests import Manifest, Overwrite
from pfspark.sync.table.delta.history import Match
from pfspark.sync.table.life import FolderChange, Rivalry
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.life.reseeding import follows_drop

_WITHDRAWN = 0
"""The time of an overwrite that an administrator has rejected after it was sent."""


class _Sent(NamedTuple):
    """A change set, and the overwrite that it includes."""

    manifest: Manifest
    overwrite: Overwrite

    def has_seen(self, other: _Sent) -> bool:
        """Return whether the site that made this overwrite had already applied the `other` one."""
        # `seen` has the cursors of that site at the time. `START` is lower than every version number.
        return self.overwrite.seen.get(other.manifest.writer, START) >= other.overwrite.number

    def follows(self, cursors: Mapping[str, int]) -> bool:
        """Return whether this overwrite is new to a table that has processed each writer's versions up to `cursors`."""
        return self.overwrite.number > cursors.get(self.manifest.writer, START)

    @property
    def order(self) -> tuple[int, str]:
        """The sort key by which all sites agree on the latest overwrite: its time, and then its writer."""
        return self.overwrite.micros, self.manifest.writer


def find_rivalry(observed: Observation, folder: FolderChange, rebuilt_at: int | None) -> tuple[Rivalry, int | None]:
    """Return the `Rivalry` between a rebuild of this table and those of other sites, and the time of a rebuild.

    There are three cases: another site has reseeded without having seen this site's rebuild, several rebuilds have already been
    sent, or this site's is still unsent when another arrives. `rebuilt_at` is the time of this site's unsent rebuild, if any.

    The second result is the time of this site's last rebuild or, if several were sent, of the latest of all. Times are in
    microseconds.
    """
    store, state, generation = observed.request.store.name, observed.state, observed.listing.generation
    if generation and folder is FolderChange.RESEEDED:
        # Another site has reseeded. Only a later rebuild here, unsent or unseen by that site, competes with it.
        if state is None or state.table.key or follows_drop(state, generation):
            return Rivalry.NONE, rebuilt_at
        own = (each.manifest for each in observed.listing.all_sets if each.manifest.writer == state.folder.writer)
        unseen = [each.overwrite.micros for each in _last_overwrites(own) if each.follows(generation.seen)]
        latest = max([*unseen, *filter(None, [rebuilt_at])], default=None)
        return Rivalry.LATER if latest and latest > generation.micros else Rivalry.NONE, latest
    sent = _last_overwrites(each.manifest for each in observed.listing.sets)
    if contestants := _contestants(observed, sent):
        winner = max(contestants, key=lambda each: each.order)
        has_won = winner.manifest.store == store or (rebuilt_at or 0) > winner.overwrite.micros
        return Rivalry.WON if has_won else Rivalry.LOST, max(rebuilt_at or 0, winner.overwrite.micros)
    # Compare this site's unsent rebuild with the overwrites that have arrived, but are not applied yet.
    # A cursor in a withdrawn branch of a fork is set back, because the table may have applied the wrong branch.
    cursors = {**observed.cursors, **observed.listing.withdrawn_from(observed.cursors)}
    following = (each for each in sent if rebuilt_at and each.follows(cursors))
    unapplied = [each.overwrite.micros for each in following if _is_from_elsewhere(observed, each.manifest)]
    if not (rebuilt_at and unapplied):
        return Rivalry.NONE, rebuilt_at
    return Rivalry.LATER if rebuilt_at > max(unapplied) else Rivalry.EARLIER, rebuilt_at


def _is_from_elsewhere(observed: Observation, manifest: Manifest) -> bool:
    """Return whether a change set is foreign to this table: from another site, or from a commit that a restore has undone."""
    if manifest.store != observed.request.store.name:
        return True
    table = observed.table
    return table is not None and table.with_history_of(manifest.commit).history.match(manifest.commit) is Match.OTHER


def rows_of_rival(observed: Observation) -> int:
    """Return the largest row count that another site has reported in a change set which this table has not applied, or 0.

    The other sites' tables may have that many rows, so the loss that this site's rebuild would cause is measured against it.
    """
    store, cursors = observed.request.store.name, observed.cursors
    return max((each.rows or 0 for each in observed.listing.complete if each.store != store and each.follows(cursors)), default=0)


def withdraw_overwrite(observed: Observation) -> bool:
    """Tell the other sites that this table's last overwrite yields to its rivals. Return whether anything was sent.

    The message is a change set without versions, which repeats that overwrite with the earliest possible time.
    """
    assert observed.state is not None
    own = [each for each in observed.listing.complete if each.writer == observed.state.folder.writer]
    sent = next(iter(_last_overwrites(own)), None)
    if sent is None or sent.overwrite.micros == _WITHDRAWN:
        return False
    last = max(own, key=lambda each: each.number)
    manifest = Manifest(
        format=sent.manifest.format, id=uuid.uuid4().hex, writer=last.writer, previous=last.number, number=last.number + 1,
        versions=0, key=last.key, columns=last.columns, source=last.source, commit=last.commit, generation=last.generation,
        overwrite=sent.overwrite.model_copy(update={"micros": _WITHDRAWN}), listed=last.listed,
    )  # fmt: skip
    observed.request.store.submit_rows(batches.posts(observed.lookup.evaluator.spark.range(0), manifest))
    return True


def _last_overwrites(manifests: Iterable[Manifest]) -> list[_Sent]:
    """Return the last overwrite of each writer of a table without a key."""
    ordered = sorted(manifests, key=lambda each: each.number)
    return [*{each.writer: _Sent(each, each.overwrite) for each in ordered if each.overwrite and not each.key}.values()]


def _contestants(observed: Observation, sent: list[_Sent]) -> list[_Sent]:
    """Return the overwrites that compete, because two sites have each sent one without having seen the other's.

    A pair is ignored if this table has already applied both.
    """
    return [
        each
        for first, second in combinations(sent, 2)
        if not (first.has_seen(second) or second.has_seen(first))
        if first.follows(observed.cursors) or second.follows(observed.cursors)
        for each in (first, second)
    ]
