"""Recognize deletions that are so many that they suggest a fault or a mistake."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection
from typing import NamedTuple

from pyspark.sql import DataFrame

from pfspark.model.constants import MAX_SYNC_DELETIONS
from pfspark.model.units import counted
from pfspark.spark.relation import Relation
from pfspark.sync import decisions
from pfspark.sync.decisions import SyncAction
from pfspark.sync.records import VanishedRecord
from pfspark.sync.sync_pass import SyncPass
from pfspark.sync.target import Totals


def apply_limit(
    sync: SyncPass, kinds: Collection[SyncAction], actions: Relation, arrivals: DataFrame, totals: Totals
) -> set[str]:
    """Report and return the pairs whose deletions `max_delete` holds back.

    The limit applies to each folder. It also applies to the sum of all folders, if that is more than half of the tree. Deletions
    from the lake and removals from the target, which are the two `kinds`, are counted separately.
    """
    limit = MAX_SYNC_DELETIONS if sync.options.max_delete is None else sync.options.max_delete
    if all(totals[kind].total() <= limit for kind in kinds):
        return set()
    losses, records = defaultdict[str, Counter[str]](Counter), sync.records({*sync.active, *sync.skipped})
    counts = decisions.losses(actions.node, arrivals=arrivals, records=records.node)
    for row in sync.evaluator.records(counts, ["pair", "action"]):
        losses[row["action"]][row["pair"]] = row["entries"]
    size = sum(each["known"] for each in sync.counts.values()) + (totals[SyncAction.DELETE] + totals[SyncAction.MODIFY]).total()

    held: dict[str, tuple[int, str]] = {}
    for kind in kinds:
        if (lost := losses[kind].total()) > max(limit, size / 2):
            cause = f", and the pass would delete {lost:,} of {counted(size, sync.traits.entry_noun)}"
            held |= {pair: (amount, cause) for pair, amount in totals[kind].items()}
        by_folder = totals[kind] if sync.traits.counts_moves else losses[kind]
        held |= {pair: (amount, "") for pair, amount in by_folder.items() if amount > limit}
    for id, (amount, cause) in held.items():
        reason = f"skipped, because the limit is {limit:,}{cause}. Check them, and raise --max-delete"
        sync.leave_out(sync.active[id], f"{counted(amount, 'deletion')} {reason}", amount, is_lasting=True)
        sync.active[id].affects_others = True  # so that later passes add up all these pairs again
    return {*held}


class Absences(NamedTuple):
    """The recorded entries of a pair: how many remain, how many are gone from the whole tree, and the UIDs of those."""

    pair: str
    remaining: int
    gone: int
    lowest_uid: int
    highest_uid: int


def track_emptying(sync: SyncPass, absences: Collection[Absences]) -> dict[str, int]:
    """Return, for each pair, the highest UID among the entries that vanished when the whole target was emptied.

    The target counts as emptied if several entries are gone and none remains. That is recorded, because new entries may arrive
    before somebody looks into it. A pair's record ends once none of these entries is missing any longer.
    """
    in_skipped_pairs = sum(sync.counts[sync.label(pair.path)]["known"] for pair in sync.skipped.values())
    is_emptied = not (in_skipped_pairs or any(each.remaining for each in absences)) and sum(each.gone for each in absences) > 1
    earlier = {each.id: each for each in sync.mapping.current(VanishedRecord)}
    records, ended = [], []
    for each in absences:
        record = earlier.get(each.pair)
        if each.gone and is_emptied:
            records.append(VanishedRecord(id=each.pair, highest_uid=each.highest_uid))
        elif record and each.gone and each.lowest_uid <= record.highest_uid:
            records.append(record)
        elif record:
            ended.append(record.removal())
    sync.mapping.write([*ended, *(each for each in records if each != earlier.get(each.id))])
    return {each.id: each.highest_uid for each in records}
