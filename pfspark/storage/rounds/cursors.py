"""What a host records about its peers in the `cursors` column of its ledger.

The entries commit with the round that changes them, so every message is pulled exactly once, and a peer needs only the last
ledger row to learn whether there is anything to pull. The column maps text to integers. A key has the form
`field:host:detail:org`, where `detail` holds the digests that belong to the value.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

Cursors = Mapping[str, int]

LIFE_FLOOR = "life_floor"
"""The field for the highest incarnation that an earlier copy of this lake may have used."""
WITHDRAWN = "withdrawn"
"""The field for the last round that withdrew changes after a rollback."""


class Cursor(NamedTuple):
    """A position in a ledger. `lake` is the digest of the ledger's first row, which identifies the lake and its backups."""

    lake: str
    round: int
    digest: str


@dataclass(frozen=True)
class PeerRecord:
    """The entries about one peer. Times are microseconds since the epoch, and zero stands for never.

    Attributes:
        cursor: The peer's last round that this lake has read.
        read_at: When that round ended, by the peer's system clock.
        echo: The peer's `sent_at` as of that round. It lets the peer date a reply without comparing two clocks.
        sent: The last local round that has messages for the peer.
        sent_at: The organization's time in that round.
        acknowledged: The last local round that the peer is known to have read.
        abandoned: The digest under a cursor of the peer that points into history that this lake has lost.
        resume_after: The local round after which the peer continues instead. It started new incarnations.
        abandoned_lake: The lake to which that cursor belongs, which may be another lake of this host.
        abandoned_round: The round of that cursor.
        refused_lake: The lake at the peer's location, if it was refused because `cursor` belongs to another one.
        is_gone: Whether the peer is retired and could not be read.
        outages: The `Peer.outages` for which this lake has last read which changes the peer holds.
    """

    cursor: Cursor | None = None
    read_at: int = 0
    echo: int = 0
    sent: int = 0
    sent_at: int = 0
    acknowledged: int = 0
    abandoned: str = ""
    resume_after: int = 0
    abandoned_lake: str = ""
    abandoned_round: int = 0
    refused_lake: str = ""
    is_gone: bool = False
    outages: frozenset[str] = frozenset()


_NUMBERS = ("read_at", "echo", "sent", "sent_at", "acknowledged")


_EPOCH, _MICROSECOND = datetime(1970, 1, 1, tzinfo=UTC), timedelta(microseconds=1)


def to_micros(at: datetime) -> int:
    """Encode a time as an entry's value."""
    return (at - _EPOCH) // _MICROSECOND


def from_micros(value: int) -> datetime:
    """Decode a time that `to_micros` encoded."""
    return _EPOCH + value * _MICROSECOND


def key(field: str, org: str, host: str = "", detail: str = "") -> str:
    """Return the key of an entry. The organization comes last, because only its name can contain a colon."""
    return f"{field}:{host}:{detail}:{org}"


def has_peers(cursors: Cursors) -> bool:
    """Return whether the lake has run a round as a host."""
    return any(":" in name for name in cursors)


def by_organization(cursors: Cursors, field: str) -> dict[str, int]:
    """Return the values of a field that concerns no particular peer."""
    prefix = key(field, "")
    return {name.removeprefix(prefix): value for name, value in cursors.items() if name.startswith(prefix)}


def peer_record(cursors: Cursors, org: str, host: str) -> PeerRecord:
    """Read the entries about a peer."""
    entries = {name.split(":")[0]: (name.split(":")[2], value) for name, value in cursors.items() if _is_about(name, org, host)}
    cursor = None
    if "read" in entries:
        digests, number = entries["read"]
        lake, _, digest = digests.partition("/")
        cursor = Cursor(lake, number, digest)
    abandoned, resume_after = entries.get("resume_after", ("", 0))
    numbers = {name: entries[name][1] for name in _NUMBERS if name in entries}
    abandoned_lake, abandoned_round = entries.get("abandoned_in", ("", 0))
    outages = frozenset(entries["outages"][0].split("/") if "outages" in entries else ())
    return PeerRecord(
        cursor, abandoned=abandoned, resume_after=resume_after, abandoned_lake=abandoned_lake, abandoned_round=abandoned_round,
        refused_lake=entries.get("refused", ("", 0))[0], is_gone="gone" in entries, outages=outages, **numbers,
    )  # fmt: skip


def with_peer_record(cursors: Cursors, org: str, host: str, record: PeerRecord) -> dict[str, int]:
    """Return the cursors with the entries about a peer replaced."""
    entries = {name: value for name, value in cursors.items() if not _is_about(name, org, host)}
    entries |= {key(name, org, host): getattr(record, name) for name in _NUMBERS}
    if record.cursor:
        entries[key("read", org, host, f"{record.cursor.lake}/{record.cursor.digest}")] = record.cursor.round
    if record.abandoned:
        entries[key("resume_after", org, host, record.abandoned)] = record.resume_after
    if record.abandoned_lake:
        entries[key("abandoned_in", org, host, record.abandoned_lake)] = record.abandoned_round
    if record.refused_lake:
        entries[key("refused", org, host, record.refused_lake)] = 1
    if record.is_gone:
        entries[key("gone", org, host)] = 1
    if record.outages:
        entries[key("outages", org, host, "/".join(sorted(record.outages)))] = 1
    return entries


def _is_about(name: str, org: str, host: str) -> bool:
    return name.split(":", 3)[1::2] == [host, org]
