"""The tables that `Lake.publish` writes for readers of plain SQL. pfspark never reads them for a decision."""

from __future__ import annotations

from pfspark.model.output_schemas import RECORD_SCHEMAS
from pfspark.model.table import Table, by_name, columns


def _of_records(name: str, description: str, kind: str, key: tuple[str, ...], omitted: tuple[str, ...]) -> Table:
    kept = tuple(column for column in RECORD_SCHEMAS[kind].columns if column.name not in omitted)
    return Table(name, description, key, kept, "publish")


# A column that changes with every round is omitted, because each publication would rewrite its rows.
PUBLISHED_TABLES = by_name(
    [
        _of_records(
            "replicas", "the change numbers that each replica has, has sent and lacks", "state",
            ("org", "store", "folder", "id"), ("at",),
        ),
        _of_records(
            "gaps", "the ranges of changes that each store knows to be missing", "gap",
            ("org", "store", "folder", "id", "origin", "cn_min"), ("at",),
        ),
        _of_records(
            "folders", "the folders in each store's copy of the hierarchy, with their replica lists", "folder",
            ("org", "store", "id"), ("at", "properties"),  # a listing has no properties
        ),
        _of_records(
            "hosts", "the lakes that run an organization's stores, as this lake found them when it published", "host",
            ("org", "host"), ("round", "round_read", "read_until", "lag_s", "awaited_s"),
        ),
        Table(
            "tables", "the replicated tables, with their lag and their problems", ("org", "sync"), columns("""
org | string | organization name
sync | string | ID of the table's sync
store | string | store name
folder | string | path of the table's folder
target | string | full name of the table
last_pass | timestamp | last pass that had work or, if later, the last hourly sign of life of `replicate`
rows | bigint | number of rows in the table after that pass
conflicts | bigint | number of losing versions after that pass
problem | string | the first thing that is blocked, held or left out; null if there is none
lag_since | timestamp | time of the oldest change that the lake has or misses and the table lacks; its age is the lag
checksum | string | checksum of the rows at the last verification; it is equal at sites that have applied the same changes
verified_at | timestamp | time of that verification
"""), "publish",
        ),
    ]
)  # fmt: skip
"""The tables that show the results of `Lake` queries."""

PUBLICATIONS = Table(
    "publications", "the published rounds, with the version of each other table", ("publication",), columns("""
publication | bigint | number of the publication, starting at 1
round | bigint | round that the tables show; a lake that was restored from a backup uses its numbers again
token | string | token of that round, which identifies it even across restores
at | timestamp | time on the organization's clock; of several organizations, the latest
org_times | map<string,timestamp> | time on the clock of each organization
versions | map<string,bigint> | Delta version of each other table, for VERSION AS OF; absent if the table was dropped since
published_at | timestamp | system time at which all tables had been written
"""), "publish",
)  # fmt: skip
