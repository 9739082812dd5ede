"""The candidate sources of a backfill request, in rank order, with the sort keys that decided it (R97-R119)."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset, cntext
from pfspark.model.constants import SORTS_LAST
from pfspark.model.keys import REPLICA_KEY, REPLICA_ORIGIN_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.query import json_records
from pfspark.query.state import store_state
from pfspark.replication.state import ReplicationState
from pfspark.rules import source_ranking
from pfspark.rules.dataframe_ops import in_folders
from pfspark.spark.graph.dag import rule

Request = tuple[int, str, str]
"""The key of a backfill request: round, store and folder."""


def candidates(requested: DataFrame, state: ReplicationState, *, contacts: DataFrame, clock: DataFrame) -> DataFrame:
    """Return the backfill sources that each replica considered, with the requested ranges that each has (`offers`).

    See `source_ranking.score`. `state` is the state after the round of the request, and `contacts` are the peer contacts before
    that round's requests were sent.
    """
    offers = source_ranking.offered_ranges(in_folders(store_state.reported_ranges(state), requested))
    tables = {name: state.node(name) for name in ("backfill_array", "stores", "links")}
    return ranked_candidates(requested, offers=offers, contacts=contacts, clock=clock, **tables)


@rule(
    "keys",
    adds="peer string, rank bigint, offered_count bigint, keys array<string>, values array<bigint>, "
    "offers array<struct<origin:string,cn_min:bigint,cn_max:bigint>>",
)
def ranked_candidates(
    requested: DataFrame,
    *,
    offers: DataFrame,
    backfill_array: DataFrame,
    stores: DataFrame,
    links: DataFrame,
    contacts: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Rank the sources of the replicas in `requested`, and add the requested ranges that each source has."""
    ranked = source_ranking.score(
        in_folders(backfill_array, requested), offers=offers, stores=stores, links=links, contacts=contacts, clock=clock
    )
    offered = cnset.canonical(cnset.meet(offers, requested, REPLICA_ORIGIN_KEY), (*REPLICA_ORIGIN_KEY, "peer"))
    cn_range = F.struct("origin", "cn_min", "cn_max")
    by_peer = offered.groupBy(*REPLICA_KEY, "peer").agg(F.array_sort(F.collect_list(cn_range)).alias("offers"))
    return ranked.join(by_peer, [*REPLICA_KEY, "peer"], "left")


def record(row: JsonRecord, cn_range: JsonRecord) -> JsonRecord:
    """Convert a candidate to JSON, with the part of `cn_range` that it offers."""
    clipped = ({**offer, "cn_min": max(offer["cn_min"], cn_range["cn_min"]), "cn_max": min(offer["cn_max"], cn_range["cn_max"])}
           for offer in row["offers"] or () if offer["origin"] == cn_range["origin"])  # fmt: skip
    return {
        "store": row["peer"],
        "gives": cntext.show(json_records.set_of([offer for offer in clipped if offer["cn_min"] <= offer["cn_max"]])),
        "amount": row["offered_count"],
        "keys": [
            {"key": key, "value": None if value == SORTS_LAST else value}
            for key, value in zip(row["keys"], row["values"], strict=True)
        ],
    }


def deciding_key(source: str, candidates: Sequence[JsonRecord]) -> str | None:
    """Return the sort key that ranks `source` above the next candidate that offers part of the range.

    `candidates` comes from a hop record. The result is None if the name decided, or there is no other candidate.
    """
    eligible = [each for each in candidates if each["gives"]]
    index = next((position for position, each in enumerate(eligible) if each["store"] == source), len(eligible))
    pairs = zip(eligible[index]["keys"], eligible[index + 1]["keys"], strict=True) if index + 1 < len(eligible) else ()
    return next((own["key"] for own, other in pairs if own != other), None)


def format_key(key: str, value: int | None) -> str:
    """Decode a sort value of `source_ranking.score` for display.

    `key` is a criterion after optional conditions, such as `same_site longest_ago`. Lower values rank first, so the Exchange
    version (in thousandths) and the number of offered changes are negated. `longest_ago` is the time of the last request to the
    source. The value is None if the key does not apply to the source.
    """
    match key.rpartition(" ")[2], value:
        case _, None:
            return "-"
        case "longest_ago", 0:
            return "never"
        case "longest_ago", micros:
            return json_records.format_time(datetime.fromtimestamp(micros / 1e6, UTC))
        case "older_version", thousandths:
            return f"{-thousandths / 1000:g}"
        case "fewer", amount:
            return str(-amount)
        case "unavailable" | "not_preferred" | "has_less" | "earlier_group", holds:
            return "yes" if holds else "no"
    return str(value)
