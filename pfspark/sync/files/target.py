"""A directory tree as the target of a sync."""

from __future__ import annotations

import hashlib
import logging
import os
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from fnmatch import translate
from itertools import groupby

from pyspark.sql import DataFrame

from pfspark.documents.names import decoded, file_names, item_name, unescape_item_name
from pfspark.documents.walking import Tree
from pfspark.errors import RefusedError, UsageError
from pfspark.model.constants import MAX_BODY_BYTES
from pfspark.model.paths import escape_name, unescape_name
from pfspark.model.units import counted
from pfspark.query import pending_items, store_state
from pfspark.query.lookup import Contains
from pfspark.rules import items
from pfspark.spark import limits
from pfspark.spark.relation import Relation
from pfspark.sync import decisions
from pfspark.sync.bodies import UNREADABLE, with_bodies_in_any_order
from pfspark.sync.decisions import SyncAction
from pfspark.sync.files import disk, marker, plan
from pfspark.sync.files.changes import change_files
from pfspark.sync.files.disk import ROOT, Disk, file_name
from pfspark.sync.files.edits import BATCH_FILES, Edits
from pfspark.sync.files.events import Events
from pfspark.sync.mapping import tombstone
from pfspark.sync.renames import renamed
from pfspark.sync.sync_pass import SyncPass
from pfspark.sync.target import Container, FolderPath, Pair, Row, Survey, Target, TargetRefusedError, matches

logger = logging.getLogger(__name__)

EXCLUDED = ("~$*", ".~lock.*#", ".DS_Store", "._*", "Thumbs.db", "desktop.ini", marker.NAME.decode(), disk.TEMPORARY.decode())
"""The lock and system files that are always left out. The manual lists them."""
MATCHING, MATCHED = 0, 1
"""The values of `Pair.first_new` during the first pull of a tree and after it."""

_IS_EXCLUDED = re.compile("|".join(map(translate, EXCLUDED))).match
_RESERVED = re.compile(r"%(2F|00)|\A%(2E)(?=\.?\Z)")
"""The escapes with which `file_names` writes the names that no directory can have."""


