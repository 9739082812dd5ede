"""The queries behind `Lake.state`, `Lake.replicas` and the like. DataFrames and JSON records are both read from them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, Entry, Listing, ReplicaStatus
from pfspark.model.keys import FOLDER_KEY, PEER_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.query.folders.paths import folder_paths, with_paths
from pfspark.query.state import store_state
from pfspark.replication.state import ReplicationState, organizations, times
from pfspark.rules import referral, status
from pfspark.rules import state as state_rules
from pfspark.rules.dataframe_ops import in_folders, keys_of, materialized, union_all
from pfspark.rules.scope import distinct_folders
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule

_LABEL = "at timestamp, path string, id string"
_BY_PATH = (*STORE_KEY, "path", "folder")
_PEER = (*REPLICA_KEY, "peer")
_OWN_SETS = ("applied", "empty", "sent", "missing", "lost")
_LABEL_ORDER = "label_store string, label_life bigint"
_ITEM_COLUMNS = (
    *REPLICA_KEY,
    "item",
    "origin",
    "cn",
    "action",
    "name",
    "properties",
    "predecessors",
    "size",
    "hash",
    "made_at",
    "edit_id",
    "at",
    "version",
    "losers",
    "conflict",
    "deleted",
    "path",
)


@dataclass(frozen=True)
class Query:
    """A result that has not been computed yet.

    Attributes:
        evaluator: Runs the node.
        node: The rows.
        columns: Each output column, mapped to the column of the node that it shows.
        order: The columns of the node by which the output is sorted.
    """

    evaluator: Evaluator
    node: DataFrame
    columns: Mapping[str, str]
    order: tuple[str, ...] = _BY_PATH

    def dataframe(self) -> DataFrame:
        """Return the query as a DataFrame for API users."""
        rows = self.evaluator.user_dataframe(self.node)
        ordered = rows.orderBy(*self.order) if self.order else rows
        return self._output(ordered)

    def materialized(self) -> Relation:
        """Compute the rows, in any order."""
        rows = self.evaluator.run(self.node)
        return Relation(lambda spark: self._output(rows.frame(spark)), count=rows.count)

    def _output(self, rows: DataFrame) -> DataFrame:
        return rows.select(*(F.col(source).alias(name) for name, source in self.columns.items()))

    def rows(self) -> Iterator[dict[str, Any]]:
        """Stream the rows in order."""
        for row in self.evaluator.records(self.node, self.order):
            yield {name: row[source] for name, source in self.columns.items()}


class Selection:
    """The folders and stores that a query covers.

    Attributes:
        state: The state of the selected folders, at all stores of this lake.
        scope: The (org) or (org, folder) keys to which `state` is restricted.
        load_everywhere: At a host, returns the holdings of all readable hosts within a scope; see `hosts.with_peers`.
        labels: A node with the selected keys (org, store, folder), the organization's time `at`, and the `path` and `id` of
            `folder_paths`.
    """

    def __init__(
        self,
        state: ReplicationState,
        at: Mapping[str, datetime],
        store: str | None = None,
        folders: Collection[tuple[str, str]] | None = None,
    ) -> None:
        """Select the organizations in `at`. `folders` has pairs of an organization and a path or ID; None selects all."""
        run = state.evaluator.run
        self.load_everywhere: Callable[[Relation], ReplicationState] | None = None
        self.scope = organizations(at)
        self.state = state.restricted(self.scope)
        viewers = self.state if store is None else self.state.restricted(Relation.of([{"store": store}], "store string"))
        labels = _labels(folder_paths(viewers), viewers.node("replicas"), times=times(at).node)
        if folders is not None:
            names = Relation.of(({"org": org, "name": name} for org, name in folders), "org string, name string")
            labels = _matching_names(labels, names=names.node)
        self.labels = run(labels).node
        if folders is not None:
            self.scope = run(distinct_folders(self.labels))
            self.state = state.restricted(self.scope)

    def query(self, node: DataFrame, *values: str, order: tuple[str, ...] = _BY_PATH) -> Query:
        """Return a query that outputs the organization, time, store and folder of each row, then the columns `values`."""
        columns = {"org": "org", "at": "at", "store": "store", "folder": "path", "id": "id"}
        return Query(self.state.evaluator, node, columns | _unrenamed(*values), order)


def _unrenamed(*names: str) -> dict[str, str]:
    return {name: name for name in names}


@rule("keys", adds=_LABEL)
def _labels(paths: DataFrame, replicas: DataFrame, *, times: DataFrame) -> DataFrame:
    return with_paths(keys_of(paths, replicas), paths=paths).join(times.withColumnRenamed("now", "at"), "org")


@rule(like="labels")
def _matching_names(labels: DataFrame, *, names: DataFrame) -> DataFrame:
    return labels.join(names, "org").where("name in (path, folder)").drop("name").distinct()


@rule(like="rows", adds=_LABEL)
def labelled(rows: DataFrame, *, labels: DataFrame) -> DataFrame:
    """Keep the rows whose replica is in `Selection.labels`, and add its time, path and ID."""
    return rows.join(labels, list(REPLICA_KEY))


def _by_peer(value: Column) -> Column:
    """Aggregate into a map that is sorted by peer. Rows without a peer are left out."""
    entry = F.when(F.col("peer").isNotNull(), F.struct("peer", value.alias("value")))
    return F.map_from_entries(F.array_sort(F.collect_list(entry)))


def _label_order(label: Column) -> dict[str, Column]:
    return {"label_store": cnset.store_of(label), "label_life": cnset.life_of(label)}


@rule("ranges", adds="peer string", inline=True)
def _reported_by_peer(rows: DataFrame, *, replicas: DataFrame, peer_incarnations: DataFrame) -> DataFrame:
    reported = state_rules.current_only(state_rules.peer_reports(rows, replicas=replicas), incarnations=peer_incarnations)
    return reported.where(F.col("entry") == Entry.REPORTED).select(*REPLICA_RANGE_KEY, cnset.store_of("about").alias("peer"))


def _replica_cnsets(state: ReplicationState, replicas: DataFrame) -> DataFrame:
    rows = state.node("state")
    return _canonical_sets(
        state_rules.own_rows(rows, replicas=replicas),
        _reported_by_peer(rows, replicas=replicas, peer_incarnations=state.node("peer_incarnations")),
        store_state.gaps(state),
        holders=status.holders(store_state.replica_lists(state)),
    )


@rule("peer_reports")
def _canonical_sets(own: DataFrame, reported: DataFrame, gaps: DataFrame, *, holders: DataFrame) -> DataFrame:
    """Combine each replica's own ranges, its gaps and its peers' reports into canonical ranges.

    `entry` names the CNSet of a range, and `about` the store that it describes. Only the reports of `holders` are kept.
    """
    own_store = F.col("store").alias("about")
    from_holders = reported.join(holders, list(_PEER), "left_semi")
    sets = union_all(
        own.where(F.col("entry") != Entry.REPORTED).select(*REPLICA_RANGE_KEY, "entry", own_store),
        gaps.select(*REPLICA_RANGE_KEY, F.when(F.col("lost"), "lost").otherwise("missing").alias("entry"), own_store),
        from_holders.select(*REPLICA_RANGE_KEY, F.lit(str(Entry.REPORTED)).alias("entry"), F.col("peer").alias("about")),
    )
    return cnset.canonical(sets, (*REPLICA_ORIGIN_KEY, "entry", "about"))


def ranges(selection: Selection) -> Query:
    """Query the CNSets of each replica as ranges."""
    state = selection.state
    node = _sortable_ranges(_replica_cnsets(state, store_state.replicas(state)), labels=selection.labels)
    columns = _unrenamed(*REPLICA_KEY, "id", "entry", "about", "origin", "cn_min", "cn_max") | {"folder": "path"}
    return Query(state.evaluator, node, columns, (*_BY_PATH, "position", "about", "label_store", "label_life", "cn_min"))


@rule("peer_reports", adds=f"{_LABEL}, {_LABEL_ORDER}, position bigint")
def _sortable_ranges(sets: DataFrame, *, labels: DataFrame) -> DataFrame:
    position = F.array_position(F.lit([*_OWN_SETS, str(Entry.REPORTED)]), F.col("entry"))
    return labelled(sets, labels=labels).withColumns({**_label_order(F.col("origin")), "position": position})


def cnsets(selection: Selection) -> Query:
    """Query the CNSets of each replica as text."""
    state = selection.state
    present = store_state.replicas(state)
    holders = status.holders(store_state.replica_lists(state))
    node = _cnset_texts(present, sets=_replica_cnsets(state, present), holders=holders, labels=selection.labels)
    return selection.query(node, "applied", "empty", "sent", "reported", "missing", "lost", "life", "standing")


@rule("transitions", adds=f"{_LABEL}, {', '.join(f'{name} string' for name in _OWN_SETS)}, reported map<string,string>")
def _cnset_texts(replicas: DataFrame, *, sets: DataFrame, holders: DataFrame, labels: DataFrame) -> DataFrame:
    """Return one row per replica, with each of its own CNSets as text and a map of the CNSets that its peers `reported`."""
    is_reported = F.col("entry") == Entry.REPORTED
    texts = cnset.to_text(sets, (*REPLICA_KEY, "entry", "about")).withColumn("peer", F.when(is_reported, F.col("about")))
    # A holder that has reported nothing is listed with the empty set.
    without_reports = holders.select(*_PEER, F.lit(str(Entry.REPORTED)).alias("entry"), F.lit("").alias("text"))
    entries = union_all(texts, without_reports).groupBy(*_PEER, "entry").agg(F.max("text").alias("text"))
    own = (F.coalesce(F.max(F.when(F.col("entry") == name, F.col("text"))), F.lit("")).alias(name) for name in _OWN_SETS)
    by_replica = replicas.join(entries, list(REPLICA_KEY), "left").groupBy(*REPLICA_KEY, "life", "standing")
    return labelled(by_replica.agg(*own, _by_peer(F.col("text")).alias("reported")), labels=labels)


def replicas(selection: Selection) -> Query:
    """Query how far each replica and its peers are behind.

    - `missing` and `lost` count the changes in the backfill array, and `since` is when the oldest gap was detected.
    - `lacks` counts the changes that other replicas hold and this one does not, whether detected or not.
    - For each peer, `believed` counts this replica's changes that the peer has not reported having, and `truth` counts those that
      it actually lacks. `heard` is when the peer's last message arrived.

    At a host, the peers include the replicas of other hosts. If one of their lakes cannot be read, `truth` and `lacks` are null.
    """
    state = selection.state
    all_hosts = selection.load_everywhere(selection.scope) if selection.load_everywhere else state
    present, content, applied = (
        store_state.replicas(all_hosts),
        materialized(store_state.content(all_hosts)),
        store_state.held(all_hosts),
    )
    selected = in_folders(present, selection.labels)
    if all_hosts is not state:
        holders = in_folders(status.holders(store_state.replica_lists(state)), selected)
        directory = {name: state.node(name) for name in ("remote", "stores")}
        present = _with_listed(present, holders, unread=all_hosts.node("remote"), **directory)
    pairs = _replica_pairs(selected, others=present, contacts=state.node("peer_contacts"))
    reported = _reported_by_peer(state.node("state"), replicas=selected, peer_incarnations=state.node("peer_incarnations"))
    node = _replica_status(
        selected,
        content=content,
        gaps=store_state.gaps(state),
        lacking=_lacking(pairs, content=content, applied=applied),
        lags=_lags(pairs, content=content, applied=applied, reported=reported),
        labels=selection.labels,
    )
    if all_hosts is not state:
        node = _with_unknowns(node, unread=all_hosts.node("remote"))
    return selection.query(node, "standing", "holds", "missing", "lost", "since", "lacks", "peers")


def _range_size() -> Column:
    return F.col("cn_max") - F.col("cn_min") + 1


def _of_peers(pairs: DataFrame, ranges: DataFrame) -> DataFrame:
    return pairs.join(ranges.withColumnRenamed("store", "peer"), [*FOLDER_KEY, "peer"])


@rule("keys")
def _with_listed(
    replicas: DataFrame, holders: DataFrame, *, remote: DataFrame, unread: DataFrame, stores: DataFrame
) -> DataFrame:
    """Add the remote replicas that a replica list names.

    A replica that was removed from the list is added only if its host is `unread`, and so may still have it.
    """
    named = holders.select(*FOLDER_KEY, F.col("peer").alias("store"), "listing")
    listed = named.where(F.col("listing") == Listing.LISTED).join(remote, list(STORE_KEY), "left_semi")
    presumed = listed.unionByName(named.join(unread, list(STORE_KEY), "left_semi"))
    return keys_of(replicas, presumed.join(stores.where("retired"), list(STORE_KEY), "left_anti"))


@rule(amends="statuses", needs=("statuses", "unread"))
def _with_unknowns(statuses: DataFrame, *, unread: DataFrame) -> DataFrame:
    """Set the counts that depend on the `unread` stores to null."""

    def masked(peer: Column, lag: Column) -> Column:
        return F.when(F.array_contains("unread", peer), lag.withField("truth", F.lit(None).cast("bigint"))).otherwise(lag)

    joined = statuses.join(unread.groupBy("org").agg(F.collect_set("store").alias("unread")), "org", "left")
    lacks = F.when(F.arrays_overlap(F.map_keys("peers"), "unread"), None).otherwise(F.col("lacks"))
    return joined.withColumns({"lacks": lacks, "peers": F.transform_values("peers", masked)}).select(*statuses.columns)


@rule("recipients", adds="heard timestamp")
def _replica_pairs(replicas: DataFrame, *, others: DataFrame, contacts: DataFrame) -> DataFrame:
    """Pair each replica with the other replicas of its folder. `heard` is when the peer's last message arrived."""
    pairs = (
        replicas.select(*REPLICA_KEY)
        .join(others.selectExpr(*FOLDER_KEY, "store as peer"), list(FOLDER_KEY))
        .where("peer != store")
    )
    return pairs.join(contacts.select(*PEER_KEY, "heard"), list(PEER_KEY), "left")


