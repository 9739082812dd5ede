"""Append the mail that the server lacks."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from itertools import groupby
from typing import Any

from pfspark.errors import ImapRefusedError
from pfspark.mail.delivery import Delivery
from pfspark.mail.writing import Message
from pfspark.model.constants import MappingKind
from pfspark.spark.relation import Relation
from pfspark.sync.imap.connection import COMMAND_BYTES, COMMAND_UIDS
from pfspark.sync.imap.contents import UNREADABLE, envelope_of, item_label, with_bodies
from pfspark.sync.imap.messages import Outgoing, outgoing
from pfspark.sync.pairing import Pairing
from pfspark.sync.session import Pair, Session

logger = logging.getLogger(__name__)

COMMIT_MESSAGES = 5_000
"""How many appended messages the mapping may lack. After an interruption, the next sync fetches them to match them."""

Entry = tuple[dict[str, Any], Outgoing]


def push(session: Session, pairing: Pairing, pushes: Relation, progress: Callable[[int, int], object]) -> None:
    """Create the missing mailboxes, and append the `imap_plan.pushes` in the order in which they were posted."""
    pairs, lookup = pairing.pairs, session.context.current()
    if session.options.dry_run:
        for row in lookup.records(pushes, "id"):
            session.count(pairs[row["id"]].path, "pushed")
        return
    with_mail = lookup.values(pushes, "id")
    refusals = _create_mailboxes(session, pairing, with_mail)
    appended: list[dict[str, Any]] = []
    done = 0
    bodies = with_bodies(session, pushes, ["id", "posted_us", "received", "item", "identity", "occurrence"])
    for mapping, group in groupby(bodies, lambda each: each[0]["id"]):
        pair = pairs[mapping]
        if mapping in refusals:
            identities = [row["identity"] for row, _ in group]
            session.unpushed.update(identities)
            session.report(pair.path, refusals[mapping], len(identities))
            continue
        for entries in _commands(session, pair, group):
            session.renew()
            appended += _append(session, pair, entries)
            progress(done := done + len(entries), pushes.estimated_rows)
            if len(appended) >= COMMIT_MESSAGES:
                session.map_messages(pairs, appended)
                appended = []
    session.map_messages(pairs, appended)


def _create_mailboxes(session: Session, pairing: Pairing, with_mail: set[str]) -> dict[str, str]:
    """Create mailboxes, parents first. Return the reason for each that has mail and that the server refuses."""
    missing = [pair for pair in pairing.pairs.values() if pair.mailbox is None]
    wanted = [pair for pair in missing if pair.id in with_mail or not pairing.is_container(pair.path)]
    refusals = {}
    for pair in sorted(wanted, key=lambda pair: pair.path):
        try:
            pairing.create_mailbox(pair)
        except ImapRefusedError as error:
            refusals[pair.id] = f"the server refused the mailbox {session.names.mailbox(pair.path)!r}: {error.response}"
            if pair.id not in with_mail:
                session.report(pair.path, refusals[pair.id])
    session.mapping.write(MappingKind.MAILBOX, (session.mailbox_row(pair) for pair in wanted if pair.mailbox))
    return refusals


def _commands(session: Session, pair: Pair, bodies: Iterable[tuple[dict[str, Any], bytes | None]]) -> Iterator[list[Entry]]:
    """Yield the messages for each APPEND command."""
    limit = COMMAND_UIDS if session.server.supports("MULTIAPPEND") else 1
    entries: list[Entry] = []
    size = 0
    for row, body in bodies:
        if body is None:
            session.unpushed.add(row["identity"])
            session.report(pair.path, f"{item_label(row)}: {UNREADABLE}")
            continue
        message = Message(row["name"], envelope_of(row), body, Delivery.of(row))
        entries.append((row, outgoing(message, datetime.fromtimestamp(row["posted_us"] // 10**6, UTC))))
        size += len(body)
        if len(entries) >= limit or size >= COMMAND_BYTES:
            yield entries
            entries, size = [], 0
    if entries:
        yield entries


def _append(session: Session, pair: Pair, entries: list[Entry]) -> list[dict[str, Any]]:
    """Append messages, and return their rows for the mapping. Without UIDs there are none, and the next sync matches them."""
    assert pair.mailbox is not None
    try:
        uids = session.server.append(pair.mailbox, pair.uid_validity, [message for _, message in entries])
    except ImapRefusedError as error:
        if len(entries) == 1:
            return _after_refusal(session, pair, entries[0], error.response)
        logger.info("Appending %d messages in halves, because the server refused them: %s", len(entries), error.response)
        half = len(entries) // 2
        return _append(session, pair, entries[:half]) + _append(session, pair, entries[half:])
    session.count(pair.path, "pushed", len(entries))
    if uids is None:
        return []
    session.open(pair)
    stamps = session.server.stamps(uids)
    return [{**row, "uid": uid, "stamp": stamps.get(uid)} for (row, _), uid in zip(entries, uids, strict=True)]


def _after_refusal(session: Session, pair: Pair, entry: Entry, response: str) -> list[dict[str, Any]]:
    """Append a refused message without its keywords, whose length and number servers limit, or report it."""
    row, message = entry
    system_flags = [flag for flag in message.flags if flag.startswith("\\")]
    if system_flags == message.flags:
        session.unpushed.add(row["identity"])
        session.report(pair.path, f"{item_label(row)}: the server refused it: {response}")
        return []
    logger.warning("Pushing %s of %s without its keywords: %s", item_label(row), session.label(pair.path), response)
    return _append(session, pair, [(row, message._replace(flags=system_flags))])
