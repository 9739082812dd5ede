"""Fetch the messages that have no record, post or record them, and decide about the others."""

from __future__ import annotations

import hashlib
import logging
import time
from array import array
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator
from datetime import UTC, datetime
from itertools import groupby
from operator import itemgetter
from typing import cast

import pyarrow as pa
from pyspark.sql import DataFrame

from pfspark.errors import ImapError, ImapRefusedError
from pfspark.mail import delivery
from pfspark.mail.batching import batched
from pfspark.mail.identity import identify
from pfspark.mail.mime import parse_headers
from pfspark.mail.posts import Import, bodies, edits
from pfspark.mail.rows import MAIL_SCHEMA
from pfspark.model.constants import MAX_SYNC_DELETIONS, MappingKind
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted
from pfspark.query.syncs.imap_mapping import Recorded
from pfspark.spark.data import limits
from pfspark.spark.data.relation import Relation
from pfspark.sync.imap import plan
from pfspark.sync.imap.copies import read_copies
from pfspark.sync.imap.mailboxes import Mailboxes
from pfspark.sync.imap.messages import Fetched, arrival_of
from pfspark.sync.records import Tombstone
from pfspark.sync.tree import decisions
from pfspark.sync.tree.decisions import Decision, SyncAction
from pfspark.sync.tree.mass_loss import Absences, track_emptying
from pfspark.sync.tree.survey import Pair
from pfspark.sync.tree.sync_pass import SyncPass

logger = logging.getLogger(__name__)

BATCH_MESSAGES = 10_000

WINDOW_STEP = 1000
"""A server that shows only the newest mail of a mailbox, as Gmail and Yahoo can, shows a multiple of this number."""
_WINDOW = "the server may show only the newest %d emails. If it does, lift that limit or omit --delete"
_EMPTIED = "the server has lost all mapped mail at once"
_POST_SCHEMA = MAIL_SCHEMA.append(pa.field("edit_id", pa.string()))