@rule("ranges")
def _lacking(pairs: DataFrame, *, content: DataFrame, applied: DataFrame) -> DataFrame:
    return cnset.subtract(_of_peers(pairs, content), applied, REPLICA_ORIGIN_KEY)


@rule(like="pairs", adds="believed bigint, truth bigint")
def _lags(pairs: DataFrame, *, content: DataFrame, applied: DataFrame, reported: DataFrame) -> DataFrame:
    """Count each replica's changes that a peer has not reported having (`believed`), and that it actually lacks (`truth`)."""
    layers = {"own": pairs.join(content, list(REPLICA_KEY)), "believed": reported, "truth": _of_peers(pairs, applied)}
    segments = cnset.coverage(
        (*REPLICA_ORIGIN_KEY, "peer"),
        *(rows.select(*REPLICA_RANGE_KEY, "peer", F.lit(1).alias(name)) for name, rows in layers.items()),
    )
    sums = (F.sum(F.when(F.col(name) == 0, _range_size()).otherwise(0)).alias(name) for name in ("believed", "truth"))
    return pairs.join(segments.where("own > 0"), list(_PEER), "left").groupBy(*pairs.columns).agg(*sums)


@rule(
    "keys",
    adds=f"{_LABEL}, standing string, holds bigint, missing bigint, lost bigint, since timestamp, lacks bigint, "
    "peers map<string,struct<believed:bigint,truth:bigint,heard:timestamp>>",
)
def _replica_status(
    replicas: DataFrame, *, content: DataFrame, gaps: DataFrame, lacking: DataFrame, lags: DataFrame, labels: DataFrame
) -> DataFrame:
    """Aggregate the ranges and the `lags` into one row per replica. The function `replicas` describes the columns.

    In `gaps`, `heard` is when a gap was detected. In `lags`, it is when the peer's last message arrived.
    """
    missing, lost = F.when(~F.col("lost"), _range_size()), F.when(F.col("lost"), _range_size())
    amounts = union_all(
        content.select(*REPLICA_KEY, _range_size().alias("holds")),
        gaps.select(*REPLICA_KEY, missing.alias("missing"), lost.alias("lost"), F.col("heard").alias("since")),
        lacking.select(*REPLICA_KEY, _range_size().alias("lacks")),
        lags,
    )
    sums = (F.coalesce(F.sum(name), F.lit(0)).alias(name) for name in ("holds", "missing", "lost", "lacks"))
    peers = _by_peer(F.struct("believed", "truth", "heard"))
    by_replica = replicas.join(amounts, list(REPLICA_KEY), "left").groupBy(*REPLICA_KEY, "standing")
    return labelled(by_replica.agg(*sums, F.min("since").alias("since"), peers.alias("peers")), labels=labels)


