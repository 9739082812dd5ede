"""The sites of a store and its peer, and the cost of the link between them."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.model.keys import STORE_KEY


def with_sites(pairs: DataFrame, stores: DataFrame, *peer_columns: str) -> DataFrame:
    """Add `from_site`, `to_site` and the directory's `peer_columns` to pairs (org, store, peer).

    A pair is dropped unless both stores are in the directory.
    """
    local = stores.select(*STORE_KEY, F.col("site").alias("from_site"))
    remote = stores.select("org", F.col("store").alias("peer"), F.col("site").alias("to_site"), *peer_columns)
    return pairs.join(local, list(STORE_KEY)).join(remote, ["org", "peer"])


def is_same_site() -> Column:
    """Return whether the store and its peer are in the same site."""
    return F.col("from_site") == F.col("to_site")


def cost() -> Column:
    """Return the cost of reaching the peer: 0 within a site, otherwise the link's `cost`, or 1 without a link."""
    return F.when(is_same_site(), 0).otherwise(F.coalesce("cost", F.lit(1)))
