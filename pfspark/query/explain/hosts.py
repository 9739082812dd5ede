"""What `why` and `trace` say about the other hosts: whether they can be read, and which rounds each side has pulled."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from datetime import timedelta

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import UsageError
from pfspark.model.constants import Cause, Hop, HostCause, Listing
from pfspark.model.keys import STORE_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted, show_span
from pfspark.query import json_records
from pfspark.query.reader import SnapshotReader
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.storage.rounds import cursors

logger = logging.getLogger(__name__)

STATUSES = (
    "org string, store string, host string, lake string, acknowledged bigint, is_read boolean, is_awaited boolean, note string"
)
"""The schema of a store of another host with its `HostStatus`."""


@dataclass(frozen=True)
class HostStatus:
    """What this lake knows about another host.

    Attributes:
        host: Its name.
        lake: The location of its lake.
        acknowledged: The last local round that it is known to have pulled.
        is_read: Whether its ledger was just read. Otherwise, it may have pulled later rounds.
        is_awaited: Whether it has yet to pull messages from this lake, as just read.
        note: Sentences about why this lake may be behind it, or None if there is no reason.
    """

    host: str
    lake: str
    acknowledged: int
    is_read: bool
    is_awaited: bool
    note: str | None


Statuses = Mapping[tuple[str, str], HostStatus]
"""The host of each remote store, by (org, store)."""


def read_statuses(reader: SnapshotReader) -> Statuses:
    """Return, for each store at another host, how far that host has pulled from this lake and why this lake may be behind it.

    This reads the ledgers of the selected organizations' peers, unless the lake has none or the query is about a past round.
    """
    peers = {(peer.org, peer.host): peer for peer in reader.peers}
    statuses: dict[tuple[str, str], HostStatus] = {}
    for record in (each for each in reader.host_records() if not each["local"]):
        org, host = record["org"], record["host"]
        peer = peers.get((org, host))
        acknowledged = (peer or cursors.peer_record(reader.snapshot.row.cursors, org, host)).acknowledged
        is_read = peer is not None and peer.error is None
        status = HostStatus(host, record["lake"], acknowledged, is_read, is_read and record["awaited"], _note(record))
        statuses |= {(org, store): status for store in record["stores"]}
    return statuses


def _note(record: JsonRecord) -> str | None:
    """Describe the error and the lag in a `host` record."""
    sentences = [record["error"]] if record["error"] else []
    if record["reachable"] is False and record["read_until"]:
        sentences.append(f"This lake has read it up to its round {record['round_read']}, committed at {record['read_until']}.")
    if record["lag_rounds"]:
        rounds, age = counted(record["lag_rounds"], "unread round"), show_span(timedelta(seconds=record["lag_s"]))
        sentences.append(f"Host {record['host']} has {rounds} with messages for this lake (lag {age}). Run `pfspark round`.")
    return " ".join(sentences) or None


def relation(statuses: Statuses) -> Relation:
    """Return the statuses as rows of `STATUSES`."""
    return Relation.of(({"org": org, "store": store, **asdict(each)} for (org, store), each in statuses.items()), STATUSES)


def _notes(statuses: Statuses) -> list[str]:
    return [*dict.fromkeys(each.note for each in statuses.values() if each.note)]


def warn_if_behind(statuses: Statuses) -> None:
    """Log a warning for each host that cannot be read or has unread rounds."""
    for note in _notes(statuses):
        logger.warning("%s", note)


def warn_if_reported(statuses: Statuses, org: str | None, store: str | None) -> None:
    """Log a warning if an empty result for `store` rests only on what another host reported."""
    if org and store and (status := statuses.get((org, store))):
        message = "Store %s runs at host %s, so this lake knows only its reports. For its actual state, use the lake at %s."
        logger.warning(message, store, status.host, status.lake)


@contextmanager
def mentioning_hosts(statuses: Statuses) -> Iterator[None]:
    """Add to the error for an unknown folder or item that another host may have it."""
    try:
        yield
    except UsageError as error:
        if not statuses:
            raise
        names = ", ".join(sorted({each.host for each in statuses.values()}))
        caveat = f"It may exist at another host ({names}): this lake knows only the changes that it has made or pulled."
        raise UsageError(" ".join([str(error), caveat, *_notes(statuses)])) from error


@rule(needs=("described", "statuses"), amends="described")
def at_local_stores(described: DataFrame, *, lists: DataFrame, statuses: DataFrame) -> DataFrame:
    """Adapt the output of `reasons.describe` to a host.

    Ranges at remote stores are dropped, because `remote_stores` explains them. A missing range gets the notes about the hosts
    that have a replica of its folder. If there are any such hosts, this lake cannot know that no store has a change.
    """
    holders = lists.where(F.col("listing") != Listing.GONE).selectExpr("org", "peer as store", "folder as folder_id")
    awaited = F.when(F.col("is_awaited"), F.format_string("Host %s has not pulled this lake's latest messages yet.", "host"))
    texts = {"hosts": (F.col("host"), " or "), "notes": (F.col("note"), " "), "awaited": (awaited, " ")}
    joined_texts = (
        F.array_join(F.array_sort(F.collect_set(text)), separator).alias(name) for name, (text, separator) in texts.items()
    )
    by_folder = holders.join(statuses, list(STORE_KEY)).groupBy("org", "folder_id").agg(*joined_texts)
    rows = described.join(statuses.select(*STORE_KEY, "host"), list(STORE_KEY), "left").where("is_edit or host is null")
    is_unknown = (F.col("cause") == Cause.NOBODY_HAS_IT) & F.col("hosts").isNotNull()
    additions = (
        F.when(is_unknown, F.format_string("A store at host %s may have it without having reported it.", "hosts")),
        F.when(F.col("cause") == Cause.ASKED, F.nullif("awaited", F.lit(""))),
        F.when(~F.col("here") & ~F.col("is_edit"), F.nullif("notes", F.lit(""))),
    )
    columns = {
        "says": F.concat_ws(" ", "says", *additions),
        "cause": F.when(is_unknown, HostCause.NO_KNOWN_SOURCE).otherwise(F.col("cause")),
    }
    return rows.join(by_folder, ["org", "folder_id"], "left").withColumns(columns).select(*described.columns)


def label_hops(records: Iterable[JsonRecord], statuses: Statuses) -> Iterator[JsonRecord]:
    """Add to each hop whose peer is a remote store what is known about the other end."""
    for record in records:
        status = statuses.get((record["org"], record["peer"]))
        yield {**record, "says": f"{record['says']} ({_describe_remote_end(record, status)})"} if status else record


def _describe_remote_end(record: JsonRecord, status: HostStatus) -> str:
    """Describe a hop's other host: whether it has pulled an outgoing message, or when it reports having sent an incoming one."""
    if record["what"] in (Hop.SENT, Hop.ASKED, Hop.ANSWERED) and record["round"]:
        unpulled = "has not yet pulled" if status.is_read else "is not known to have pulled"
        return (
            f"host {status.host} {'has pulled' if record['round'] <= status.acknowledged else unpulled} round {record['round']}"
        )
    if record["what"] in (Hop.ARRIVED, Hop.REFUSED, Hop.LOST) and (sent := _reported_time(record["message_id"])):
        return f"pulled from host {status.host}; reported as sent at {sent}"
    return f"at host {status.host}"


def _reported_time(message_id: str) -> str | None:
    """Return the send time by the sender's clock, which only the ID of a pulled message keeps (`addressing.address`)."""
    try:
        return json_records.format_time(cursors.from_micros(int(message_id.partition("/")[0])))
    except (ValueError, OverflowError):
        logger.info("Message ID %r does not begin with a time.", message_id)
        return None
