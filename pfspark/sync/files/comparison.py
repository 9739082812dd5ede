"""Gather the inputs of the decision table for the files of the active pairs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from pfspark.documents.names import file_names, item_name, unescape_item_name
from pfspark.model.blocks import BlockList
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.items import pending_items
from pfspark.query.state import store_state
from pfspark.rules import items
from pfspark.spark.data.relation import Relation
from pfspark.sync.files import last_copies, plan
from pfspark.sync.files.disk import Content, Disk
from pfspark.sync.files.listing import Listing
from pfspark.sync.files.paths import directory_name, file_name, is_file_excluded
from pfspark.sync.tree import decisions
from pfspark.sync.tree.spellings import Spellings, normalized
from pfspark.sync.tree.survey import Pair
from pfspark.sync.tree.sync_pass import SyncPass

MATCHING, MATCHED = 0, 1
"""The values of `Pair.first_new` during the first pull of a tree and after it."""


Read = tuple[Content[bytes | BlockList], str]
"""The content and hash of a file."""


class Unsaved(NamedTuple):
    """A file that exists, but that this pass does not bring into the lake."""

    directory: str
    identity: str
    stamp: str | None
    hash: str | None = None


class Comparison:
    """The files of the active pairs on both sides. Only those whose stamp has changed are read.

    Attributes:
        versions: The `plan.versions` of the store.
        replacements: The `plan.replacements` of their sources.
        named: The live ones, with the names of their files.
        listed: The files of the directories, as `plan.LISTING`.
        records: The records that apply.
        all_records: The same with those of excluded files.
        decided: The result of `decisions.decide`.
        unsaved: The files that could not be read, and those of directories without a pair.
    """

    def __init__(self, sync: SyncPass, disk: Disk, listing: Listing, unread: Collection[str]) -> None:
        self._sync, self._disk, self._listing, evaluator = sync, disk, listing, sync.evaluator
        self._large: dict[tuple[str, str], Read] = {}
        """The large files that were hashed, by pair and name. Their blocks are verified as they are stored."""
        self.unsaved = [Unsaved(each, name, stamp) for each in unread for name, stamp in listing.stamps[each].items()]
        self.listed = listed = evaluator.from_records(
            (row for pair in sync.active.values() for row in self._listed(pair, unread)), plan.LISTING
        )
        self.versions, self.replacements = self._read_versions()
        self.records = self._read_records(listed)
        hashes = evaluator.from_records(
            self._hashes(evaluator.run(plan.unread(listed.node, records=self.records.node))), plan.HASHES
        )
        if sync.patterns.dropped:
            self.records = sync.discard(self._changed_while_excluded(hashes), among=self.records)
        if sync.options.delete and not (last := self._last_copies(hashes)).is_empty:
            self.records = sync.discard(last, among=self.records)
            hashes = evaluator.run(last_copies.with_recorded_hashes(hashes.node, records=last.node))
        versions, records = self.versions.node, self.records.node
        names = evaluator.from_records(self._file_names(evaluator.run(plan.contents(versions))), plan.NAMES)
        named = plan.named(versions, names=names.node)
        deleted = plan.deleted_files(records, listing=listed.node)
        displaced = plan.displaced(deleted, named=named, versions=versions, records=records)
        results = evaluator.run_all({"named": plan.with_recorded_names(named, displaced=displaced), "displaced": displaced})
        self.named = results["named"]
        matched = Relation.of(({"pair": each.id} for each in sync.active.values() if each.first_new == MATCHING), "pair string")
        found = plan.found(listed.node, records=records, hashes=hashes.node, versions=versions, matched=matched.node)
        decided = decisions.decide(records, found, plan.shown(self.named.node, records, found, versions=versions))
        self.decided = plan.with_displaced_deletions(decided, displaced=results["displaced"].node)

    def _listed(self, pair: Pair, unread: Collection[str]) -> Iterator[JsonRecord]:
        key, directory, patterns = {"pair": pair.id, "occurrence": 1}, pair.name or "", self._sync.options.exclude
        for name, stamp in self._listing.stamps[directory].items():
            is_excluded = bool(patterns) and is_file_excluded(pair, file_name(name), patterns)
            yield key | {"identity": name, "stamp": stamp, "is_unknown": is_excluded}
        for name, reason in sorted(self._listing.skipped[directory].items()):
            if f"{directory}/{name}" not in unread:  # which is listed already
                self._sync.leave_out(pair, f"{name!r}: {reason}", is_lasting=True)
            yield key | {"identity": name, "is_unknown": True}

    def _read_versions(self) -> tuple[Relation, Relation]:
        sync = self._sync
        rows = [
            {"org": sync.store.org, "store": sync.store.name, "folder": each, "pair": pair.id}
            for pair in sync.active.values()
            for each in pair.folders
        ]
        scope, folders = Relation.of(rows, "org string, folder string"), Relation.of(rows, plan.FOLDERS).node
        state = sync.lookup.state.restricted(scope).restricted(Relation.of(rows[:1], "store string"))
        changes = sync.evaluator.cache_if_small(state.relation("changes")).node
        held = items.held_versions(changes, applied=store_state.readable_content(state))
        pending = pending_items.changes(sync.lookup, sync.store.org, sync.store.name, folder=[row["folder"] for row in rows])
        history = plan.history(changes, pending, held=held, folders=folders)
        results = sync.evaluator.run_all(
            {"versions": plan.versions(history, folders=folders), "replacements": plan.replacements(history, folders=folders)}
        )
        return results["versions"], results["replacements"]

    def _read_records(self, listed: Relation) -> Relation:
        """Return the records that apply, under the names that the directories use.

        The record of an excluded file is set aside, and applies again once the pattern is dropped. If the file is absent by
        then, the record is discarded, so that the file is written again.
        """
        sync, evaluator = self._sync, self._sync.evaluator
        records = sync.records(sync.active)
        orphans = evaluator.run(plan.without_version(records.node, versions=self.versions.node))
        records = sync.discard(sync.lost(orphans), among=records)
        reviewed = [*evaluator.records(plan.to_review(records.node, listing=listed.node), ["pair", "uid", "kind"])]
        self._spellings = self._spellings_of(reviewed)
        renamed, readmitted = {}, []
        for row in (each for each in reviewed if each["is_absent"]):
            pair, name = sync.active[row["pair"]], row["identity"]
            if sync.options.exclude and is_file_excluded(pair, file_name(name), sync.options.exclude):
                renamed[pair.id, name] = row | {"local_name": None}
            elif (local_name := self._spellings[pair.id].of((name,))[0]) != name:
                renamed[pair.id, name] = row | {"local_name": local_name}
            elif sync.patterns.dropped and is_file_excluded(pair, file_name(name), sync.patterns.dropped):
                readmitted.append(row)
        self.all_records = records = sync.discard(Relation.of(readmitted, plan.REVIEWED), among=records)
        return evaluator.run(plan.with_local_names(records.node, names=Relation.of(renamed.values(), plan.LOCAL_NAMES).node))

    def _changed_while_excluded(self, hashes: Relation) -> Relation:
        """Return the records that do not show which version the author of a file saw.

        Users may remove an excluded file, so another content under its name may be a new file rather than an edit.
        """
        sync = self._sync
        changed = sync.evaluator.records(plan.of_changed_files(self.records.node, hashes=hashes.node), ["pair", "uid", "kind"])
        dropped = sync.patterns.dropped
        rows = (row for row in changed if is_file_excluded(sync.active[row["pair"]], file_name(row["identity"]), dropped))
        return Relation.of(rows, plan.REVIEWED)

    def _last_copies(self, hashes: Relation) -> Relation:
        """Return the records of the files that must stay, although another site has deleted them."""
        evaluator, records, listing = self._sync.evaluator, self.records.node, self.listed.node
        if not self._sync.lookup.exists(self.replacements.where(lambda column: (column("kept") != "") & ~column("is_own"))):
            return Relation.empty(self.records.columns)
        return evaluator.run(
            last_copies.to_post_again(
                records, choices=last_copies.choices(self.replacements.node), versions=self.versions.node,
                deleted=plan.deleted_files(records, listing=listing), hashes=hashes.node, listing=listing,
            )
        )  # fmt: skip

    def _spellings_of(self, records: Iterable[JsonRecord]) -> dict[str, Spellings]:
        recorded = defaultdict(set)
        for row in records:
            recorded[row["pair"]].add((row["identity"],))
        return {
            id: Spellings({(name,) for name in self._listing.stamps[pair.name or ""] if not name.isascii()}, recorded[id])
            for id, pair in self._sync.active.items()
        }

    def _hashes(self, files: Relation) -> Iterator[JsonRecord]:
        for done, row in enumerate(self._sync.evaluator.records(files, ["pair", "identity"]), 1):
            content = self.read(row["pair"], row["identity"], row["stamp"])
            yield row | {"hash": content and content[1]}
            self._sync.reports.progress(done, files.estimated_rows)

    def read(self, pair_id: str, name: str, stamp: str, digest: str | None = None) -> Read | None:
        """Return the result of `Disk.read`, or report its error. A large file is hashed only once in a pass."""
        self._sync.renew()
        if known := self._large.get((pair_id, name)):
            return known
        try:
            read = self._disk.read(self._sync.active[pair_id].name or "", name, stamp, digest)
        except OSError as error:
            self.leave_unsaved(pair_id, name, stamp, digest, error)
            return None
        if isinstance(read[0].body, BlockList):
            self._large[pair_id, name] = read
        return read

    def leave_unsaved(self, pair_id: str, name: str, stamp: str, digest: str | None, error: OSError) -> None:
        """Report a file that cannot be brought into the lake, and add it to `unsaved`."""
        pair = self._sync.active[pair_id]
        self._sync.leave_out(pair, f"{name!r}: {error.strerror}")
        self.unsaved.append(Unsaved(pair.name or "", name, stamp, digest))

    def _file_names(self, contents: Relation) -> Iterator[JsonRecord]:
        """Name the files as an export does. One that lost a conflict, or whose name is taken, gets a suffix."""
        sync = self._sync
        for id, rows in groupby(
            sync.evaluator.records(contents, ["pair", "is_loser", "rank", "name", "hash"]), itemgetter("pair")
        ):
            pair, by_name = sync.active[id], {}
            taken = {*map(directory_name, pair.subfolders)}
            for row in rows:
                candidates = file_names(unescape_item_name(row["name"]), row["label"], is_loser=row["is_loser"])
                taken.add(chosen := next(each for each in candidates if each not in taken))
                by_name[item_name(chosen)] = row
            for name, row in _respelled(by_name, self._spellings[id]):
                yield row | {"identity": name, "is_excluded": is_file_excluded(pair, file_name(name), sync.options.exclude)}


def _respelled(by_name: dict[str, JsonRecord], spellings: Spellings) -> Iterator[tuple[str, JsonRecord]]:
    """Use the directory's spelling of each name, or else the first one. Two spellings with different contents stay two files."""
    hashes, first_spellings = {name: row["hash"] for name, row in by_name.items()}, dict[tuple[str, str], str]()
    for name, row in by_name.items():
        first = first_spellings.setdefault((normalized(name), row["hash"]), name)
        [preferred] = spellings.of((name,)) if (name,) in spellings else [first]
        yield preferred if hashes.setdefault(preferred, row["hash"]) == row["hash"] else name, row
