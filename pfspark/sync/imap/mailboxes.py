"""List the server's mailboxes, and find those whose mapping is still valid."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from pfspark.errors import ImapRefusedError
from pfspark.model.constants import MappingKind
from pfspark.spark.relation import Relation
from pfspark.sync.imap import plan as imap_plan
from pfspark.sync.session import Session

if TYPE_CHECKING:
    from pfspark.sync.imap.connection import Listing

logger = logging.getLogger(__name__)


@dataclass
class Mailboxes:
    """The server's side of a sync.

    Attributes:
        names: The mailboxes that are not excluded, including those that cannot hold messages.
        listings: The messages of each mailbox that could be read.
        unreadable: The mailboxes that could not. They and their folders are left as they are.
        mapped: The mapping's row for each mailbox whose UIDs are still valid, by its current name.
        excluded: The mapping's rows for mailboxes that are excluded or unreadable.
        invalid: The mapping's other rows for mailboxes.
        links: The `imap_plan.LINKS` of the mapping.
    """

    names: set[str] = field(default_factory=set)
    listings: dict[str, Listing] = field(default_factory=dict)
    unreadable: set[str] = field(default_factory=set)
    mapped: dict[str, dict[str, Any]] = field(default_factory=dict)
    excluded: list[dict[str, Any]] = field(default_factory=list)
    invalid: list[dict[str, Any]] = field(default_factory=list)
    links: Relation = field(default_factory=lambda: Relation.of((), imap_plan.LINKS))


def survey(session: Session) -> Mailboxes:
    """List the mailboxes and compare them with the mapping. Nothing is written."""
    names, found = session.names, Mailboxes()
    for mailbox, is_selectable in sorted(session.server.mailboxes(names).items()):
        if names.is_excluded(names.path(mailbox)):
            continue
        found.names.add(mailbox)
        try:
            if is_selectable:
                found.listings[mailbox] = session.server.listing(mailbox)
        except ImapRefusedError as error:
            found.unreadable.add(mailbox)
            session.report(names.path(mailbox), f"the mailbox {mailbox!r} cannot be read: {error.response}")
        session.renew()
    lookup = session.context.current()
    _match(session, found, [*lookup.records(session.mapping.rows, kind=MappingKind.MAILBOX, root=session.root_key)])
    if found.mapped:
        listed = listing_of({row["id"]: found.listings[mailbox] for mailbox, row in found.mapped.items()})
        rows = lookup.where(session.mapping.rows, id=[row["id"] for row in found.mapped.values()])
        found.links = session.evaluator.run(imap_plan.links(rows.node, listing=listed.node))
        _verify(session, found)
    return found


def listing_of(listings: Mapping[str, Listing]) -> Relation:
    """Return the `imap_plan.LISTING` of mailboxes, given by the IDs of their mappings."""
    tables = [
        pa.table({"id": pa.repeat(mapping, len(listing.uids)), "uid": pa.array(listing.uids, pa.int64())})
        for mapping, listing in listings.items()
    ]
    return Relation.of(pa.concat_tables(tables) if tables else (), imap_plan.LISTING)


def _match(session: Session, found: Mailboxes, rows: list[dict[str, Any]]) -> None:
    """Match each mapping with its mailbox: by name or, because a rename keeps it, by a unique UIDVALIDITY."""
    uses = Counter(listing.uid_validity for listing in found.listings.values())
    by_validity = {listing.uid_validity: name for name, listing in found.listings.items() if uses[listing.uid_validity] == 1}
    displaced = []
    for row in sorted(rows, key=lambda row: row["at"], reverse=True):
        mailbox, listing = row["mailbox"], found.listings.get(row["mailbox"])
        if mailbox in found.unreadable or session.names.is_excluded(session.names.path(mailbox)):
            found.excluded.append(row)
        elif listing and listing.uid_validity == row["uid_validity"] and mailbox not in found.mapped:
            found.mapped[mailbox] = row
        else:
            displaced.append(row)
    for row in displaced:
        mailbox = by_validity.get(row["uid_validity"])
        if mailbox and mailbox not in found.mapped and session.names.root not in (mailbox, row["mailbox"]):
            found.mapped[mailbox] = row
        else:
            found.invalid.append(row)


def _verify(session: Session, found: Mailboxes) -> None:
    """Give up each mapping whose UIDs denote other messages, although the UIDVALIDITY agrees."""
    mailboxes = {row["id"]: mailbox for mailbox, row in found.mapped.items()}
    for probe in session.evaluator.records(imap_plan.probes(found.links.node), ["id"]):
        mailbox = mailboxes[probe["id"]]
        listing, uid = found.listings[mailbox], probe["uid"]
        if probe["highest_uid"] >= listing.uid_next:
            is_valid = False
        elif uid is None:
            is_valid = mailbox == found.mapped[mailbox]["mailbox"]  # nothing confirms a rename
        else:
            session.server.open(mailbox, listing.uid_validity)
            is_valid = session.server.stamps([uid]).get(uid, probe["stamp"]) == probe["stamp"]
        if not is_valid:
            logger.warning("The UIDs of the mailbox %r no longer denote the same mail, so it is matched by content.", mailbox)
            found.invalid.append(found.mapped.pop(mailbox))
