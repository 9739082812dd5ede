"""Warnings about local posts and modifications that were discarded because another store deleted their folder."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import count
from typing import Any, cast

from pfspark import cntext
from pfspark.errors import LakeError
from pfspark.lake.context import LakeContext
from pfspark.model.command_lines import run
from pfspark.model.constants import HIERARCHY, Action, Entry, Reason, ReplicaStatus
from pfspark.model.keys import FOLDER_KEY, REPLICA_KEY
from pfspark.model.units import counted
from pfspark.query.folders import folder_refs
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.items import lost_posts, refused_posts
from pfspark.query.lookup import Lookup
from pfspark.replication.hosts.polling import READ_ERRORS
from pfspark.replication.loading import load_state
from pfspark.replication.round_result import RoundResult
from pfspark.replication.state import ReplicationState
from pfspark.rules import state as state_rules
from pfspark.rules import status
from pfspark.spark.data.relation import Relation
from pfspark.storage.failures import short_cause
from pfspark.storage.rounds import cursors
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

logger = logging.getLogger(__name__)

Row = Mapping[str, Any]


def warn_about_lost_posts(context: LakeContext, result: RoundResult) -> None:
    """Log a warning for each deleted folder in which a committed round discarded items that the deleting store had not seen."""
    if result.round is None or result.state is None:
        return
    try:
        if _may_have_discarded(Lookup(result.state), result.outputs):
            snapshot = context.tables.snapshot()
            posts = _discarded(snapshot, result.state, result.outputs)
            for org in () if posts.is_empty else sorted(result.turns):
                _Report(context, snapshot, result.state, org).warn(posts)
    except Exception as error:  # the round is committed, so no failure here may be reported as the round's
        logger.warning(
            "Round %d is committed, but it could not be checked for items lost with a deleted folder: %s. "
            "See `pfspark log edits` for deletions, and use `pfspark folder recover` to copy their items.",
            result.round, short_cause(error),
        )  # fmt: skip


def _may_have_discarded(lookup: Lookup, outputs: Mapping[str, Relation]) -> bool:
    """Return whether a round erased a replica while a hierarchy changed, or refused an edit because of a deletion."""
    if "hierarchy" in outputs and lookup.exists(outputs["replicas"], standing=ReplicaStatus.ERASED):
        return True
    actions = Action.POST, Action.UPSERT, Action.MODIFY, Action.UNDELETE, Action.CREATE_FOLDER
    return lookup.exists(outputs["receipts"], reason=Reason.FOLDER_DELETED, type=actions)


def _discarded(snapshot: Snapshot, state: ReplicationState, outputs: Mapping[str, Relation]) -> Relation:
    """Return the item versions that a round with these `outputs` discarded because their folder was deleted."""
    evaluator, replicas = state.evaluator, outputs["replicas"].node
    edits = refused_posts.refused_edits(evaluator, snapshot, outputs["receipts"])
    changes = evaluator.matching(
        snapshot.relation("changes", cache=True), evaluator.run(lost_posts.affected_folders(replicas, edits.node))
    )
    refused = refused_posts.as_versions(edits.node, changes=changes.node)
    return evaluator.run(lost_posts.discarded(changes.node, refused, replicas=replicas, folders=state.node("hierarchy")))


class _Report:
    """The warnings of one organization after one round."""

    def __init__(self, context: LakeContext, snapshot: Snapshot, state: ReplicationState, org: str) -> None:
        self._context, self._snapshot, self._org = context, snapshot, org
        self._lookup, self._evaluator, self._names = Lookup(state), state.evaluator, FolderNames(state, org)
        self._hosts = context.hosts(org)
        self._copy_names: set[str] = set()

    def warn(self, discarded: Relation) -> None:
        """Log a warning for each folder with `discarded` versions that no deleting store had seen."""
        posts = self._lookup.where(discarded, org=self._org)
        deletions = self._deletions(self._evaluator.records(lost_posts.replicas_of(posts.node), REPLICA_KEY))
        by_host: dict[str | None, list[Row]] = defaultdict(list)
        for deletion in deletions:
            by_host[self._peer_of(deletion["deleter"])].append(deletion)
        for host, rows in by_host.items():
            try:
                posts = self._unseen_at(host, rows, posts)
            except READ_ERRORS as error:
                logger.info("Comparing times, because the state of the deleting store cannot be read: %s", short_cause(error))
                posts = self._unseen(posts, rows, ReplicationState(self._evaluator.session), last_read=None)
        deleters: dict[str, set[str]] = defaultdict(set)
        for deletion in deletions:
            deleters[deletion["folder"]].add(deletion["deleter"])
        for row in self._evaluator.records(lost_posts.per_folder(posts.node), FOLDER_KEY):
            path = self._names.path(row["store"], row["folder"])
            logger.warning(
                "Folder %s was deleted at %s, which had not seen %s posted or modified here, such as %r. "
                "To recover the folder's items, %s.",
                path, " and ".join(sorted(deleters[row["folder"]])), counted(row["items"], "item"), row["example"],
                self._command(row["store"], row["folder"], path),
            )  # fmt: skip

    def _deletions(self, replicas: Iterable[Row]) -> list[Row]:
        """Return each replica with each change that deleted its folder or an ancestor."""
        keys = list(replicas)
        self._names.prefetch(key["folder"] for key in keys)
        below: dict[str, list[Row]] = defaultdict(list)
        for key in keys:
            for ancestor in self._names.ancestors(key["store"], key["folder"]):
                below[ancestor].append(key)
        return [
            {**key, **change, "deleter": cntext.split_label(change["origin"])[0], "deleted_at": change["made_at"]}
            for change in self._deleting_changes(self._snapshot, below)
            for key in below[change["object"]]
        ]

    def _deleting_changes(self, snapshot: Snapshot, folders: Iterable[str]) -> Iterable[Row]:
        return self._lookup.records(
            snapshot.relation("changes", cache=True), "object", "origin", "cn", "made_at", "round",
            org=self._org, folder=HIERARCHY, action=Action.DELETE_FOLDER, object=set(folders),
        )  # fmt: skip

    def _peer_of(self, store: str) -> str | None:
        """Return the host of a store, or None if it is local."""
        host = self._hosts.stores.get(store) if self._hosts else None
        return None if self._hosts is None or host == self._hosts.local else host

    def _unseen_at(self, host: str | None, deletions: Sequence[Row], posts: Relation) -> Relation:
        """Compare the posts with the state of the deleting stores, read from their lake as of the round before each deletion."""
        snapshot = self._snapshot if host is None else self._peer_snapshot(host)
        changes = self._deleting_changes(snapshot, (row["object"] for row in deletions))
        rounds = {(change["origin"], change["cn"]): change["round"] for change in changes}
        by_round: dict[int, list[Row]] = defaultdict(list)
        for row in deletions:
            if (row["origin"], row["cn"]) not in rounds:
                raise LakeError(f"Host {host} no longer has the deletion {row['origin']}:{row['cn']}")
            by_round[rounds[row["origin"], row["cn"]]].append(row)
        tables = cast(Tables, snapshot.tables)
        for number, rows in by_round.items():
            last_read = number - 1
            if host is not None and self._hosts is not None:
                cursor = cursors.peer_record(tables.snapshot(number).row.cursors, self._org, self._hosts.local).cursor
                last_read = cursor.round if cursor else 0
            before = load_state(tables.snapshot(number - 1), self._evaluator.materializer)
            posts = self._unseen(posts, rows, before.restricted(Relation.of(rows, "org string, folder string")), last_read)
        return posts

    def _peer_snapshot(self, host: str) -> Snapshot:
        assert self._hosts is not None
        for peer in self._context.runner.exchange.reader.read({self._org: self._hosts}, self._snapshot.row.cursors):
            if peer.host == host:
                if peer.snapshot is None or peer.error:
                    raise LakeError(str(peer.error))
                return peer.snapshot
        raise LakeError(f"Host {host} has no store in service")

    def _unseen(self, posts: Relation, deletions: Iterable[Row], before: ReplicationState, last_read: int | None) -> Relation:
        replicas = status.live_replicas(before.node("replicas"))
        applied = state_rules.ranges_of(state_rules.own_rows(before.node("state"), replicas=replicas), entry=Entry.APPLIED)
        rows = Relation.of(({**row, "last_read": last_read} for row in deletions), lost_posts.DELETIONS)
        return self._evaluator.run(lost_posts.unseen(posts.node, deletions=rows.node, replicas=replicas, applied=applied))

    def _command(self, store: str, folder: str, path: str) -> str:
        """Return the command that recovers a folder under a name that neither a folder nor another warning uses."""
        names = (f"{path.rpartition('/')[2]} recovered{f' {number}' if number > 1 else ''}" for number in count(1))
        lookup = self._context.current()
        name = next(
            each
            for each in names
            if each not in self._copy_names and not folder_refs.folders_at_path(lookup, self._org, store, each)
        )
        self._copy_names.add(name)
        org = ["--org", self._org] if len(self._context.organizations) > 1 else []
        return run("folder", "recover", folder, "--store", store, "--name", name, *org, "--lake", self._context.where)
