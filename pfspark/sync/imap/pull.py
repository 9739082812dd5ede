"""Fetch the messages that the mapping lacks, match them with items, and post the others."""

from __future__ import annotations

import hashlib
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from itertools import groupby
from operator import itemgetter
from typing import Any

import pyarrow as pa

from pfspark import mail
from pfspark.lake.edit_writer import append_edits
from pfspark.lake.submission import duplicates
from pfspark.mail import delivery
from pfspark.mail.identity import identify
from pfspark.mail.mime import parse_headers
from pfspark.mail.rows import MAIL_SCHEMA
from pfspark.model.units import counted
from pfspark.spark import limits
from pfspark.spark.relation import Relation
from pfspark.sync.imap import plan as imap_plan
from pfspark.sync.session import Pair, Session

logger = logging.getLogger(__name__)

BATCH_MESSAGES = 10_000
BATCH_BYTES = limits.MAX_BYTES

_POST_SCHEMA = MAIL_SCHEMA.append(pa.field("edit_id", pa.string())).append(pa.field("is_first", pa.bool_()))


class Pull:
    """Maps the unmapped messages. A sync that only pushes also does, so that it appends no mail that the server has.

    Attributes:
        links: The `imap_plan.LINKS`, including those of the batches so far.
    """

    def __init__(self, session: Session, pairs: dict[str, Pair], copies: Relation, links: Relation) -> None:
        self._session, self._pairs, self._copies, self.links = session, pairs, copies, links
        self._targets: dict[str, tuple[str, datetime]] = {}
        self._held = Counter[str]()

    def run(self, listing: Relation, progress: Callable[[int, int], object]) -> None:
        """Fetch and commit in batches. Each commits the bodies, then the edits, then the mapping."""
        session, evaluator = self._session, self._session.evaluator
        known = self._without_lost()
        if session.options.pulls:
            self.links = known
        results = evaluator.run_all(
            {
                "unmapped": imap_plan.except_messages(listing.node, keys=self.links.node),
                "counts": imap_plan.present_counts(known.node),
                "removed": imap_plan.removed(self.links.node, copies=self._copies.node),
            }
        )
        for row in evaluator.records(results["counts"], ["id"]):
            session.count(self._pairs[row["id"]].path, "known", row["messages"])
        unmapped, done = results["unmapped"], 0
        if session.options.pulls and not session.options.dry_run:  # before there are many pending edits to search
            for mapping in session.context.current().values(unmapped, "id"):
                folder = self._pairs[mapping].folders[0]
                self._targets[mapping] = folder, session.context.default_time(session.org, session.store, folder)
        for batch in self._batches(unmapped):
            self._commit(batch, results["removed"])
            progress(done := done + len(batch), unmapped.estimated_rows)
            batch.clear()
        for mapping, amount in self._held.items():
            logger.warning(
                "The mailbox %r has %s that was deleted from %s. Such mail is neither pulled nor expunged.",
                self._pairs[mapping].mailbox, counted(amount, "email"), session.label(self._pairs[mapping].path),
            )  # fmt: skip

    def _without_lost(self) -> Relation:
        """Return the links without the messages that the lake should have but does not."""
        session, evaluator = self._session, self._session.evaluator
        orphans = evaluator.run(imap_plan.without_item(self.links.node, copies=self._copies.node))
        if orphans.is_empty:
            return self.links
        lost = imap_plan.never_posted(orphans.node, attempts=duplicates.attempts(session.context, session.org, orphans.node))
        return evaluator.run(imap_plan.except_messages(self.links.node, keys=lost))

    def _batches(self, unmapped: Relation) -> Iterator[list[dict[str, Any]]]:
        batch: list[dict[str, Any]] = []
        size = 0
        for message in self._messages(unmapped):
            batch.append(message)
            size += message["size"]
            if size >= BATCH_BYTES or len(batch) >= BATCH_MESSAGES:
                yield batch
                batch, size = [], 0
        if batch:
            yield batch

    def _messages(self, unmapped: Relation) -> Iterator[dict[str, Any]]:
        session = self._session
        for page in session.evaluator.pages(unmapped, ["id", "uid"]):
            for mapping, rows in groupby(page.to_pylist(), itemgetter("id")):
                pair = self._pairs[mapping]
                session.open(pair)
                for uid, raw, delivered, stamp, problem in session.server.fetch([row["uid"] for row in rows]):
                    session.renew()
                    if raw is not None:
                        yield {
                            "id": mapping, "uid": uid, "raw": raw, "size": len(raw), "delivery": delivered, "stamp": stamp,
                            "hash": hashlib.sha256(raw).hexdigest(), "identity": identify(raw),
                            "is_new": uid >= pair.first_new_uid, "folder_name": pair.folder_name,
                        }  # fmt: skip
                    elif session.options.pulls:
                        session.report(pair.path, f"UID {uid} of the mailbox {pair.mailbox!r}: {problem}")

    def _commit(self, batch: list[dict[str, Any]], removed: Relation) -> None:
        session, evaluator = self._session, self._session.evaluator
        fetched = Relation.of(batch, imap_plan.FETCHED)
        assigned = evaluator.run(
            imap_plan.assign(fetched.node, links=self.links.node, copies=self._copies.node, removed=removed.node)
        )
        new_ids = evaluator.run(imap_plan.new_ids(assigned.node))
        attempts = duplicates.attempts(session.context, session.org, new_ids.node)
        plan = evaluator.records(imap_plan.with_edit_ids(assigned.node, attempts=attempts), ["id", "uid"])
        posts, counts = [], Counter[tuple[str, str]]()
        for message, row in zip(sorted(batch, key=itemgetter("id", "uid")), plan, strict=True):
            unsubmitted = None if session.options.pulls else row["edit_id"]  # a later pull finds no such edit, and posts the mail
            message.update(
                occurrence=row["occurrence"],
                edit_id=unsubmitted or row["original_id"],
                is_held=row["is_held"],
                is_present=True,
                is_earlier=False,
            )
            self._held.update([row["id"]] * row["is_held"])
            if row["edit_id"] is None:
                counts[row["id"], "known"] += 1
            elif session.options.pulls:
                counts[row["id"], "pulled"] += 1
                posts.append((message, row["edit_id"]))
        if posts and not session.options.dry_run:
            self._post(posts)
        session.map_messages(self._pairs, batch)
        for (mapping, name), amount in counts.items():
            session.count(self._pairs[mapping].path, name, amount)
        self.links = self.links.union(Relation.of(batch, imap_plan.LINKS))
        if self.links.rows is None:  # the driver keeps no more than the cache limits allow
            self.links = evaluator.spilled(self.links)

    def _post(self, posts: list[tuple[dict[str, Any], str]]) -> None:
        session, now, rows = self._session, datetime.now(UTC), []
        firsts: dict[str, int] = {}
        numbers = {mapping: number for number, mapping in enumerate(self._targets)}
        for position, (message, edit_id) in enumerate(posts):
            rows.append(
                {
                    **parse_headers(message["raw"])._asdict(),
                    **dict(zip(delivery.PROPERTIES, message["delivery"].encoded(), strict=True)),
                    "no": numbers[message["id"]], "position": position, "edit_id": edit_id, "raw": message["raw"],
                    "sha256": message["hash"], "size": message["size"],
                    "is_first": firsts.setdefault(message["hash"], position) == position,
                }
            )  # fmt: skip
        mails = pa.Table.from_pylist(rows, _POST_SCHEMA)
        posting = mail.Import(session.org, session.store, tuple(self._targets.values()), (time.time_ns(),) * len(numbers), now)
        edits = pa.Table.from_batches(mail.edits(mails.to_batches(), posting))
        append_edits(session.context, edits, bodies=mail.bodies(mails, now))
