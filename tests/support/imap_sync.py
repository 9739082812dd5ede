"""Mail for the IMAP tests, and short forms of a sync's result and a server's contents."""

from __future__ import annotations

from collections import Counter


def mail(subject: str, text: bytes = b"text\n") -> bytes:
    return f"From: ann@example.org\nSubject: {subject}\nMessage-ID: <{subject.replace(' ', '.')}@example.org>\n\n".encode() + text


def sync(lake, server, store: str = "A", direction: str = "both", **options) -> dict[str, int]:
    """Synchronize `/Shared`, and return the totals that are not zero."""
    folders = lake.sync_imap(server.url, store, "/Shared", direction=direction, **options)
    assert all(amount >= 0 for counts in folders.values() for amount in counts.values())
    return dict(sum(map(Counter, folders.values()), Counter()))


def subjects(server) -> dict[str, list[str]]:
    """Return the sorted subjects of each mailbox, without an empty root."""
    return {name: sorted(each.subject for each in mails) for name, mails in server.contents().items() if name or mails}


def items(lake, store: str = "A") -> dict[str, list[str]]:
    """Return the sorted names of the items in each folder that has any, by its path below `/Shared`."""
    found: dict[str, list[str]] = {}
    for row in lake.items(store).where("not deleted").select("path", "name").orderBy("name").collect():
        found.setdefault(row["path"].removeprefix("/Shared").removeprefix("/"), []).append(row["name"])
    return found