class DirectoryTarget(Target[SyncPass]):
    """See `Target`. A renamed directory shows as the move of its files."""

    container_noun, entry_noun, content_column = "directory", "file", "hash"
    counts_moves, deletes_containers, removes_first = False, True, True
    temporary_errors = (RefusedError, UsageError)
    endpoint, delimiter = "directory", "/"

    def __init__(self, root: bytes, *, watches: bool) -> None:
        self._disk, self.lock_name = Disk(root), root.decode(errors="backslashreplace")
        self._events = Events(root) if watches else None

    def open(self, sync: SyncPass) -> str:
        """Check the marker."""
        self._sync, self._marker = sync, marker.Marker(sync, self._disk)
        self._has_changes = False
        return self._marker.tree

    def survey(self, recorded: Collection[str]) -> Survey:
        """Walk the tree. The entries that are skipped are in doubt, and so is every directory that was below one of them."""
        root, self._survey = self._disk.root, Survey(self.path)
        self._stamps, self._skipped = defaultdict[str, dict[str, str | None]](dict), defaultdict[str, dict[str, str]](dict)

        def name_of(path: bytes) -> str:
            return ROOT + item_name(path[len(root.rstrip(b"/")) :]).rstrip("/")

        def is_excluded(path: bytes) -> bool:
            name = os.path.basename(path)
            if name == disk.TEMPORARY and self._sync.options.pushes and not self._sync.options.dry_run:
                with suppress(OSError):
                    os.unlink(path)  # left by a pass that was killed
            return bool(
                _IS_EXCLUDED(decoded(name)) or (self._sync.options.exclude and self.is_excluded(self.path(name_of(path))))
            )

        tree = Tree(os.fsdecode(root), is_lake=self._sync.context.tables.is_stored_at, is_excluded=is_excluded)
        for index, files in groupby(tree.files(), lambda file: file.directory):
            directory = name_of(tree.directories[index].path)
            for file in files:
                if file.size > MAX_BODY_BYTES:
                    self._skipped[directory][item_name(os.path.basename(file.path))] = (
                        f"larger than {MAX_BODY_BYTES // 2**20} MiB"
                    )
                else:
                    self._stamps[directory][item_name(os.path.basename(file.path))] = file.stamp
        skipped = {name_of(each.path): each.reason for each in tree.skipped}
        directories = {name_of(each.path) for each in tree.directories}
        for name in {*directories, *recorded}:
            levels = name.split("/")
            ancestors = ("/".join(levels[:depth]) for depth in range(2, len(levels) + 1))
            if reason := next((skipped[each] for each in ancestors if each in skipped), None):
                self._survey.unreadable[name] = reason
        self._skipped_paths = set(map(self.path, skipped))
        for name, reason in skipped.items():
            parent, _, entry = name.rpartition("/")
            self._skipped[parent][entry] = reason
        first_new = MATCHED if recorded and not self._sync.options.reset else MATCHING
        for name in directories - self._survey.unreadable.keys():
            self._survey.containers[name] = self._container(name)._replace(first_new=first_new)
        for name in (*self._survey.containers, *self._survey.unreadable):
            self._survey.add(name)
        return self._survey

    def _container(self, name: str) -> Container:
        listing = sorted(self._stamps[name].items()), sorted(self._skipped[name].items())
        return Container(0, hashlib.sha256(repr(listing).encode()).hexdigest(), len(self._stamps[name]), MATCHED)

    def path(self, name: str) -> FolderPath:
        """Return the path of the folder for a directory, as an import does, but reversing the escapes of `_name`."""
        levels = (unescape_item_name(level) for level in name.split("/")[1:])
        return tuple(escape_name(_RESERVED.sub(lambda found: chr(int(found[1] or found[2], 16)), level)) for level in levels)

    def _name(self, path: FolderPath) -> str:
        """Return the name of the directory for a path, below the directories that exist."""
        parent = self._survey.name_of(path[:-1])
        level = item_name(next(file_names(unescape_name(path[-1]), "", is_directory=True)))
        return f"{parent or self._name(path[:-1])}/{level}"

    def is_excluded(self, path: FolderPath) -> bool:
        """Return whether a default or given pattern matches a file or directory, or one of its ancestors."""
        patterns = self._sync.options.exclude
        return any(_IS_EXCLUDED(path[depth - 1]) or matches(patterns, path[:depth]) for depth in range(1, len(path) + 1))

    def may_hide(self, path: FolderPath) -> bool:
        """Return whether the path or one of its parents was skipped."""
        return any(path[:depth] in self._skipped_paths for depth in range(1, len(path) + 1))

    def rename(self, name: str, path: FolderPath) -> str:
        """Rename a directory."""
        new = self._name(path)
        self._begin_changes()
        with _as_refusal():
            for depth in range(1, len(path)):
                if not self._survey.shows(path[:depth]):
                    self._survey.add(self.create(path[:depth])[0])
            self._disk.rename_directory(name, new)
        for listings in (self._stamps, self._skipped):
            moved = {renamed(each, name, new, "/"): entries for each, entries in listings.items()}
            listings.clear()
            listings.update(moved)  # type: ignore[arg-type]
        return new

    def _begin_changes(self) -> None:
        if not self._has_changes:
            self._marker.advance()
            self._has_changes = True

    def compare(self, unread: Collection[str]) -> DataFrame:
        """Hash the files whose stamp has changed. An unreadable directory puts no other in doubt, because moves can be undone."""
        sync, evaluator = self._sync, self._sync.evaluator
        listing = evaluator.spooled((row for pair in sync.active.values() for row in self._listing(pair)), plan.LISTING).node
        self._versions = versions = self._read_versions()
        records = sync.records(sync.active)
        if not (lost := sync.lost(evaluator.run(plan.without_version(records.node, versions=versions.node)))).is_empty:
            for page in evaluator.pages(lost, ["pair", "uid"]):
                sync.mapping.write(tombstone(row["kind"], row["pair"], row["uid"]) for row in page.to_pylist())
            records = evaluator.run(decisions.except_records(records.node, others=lost.node))
        unhashed = evaluator.run(plan.unread(listing, records=records.node))
        hashes = evaluator.spooled(self._hashes(unhashed), plan.HASHES)
        names = evaluator.spooled(self._file_names(evaluator.run(plan.contents(versions.node))), plan.NAMES)
        named = plan.named(versions.node, names=names.node)
        self._named = evaluator.run(plan.with_recorded_names(named, records=records.node, listing=listing))
        self._edits = Edits(sync, evaluator.records(plan.contested(self._named.node), ["folder", "base"]))
        matched = Relation.of(({"pair": each.id} for each in sync.active.values() if each.first_new == MATCHING), "pair string")
        found = plan.found(listing, records=records.node, hashes=hashes.node, versions=versions.node, matched=matched.node)
        return decisions.decide(records.node, found, plan.shown(self._named.node, records.node, found, versions=versions.node))

    def _listing(self, pair: Pair) -> Iterator[Row]:
        key, directory = {"pair": pair.id, "occurrence": 1}, pair.name or ""
        for name, stamp in self._stamps[directory].items():
            is_excluded = self._sync.options.exclude and self._is_file_excluded(pair, file_name(name))
            yield key | {"identity": name, "stamp": stamp, "doubt": "" if is_excluded else None}
        for name, reason in sorted(self._skipped[directory].items()):
            if f"{directory}/{name}" not in self._survey.unreadable:  # which is listed already
                self._sync.leave_out(pair, f"{name!r}: {reason}", is_lasting=True)
            yield key | {"identity": name, "doubt": ""}

    def _read_versions(self) -> Relation:
        sync = self._sync
        rows = [
            {"org": sync.org, "store": sync.store, "folder": each, "pair": pair.id}
            for pair in sync.active.values()
            for each in pair.folders
        ]
        scope, folders = Relation.of(rows, "org string, folder string"), Relation.of(rows, plan.FOLDERS).node
        state = sync.lookup.state.restricted(scope).restricted(Relation.of(rows[:1], "store string"))
        changes = sync.evaluator.cache_if_small(state.relation("changes")).node
        held = items.held_versions(changes, applied=store_state.readable_content(state))
        pending = pending_items.changes(sync.lookup, sync.org, sync.store, folder=[row["folder"] for row in rows])
        return sync.evaluator.run(plan.versions(plan.history(changes, pending, held=held, folders=folders), folders=folders))

    def _hashes(self, files: Relation) -> Iterator[Row]:
        for done, row in enumerate(self._sync.evaluator.records(files, ["pair", "identity"]), 1):
            content = self._read(row)
            yield row | ({"hash": content[1]} if content else {"doubt": ""})
            self._sync.reports.progress(done, files.estimated_rows)

    def _read(self, row: Row, digest: str | None = None) -> tuple[bytes, str, str] | None:
        sync, pair = self._sync, self._sync.active[row["pair"]]
        sync.renew()
        try:
            return self._disk.read(pair.name or "", row["identity"], row["stamp"], digest)
        except OSError as error:
            sync.leave_out(pair, f"{row['identity']!r}: {error.strerror}")
            return None

    def _file_names(self, contents: Relation) -> Iterator[Row]:
        """Name the files as an export does. One that lost a conflict, or whose name is taken, gets a suffix."""
        sync = self._sync
        ordered = sync.evaluator.records(contents, ["pair", "is_loser", "rank", "name", "hash"])
        for id, rows in groupby(ordered, lambda row: row["pair"]):
            pair = sync.active[id]
            taken = {next(file_names(unescape_name(each), "", is_directory=True)) for each in pair.subfolders}
            for row in rows:
                candidates = file_names(unescape_item_name(row["name"]), row["label"], is_loser=row["is_loser"])
                taken.add(name := next(each for each in candidates if each not in taken))
                yield row | {"identity": item_name(name), "is_excluded": self._is_file_excluded(pair, name)}

    def _is_file_excluded(self, pair: Pair, name: bytes) -> bool:
        """Test both paths of a pair, which differ while a rename has not traveled."""
        paths = {pair.path, self.path(pair.name) if pair.name and self._sync.options.exclude else pair.path}
        return any(self.is_excluded((*path, escape_name(decoded(name)))) for path in paths)

    def prepare(self, actions: Relation, totals: Mapping[str, Counter[str]]) -> None:
        """Advance the marker before anything is recorded that an earlier copy of the tree lacks."""
        if self._sync.options.reset or any(totals[step] for step in SyncAction if step not in (SyncAction.NONE, SyncAction.WAIT)):
            self._begin_changes()
        self._outdated = self._sync.lookup.values(actions, "pair", action=SyncAction.WRITE, stamp=Contains(":"))
        if self._sync.options.pulls:
            self._sync.prepare_posts(totals[SyncAction.POST])
        for pair, amount in totals[SyncAction.KEEP].items():
            logger.warning(
                "The directory %r has %s that was deleted from %s. Such a file is neither pulled nor removed until it is edited.",
                self._sync.active[pair].name, counted(amount, "file"), self._sync.label(self._sync.active[pair].path),
            )  # fmt: skip

    def submit(self, actions: Relation) -> None:
        """Read the new and changed files again, and submit them."""
        sync = self._sync
        changed = sync.lookup.where(actions, action=(SyncAction.POST, SyncAction.MODIFY))
        rows = sync.evaluator.records(plan.with_recorded_versions(changed.node, versions=self._versions.node), decisions.KEY)
        self._edits.submit(rows, lambda row: (content[0], content[2]) if (content := self._read(row, row["hash"])) else None)

    def items_to_delete(self, row: Row) -> Sequence[Row]:
        """Split a conflict first, so that its other files stay."""
        return self._edits.items(row)

    def create(self, path: FolderPath) -> tuple[str, Container]:
        """Create a directory."""
        name = self._name(path)
        self._begin_changes()
        with _as_refusal():
            self._disk.make_directory(name)
        return name, self._container(name)

    def write(self, actions: Relation) -> None:
        """Write files, in batches that share their commits."""
        sync = self._sync
        writable = sync.lookup.where(actions, pair=[pair.id for pair in sync.active.values() if pair.name])
        writes = sync.evaluator.run(plan.writes(writable.node, named=self._named.node))
        batch: list[tuple[Row, bytes]] = []
        size = 0
        for done, (row, body) in enumerate(with_bodies_in_any_order(sync, writes, ["pair", "identity"]), 1):
            if body is None:
                sync.leave_out(sync.active[row["pair"]], f"{row['identity']!r}: {UNREADABLE}")
            else:
                batch.append((row | {"uid": None}, body))
                size += len(body)
            if size >= limits.MAX_BYTES or len(batch) >= BATCH_FILES or done == writes.count:
                self._write_batch(batch)
                sync.reports.progress(done, writes.estimated_rows)
                batch, size = [], 0

    def _write_batch(self, batch: list[tuple[Row, bytes]]) -> None:
        sync, written = self._sync, []
        sync.intend([row for row, _ in batch], stamp=None)  # the stamp is that of the file to replace
        bodies = {(row["pair"], row["identity"]): body for row, body in batch}

        def write(directory: int, row: Row) -> None:
            body = bodies[row["pair"], row["identity"]]
            row["stamp"] = disk.write(directory, file_name(row["identity"]), body, row["mtime_ns"], row["stamp"])

        for row in change_files(sync, self._disk, [row for row, _ in batch], write):
            pair = sync.active[row["pair"]]
            self._stamps[pair.name or ""][row["identity"]] = row["stamp"]
            sync.count(pair.path, "pushed")
            written.append(row)
        sync.record(written)

    def remove(self, pair: Pair, rows: Sequence[Row]) -> Iterator[Row]:
        """Remove the files that are still as they were found."""

        def remove(directory: int, row: Row) -> None:
            disk.remove(directory, file_name(row["identity"]), row["stamp"])

        for row in change_files(self._sync, self._disk, rows, remove):
            del self._stamps[pair.name or ""][row["identity"]]
            yield row

    def remove_container(self, name: str) -> None:
        """Remove a directory, unless it has entries, even excluded ones."""
        with _as_refusal():
            self._disk.remove_directory(name)

    def conclude(self, pair: Pair) -> Container | None:
        """Return the listing with this pass's changes. The match by content ends once it has dealt with every file."""
        options = self._sync.options
        if options.pulls and not pair.needs_retry and (options.pushes or pair.id not in self._outdated):
            pair.first_new = MATCHED
        return self._container(pair.name or "")

    def finish(self) -> None:
        """Advance the marker again, because a copy that was made during the pass has only some of its changes."""
        if self._has_changes:
            self._marker.advance()

    def wait(self, seconds: float) -> bool:
        """Wait for an event, or until a scan is due."""
        assert self._events is not None
        return self._events.wait(seconds)

    def close(self) -> None:
        """Stop listening for events."""
        if self._events:
            self._events.close()


@contextmanager
def _as_refusal() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise TargetRefusedError(error.strerror) from error
