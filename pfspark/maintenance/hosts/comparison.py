"""Compare the content of shared replicas with the peers. Equal CNSets show only that two hosts hold the same numbers."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.content.body_transfer import offered_content
from pfspark.content.stored_blocks import LISTS
from pfspark.maintenance.audit_invariants import missing_bodies
from pfspark.model.keys import CHANGE_KEY, ORIGIN_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.state import store_state
from pfspark.replication.head import Head
from pfspark.replication.hosts.access import PeerError, read_peer
from pfspark.replication.hosts.peer_state import committed_state
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.state import organizations
from pfspark.rules.dataframe_ops import in_ranges, union_all
from pfspark.rules.rollback import with_fingerprint
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

logger = logging.getLogger(__name__)

CHECK_ID = "peers"
BLOCK = 1024
"""The change numbers that share a digest. Rows are compared only in the blocks whose digests differ."""
MAX_LISTED = 1_000
"""The differences that are listed for one peer. All are counted."""

_SIDE = "object:string,name:string,hash:string"
DIFFERENCES = f"org string, folder string, origin string, cn bigint, cause string, ours struct<{_SIDE}>, theirs struct<{_SIDE}>"
CAUSES = {
    "changed": "The number has a different meaning at each host.",
    "missing_here": "This lake has applied the number, but lacks its change.",
    "missing_there": "The peer has applied the number, but lacks its change.",
    "no_body": "The peer lacks the body. Run `pfspark audit --repair` there.",
}


def compare(head: Head, peers: Sequence[Peer]) -> Iterator[JsonRecord]:
    """Yield a `check` record for each peer in service, and its `difference` records. `rows` is null if it cannot be read."""
    for peer in (each for each in peers if not each.is_retired):
        says = f"replicas shared with host {peer.host} have equal content"
        check: JsonRecord = {"kind": "check", "id": CHECK_ID, "says": says, "rows": None, "sample": None}
        try:
            step = partial(_differences, head, peer)
            differences = None if peer.snapshot is None else read_peer(head.snapshot.tables, peer, step)
        except PeerError as error:
            logger.warning("Cannot compare with host %s: %s", peer.host, error)
            differences = None
        if differences is None:
            yield check
            continue
        records = [*_records(head, peer, differences)]
        sample = {name: records[0][name] for name in ("host", "folder", "number", "name", "peer_name")} if records else None
        yield check | {"rows": differences.count, "sample": sample and json.dumps(sample)}
        yield from records


def _differences(head: Head, peer: Peer) -> Relation:
    assert peer.snapshot is not None
    evaluator, org = head.state.evaluator, organizations([peer.org])
    ours, theirs = head.state.restricted(org), committed_state(peer.snapshot, head.state.materializer).restricted(org)
    shared = evaluator.run(_shared_ranges(store_state.content(ours), theirs=store_state.content(theirs))).node
    our_changes, their_changes = (evaluator.run_or_plan(in_ranges(each.node("changes"), shared)).node for each in (ours, theirs))
    blocks = evaluator.run(_differing_blocks(our_changes, their_changes)).node
    bodyless = missing_bodies(
        theirs.node("changes"), state_table=theirs.node("state"), replicas=theirs.node("replicas"),
        content=offered_content(peer.snapshot).select(LISTS).fetched().node,
    )  # fmt: skip
    rows = _differing_rows(in_ranges(our_changes, blocks), in_ranges(their_changes, blocks))
    return evaluator.run(union_all(rows, _without_body(bodyless, changes=their_changes)))


@rule("org string, folder string, origin string, cn_min bigint, cn_max bigint", needs=("ours", "theirs"))
def _shared_ranges(ours: DataFrame, *, theirs: DataFrame) -> DataFrame:
    return cnset.intersect(ours, theirs, ORIGIN_KEY)


@rule("org string, folder string, origin string, cn_min bigint, cn_max bigint")
def _differing_blocks(ours: DataFrame, theirs: DataFrame) -> DataFrame:
    """Return the blocks whose rows differ. Each row adds its digest at one host and subtracts it at the other."""

    def signed(changes: DataFrame, sign: int) -> DataFrame:
        digest = F.sha2(F.concat_ws(":", "cn", "_fingerprint"), 256)
        value = F.conv(F.substring(digest, 1, 16), 16, 10).cast("decimal(38, 0)") * sign
        return with_fingerprint(changes).select(
            *ORIGIN_KEY, (F.col("cn") - F.pmod("cn", BLOCK)).alias("cn_min"), value.alias("value")
        )

    sums = signed(ours, 1).unionByName(signed(theirs, -1)).groupBy(*ORIGIN_KEY, "cn_min").agg(F.sum("value").alias("value"))
    return sums.where("value != 0").select(*ORIGIN_KEY, "cn_min", (F.col("cn_min") + BLOCK - 1).alias("cn_max"))


def _side(changes: DataFrame, name: str) -> DataFrame:
    side = F.struct("object", "name", "hash").alias(name)
    return with_fingerprint(changes).select(*CHANGE_KEY, side, F.col("_fingerprint").alias(f"_{name}"))


@rule(DIFFERENCES)
def _differing_rows(ours: DataFrame, theirs: DataFrame) -> DataFrame:
    both = _side(ours, "ours").join(_side(theirs, "theirs"), list(CHANGE_KEY), "full").where("not (_ours <=> _theirs)")
    cause = F.when(F.col("ours").isNull(), "missing_here").when(F.col("theirs").isNull(), "missing_there").otherwise("changed")
    return both.select(*CHANGE_KEY, cause.alias("cause"), "ours", "theirs")


@rule(DIFFERENCES)
def _without_body(bodyless: DataFrame, *, changes: DataFrame) -> DataFrame:
    rows = _side(changes.join(bodyless, list(CHANGE_KEY), "left_semi"), "theirs")
    return rows.select(*CHANGE_KEY, F.lit("no_body").alias("cause"), F.col("theirs").alias("ours"), "theirs")


def _records(head: Head, peer: Peer, differences: Relation) -> Iterator[JsonRecord]:
    rows = [*islice(head.state.evaluator.records(differences, ["folder", "origin", "cn", "cause"]), MAX_LISTED)]
    names, hosts = FolderNames(head.state, peer.org), head.hosts[peer.org]
    names.prefetch({row["folder"] for row in rows})
    viewers = sorted(hosts.stores_of(hosts.local), key=lambda store: store in hosts.retired)
    for row in rows:
        ours, theirs = row["ours"] or {}, row["theirs"] or {}
        yield {
            "kind": "difference", "org": peer.org, "host": peer.host, "folder": names.path(viewers[0], row["folder"]),
            "id": row["folder"], "number": f"{row['origin']}:{row['cn']}", "item": ours.get("object") or theirs["object"],
            "cause": row["cause"], "says": CAUSES[row["cause"]], "name": ours.get("name"), "hash": ours.get("hash"),
            "peer_name": theirs.get("name"), "peer_hash": theirs.get("hash"),
        }  # fmt: skip