class Pull:
    """Reads the active mailboxes. A sync that only pushes also does, so that it appends no mail that the server has.

    Attributes:
        copies: The `items.copies` of their folders.
        unreadable: The `size_stamp` of the messages that could not be fetched, by pair.
        handled_until: For each pair, the UID below which no new message is left to pull.
    """

    def __init__(self, sync: SyncPass, mailboxes: Mailboxes, unread: Collection[str]) -> None:
        """Mail may have been moved to the `unread` mailboxes."""
        self._sync, self._mailboxes, self._unread = sync, mailboxes, {*unread}
        self._doubts: list[JsonRecord] = []
        self._kept = Counter[str]()
        self.unreadable = defaultdict[str, set[str | None]](set)
        self.handled_until: dict[str, int] = {}

    def run(self, readmitted: Collection[str]) -> None:
        """Fetch and commit in batches. The `readmitted` pairs were excluded until now, so what they lack was not deleted."""
        sync, evaluator = self._sync, self._sync.evaluator
        listing, records = plan.listing_of(self._listings()), sync.records(sync.active)
        self.copies = copies = read_copies(sync)
        links = evaluator.run(plan.links(records.node, listing=listing.node))
        lost = sync.lost(evaluator.run(plan.without_item(links.node, copies=copies.node)))
        to_repost = lost if sync.options.sends else Relation.empty(lost.columns)
        unrecorded = evaluator.run(plan.unrecorded(listing.node, links=links.node, lost=to_repost.node))
        self._links = evaluator.run(decisions.except_records(links.node, others=lost.node))
        if not unrecorded.is_empty:
            self._intentions = sync.lookup.where(records, "stamp", "identity", recorded=Recorded.INTENDED)
            self._pull(unrecorded)
        if self._unread:
            cause = f"the mail may have been moved to the mailbox {min(self._unread)!r}, which is not synchronized"
            self._doubts.append({"doubt": f"{cause}. Fix that, or exclude it"})
        listed = [pair.id for pair in sync.active.values() if not pair.is_unlisted]
        if len(listed) < len(sync.active):  # what the other mailboxes lack is unknown
            self._links, copies = (sync.lookup.where(each, pair=listed) for each in (self._links, copies))
        self._listed_copies = copies
        if readmitted:
            absent = evaluator.run(plan.absent(sync.lookup.where(self._links, pair=readmitted).node))
            self._links = sync.discard(absent, among=self._links)
        self._check_emptied()

    def decisions(self) -> DataFrame:
        """Return the decisions about the messages that `run` has not posted."""
        found = plan.found(self._links.node, doubts=Relation.of(self._doubts, plan.DOUBTS).node)
        return decisions.decide(plan.unposted(self._links.node), found, self._listed_copies.node)

    def arrivals(self) -> DataFrame:
        """Return the content of the messages that `run` has fetched."""
        return plan.arrivals(self._links.node)

    def _check_emptied(self) -> None:
        """Hold the deletions of a server that has lost all its mail. A push without deletions appends that mail again."""
        sync, options, links = self._sync, self._sync.options, self._links
        rows = sync.evaluator.records(plan.losses(links.node, copies=self._listed_copies.node), ["pair"])
        bounds = track_emptying(sync, [Absences(**row) for row in rows])
        highest = Relation.of(({"pair": pair, "highest_uid": bound} for pair, bound in bounds.items()), plan.BOUNDS)
        deletes = options.delete and options.sends
        if bounds and options.receives and not deletes:
            gone = sync.evaluator.run(plan.gone(links.node, bounds=highest.node))
            amount = counted(gone.estimated_rows, "mapped email")
            logger.warning("The server has lost all %s at once, so it is refilled.", amount)
            self._links = sync.discard(gone, among=links)
            sync.mapping.write(Tombstone(MappingKind.VANISHED, pair) for pair in bounds)
        elif options.limit <= MAX_SYNC_DELETIONS:
            for pair in bounds:
                sync.active[pair].suspicion = _EMPTIED

    def _listings(self) -> dict[str, array[int]]:
        listings = {}
        for pair in self._sync.active.values():
            if pair.name is None:
                continue
            if (uids := self._mailboxes.uids(pair.name)) is None:
                self._give_up(pair, self._mailboxes.unlisted[pair.name])
            else:
                listings[pair.id] = uids
                self.handled_until[pair.id] = self._mailboxes.statuses[pair.name].uid_next
                if uids and len(uids) % WINDOW_STEP == 0:
                    self._doubts.append({"doubted_pair": pair.id, "below_uid": min(uids), "doubt": _WINDOW % len(uids)})
        return listings

    def _give_up(self, pair: Pair, reason: str) -> None:
        self._sync.leave_out(pair, f"the mailbox {pair.name!r} cannot be read: {reason}")
        self._unread.add(pair.name or "")
        pair.is_unlisted = True
        self.handled_until.pop(pair.id, None)

    def _pull(self, unrecorded: Relation) -> None:
        sync, done = self._sync, 0
        if sync.options.sends:
            sync.prepare_posts(sync.lookup.values(unrecorded, "pair"))
        for batch in batched(
            self._messages(unrecorded), lambda each: len(each["raw"]), limits.MAX_BYTES, BATCH_MESSAGES, salvages=(ImapError,)
        ):
            self._commit(batch)
            sync.reports.progress(done := done + len(batch), unrecorded.estimated_rows)
            batch.clear()
        for pair, amount in self._kept.items():
            logger.warning(
                "The mailbox %r has %s that was deleted from %s. Such mail is neither pulled nor expunged.",
                sync.active[pair].name, counted(amount, "email"), sync.label(sync.active[pair].path),
            )  # fmt: skip

    def _messages(self, unrecorded: Relation) -> Iterator[JsonRecord]:
        sync = self._sync
        for page in sync.evaluator.pages(unrecorded, ["pair", "uid"]):
            for id, rows in groupby(page.to_pylist(), itemgetter("pair")):
                pair, is_lost = sync.active[id], {row["uid"]: row["is_lost"] for row in rows}
                assert pair.name is not None
                flagged = self._mailboxes.statuses[pair.name].flagged
                self._postpone(pair, flagged & is_lost.keys())
                uids = [] if pair.is_unlisted else [uid for uid in is_lost if uid not in flagged]
                try:
                    for message in self._mailboxes.server.fetch(pair.name, pair.token, uids):
                        sync.renew()
                        if (raw := message.raw) is None:
                            self._report(pair, message)
                            continue
                        yield {
                            "pair": id, "uid": message.uid, "raw": raw, "delivery": message.delivery, "stamp": message.stamp,
                            "hash": hashlib.sha256(raw).hexdigest(), "identity": identify(raw), "folder_name": pair.folder_name,
                            "is_new": message.uid >= pair.first_new or is_lost[message.uid],
                        }  # fmt: skip
                except ImapRefusedError as error:
                    self._give_up(pair, error.response)

    def _postpone(self, pair: Pair, uids: Collection[int]) -> None:
        self.handled_until[pair.id] = min([self.handled_until.get(pair.id, 0), *(uid for uid in uids if uid >= pair.first_new)])

    def _report(self, pair: Pair, message: Fetched) -> None:
        place = f"UID {message.uid} of the mailbox {pair.name!r}"
        if message.is_unreadable or self._sync.options.sends:
            self._sync.leave_out(pair, f"{place}: {message.problem}", is_lasting=not message.is_unreadable)
        if message.is_unreadable:
            self._postpone(pair, [message.uid])
            self.unreadable[pair.id].add(message.stamp)
            doubt = f"the mail may have been moved to {place}, which cannot be read"
            self._doubts.append({"arrival": message.stamp and arrival_of(message.stamp), "doubt": doubt})

    def _commit(self, batch: list[JsonRecord]) -> None:
        """Commit the records, then the bodies and edits. After an interruption, the next pass finds that the edits are lost.

        It could not find that if an earlier edit had the same original ID, so such a message is recorded last.
        """
        sync, evaluator, links, copies = self._sync, self._sync.evaluator, self._links.node, self.copies.node
        aliases = self._intentions
        if not all(message["is_new"] for message in batch):  # an earlier pairing of the mailbox may have appended them
            aliases = sync.lookup.where(sync.mapping.stored, "stamp", "identity")
        fetched = plan.as_appended(Relation.of(batch, plan.FETCHED).node, aliases=aliases.node, copies=copies)
        assigned = evaluator.run(plan.assign(fetched, links=links, copies=copies)).node
        attempts = sync.store.attempts(evaluator.run(plan.new_ids(assigned)).node)
        shown = plan.with_former(plan.of_keys(copies, keys=assigned), assigned=assigned, attempts=attempts)
        decided = decisions.decide(plan.of_keys(links, keys=assigned), assigned, shown)
        rows = evaluator.records(plan.with_edit_ids(decided, assigned=assigned, attempts=attempts), ["pair", "uid"])
        posts, recorded = [], []
        for message, row in zip(sorted(batch, key=itemgetter("pair", "uid")), rows, strict=True):
            is_posted = row["action"] == SyncAction.POST
            if is_posted:
                posts.append((message, row["next_id"]))
                # A sync that only pushes submits nothing. A later pull finds no edit with the next ID, and posts the mail.
                row["edit_id"] = row["original_id" if sync.options.sends else "next_id"]
            if row["action"] == SyncAction.KEEP:
                self._kept[row["pair"]] += 1
            if row["action"] != SyncAction.NONE:
                state = Recorded.KEPT if row["action"] == SyncAction.KEEP else Recorded.SYNCHRONIZED
                flags = {"is_present": True, "is_earlier": False, "is_posted": is_posted}
                recorded.append(row | flags | {"kind": MappingKind.MESSAGE, "recorded": state})
        sync.record(cast(Decision, row) for row in recorded if not row["is_posted"] or row["next_id"] == row["original_id"])
        if posts and sync.options.sends:
            self._post(posts)
        sync.record(cast(Decision, row) for row in recorded if row["is_posted"] and row["next_id"] != row["original_id"])
        self._links = self._links.union(Relation.of(recorded, plan.LINKS))
        if self._links.rows is None:  # the driver keeps no more than the cache limits allow
            self._links = evaluator.move_to_executors(self._links)

    def _post(self, posts: list[tuple[JsonRecord, str]]) -> None:
        sync, now, rows = self._sync, datetime.now(UTC), []
        amounts = Counter(message["pair"] for message, _ in posts)
        for pair, amount in amounts.items():
            sync.count(sync.active[pair].path, "pulled", amount)
        if sync.options.dry_run:
            return
        numbers = {pair: number for number, pair in enumerate(amounts)}
        for position, (message, edit_id) in enumerate(posts):
            rows.append(
                {
                    **parse_headers(message["raw"])._asdict(),
                    **dict(zip(delivery.PROPERTIES, message["delivery"].encoded(), strict=True)),
                    "no": numbers[message["pair"]], "position": position, "edit_id": edit_id, "raw": message["raw"],
                    "sha256": message["hash"], "size": len(message["raw"]),
                }
            )  # fmt: skip
        mails, folders = pa.Table.from_pylist(rows, _POST_SCHEMA), (sync.active[pair].folders[0] for pair in numbers)
        targets = tuple((folder, sync.post_time(folder)) for folder in folders)
        posting = Import(sync.store.org, sync.store.name, targets, (time.time_ns(),) * len(numbers), now)
        sync.submit(pa.Table.from_batches(edits(mails.to_batches(), posting)), bodies(mails, now))