@rule("replica_lists", inline=True)
def _live_lists(lists: DataFrame, *, stores: DataFrame) -> DataFrame:
    """Return the replica lists of the folders that clients can see, excluding deleted folders and retired stores."""
    return lists.where(F.col("folder") != HIERARCHY).join(stores.where("not retired"), list(STORE_KEY), "left_semi")


def folders(selection: Selection) -> Query:
    """Query the live folders of each store, with their replica lists."""
    state = selection.state
    node = _folder_lists(_live_lists(state.node("replica_lists"), stores=state.node("stores")), labels=selection.labels)
    return Query(
        state.evaluator, node, _unrenamed("org", "at", "store", "path", "id", "replicas", "properties") | {"id": "folder"}
    )


@rule("keys", adds=f"{_LABEL}, replicas map<string,string>, properties map<string,string>")
def _folder_lists(lists: DataFrame, *, labels: DataFrame) -> DataFrame:
    replica_status = F.when(F.col("listing") == Listing.LISTED, ReplicaStatus.ACTIVE).otherwise(ReplicaStatus.DELETE_PENDING)
    holders = lists.withColumn("peer", F.when(F.col("listing") != Listing.GONE, F.col("peer")))
    listed = holders.groupBy(*REPLICA_KEY).agg(_by_peer(replica_status).alias("replicas"))
    # The record format has `properties`, which a listing leaves out.
    return labelled(listed, labels=labels).withColumn("properties", F.lit(None).cast("map<string,string>"))


def referrals(selection: Selection) -> Query:
    """Query the stores to which each store refers a folder's clients, in order.

    Clients are spread over the first `cheapest` stores.
    """
    state = selection.state
    lists = _live_lists(state.node("replica_lists"), stores=state.node("stores"))
    node = _referrals(selection.labels, lists=lists, **{name: state.node(name) for name in ("replicas", "stores", "links")})
    return selection.query(node, "stores", "costs", "cheapest")


@rule(like="labels", adds="stores array<string>, costs array<bigint>, cheapest bigint")
def _referrals(labels: DataFrame, *, lists: DataFrame, replicas: DataFrame, stores: DataFrame, links: DataFrame) -> DataFrame:
    readers = in_folders(labels, lists).withColumn("id", F.col("folder"))
    targets = referral.refer(readers, lists=lists, replicas=replicas, stores=stores, links=links)
    ranked = F.array_sort(F.collect_list(F.when(F.col("rank").isNotNull(), F.struct("rank", "peer", "cost"))))
    by_reader = readers.join(targets, list(REPLICA_KEY), "left").groupBy(*labels.columns)
    return by_reader.agg(ranked["peer"].alias("stores"), ranked["cost"].alias("costs"), F.count_if("cheapest").alias("cheapest"))


def winning_changes(selection: Selection, conflict_methods: Mapping[str, int]) -> Query:
    """Query each item at each store with all columns of its winning change, in no particular order."""
    node = _items_with_paths(_items(selection, conflict_methods), labels=selection.labels)
    return Query(selection.state.evaluator, node, _unrenamed(*_ITEM_COLUMNS) | {"item": "object"}, order=())


def items(selection: Selection, conflict_methods: Mapping[str, int]) -> Query:
    """Query each item at each store. `conflict_methods` has the default of each organization."""
    node = _sortable_items(_items(selection, conflict_methods), labels=selection.labels)
    order = (*STORE_KEY, "path", "label_store", "label_life", "number", "folder")
    return selection.query(node, "item", "name", "version", "deleted", "conflict", "losers", order=order)


def _items(selection: Selection, conflict_methods: Mapping[str, int]) -> DataFrame:
    visible = store_state.visible_items(selection.state, selection.labels)
    return _without_conflicts(visible, folders=store_state.last_writer_only(selection.state, conflict_methods))


@rule(amends="items", needs=("items", "folders"), inline=True)
def _without_conflicts(items: DataFrame, *, folders: DataFrame) -> DataFrame:
    marked = items.join(folders.withColumn("hidden", F.lit(True)), list(REPLICA_KEY), "left")
    return marked.withColumn("conflict", F.col("conflict") & F.col("hidden").isNull()).drop("hidden")


@rule(like="items", adds="path string")
def _items_with_paths(items: DataFrame, *, labels: DataFrame) -> DataFrame:
    return labelled(items, labels=labels.select(*REPLICA_KEY, "path"))


@rule(
    "keys",
    adds=f"{_LABEL}, {_LABEL_ORDER}, number bigint, item string, name string, version string, deleted boolean, "
    "conflict boolean, losers array<string>",
)
def _sortable_items(items: DataFrame, *, labels: DataFrame) -> DataFrame:
    selected = items.select(*REPLICA_KEY, F.col("object").alias("item"), "name", "version", "deleted", "conflict", "losers")
    label, number = F.substring_index("item", ":", 1), F.substring_index("item", ":", -1).cast("bigint")
    return labelled(selected, labels=labels).withColumns({**_label_order(label), "number": number})
