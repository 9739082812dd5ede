"""Tables in various layouts, and random statements on them with the values that Delta or its change feed alter."""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

import pyarrow as pa
from deltalake import DeltaTable, Field, write_deltalake
from pyspark.sql import DataFrame

from tests.support.table_sync import Copy
from tests.support.table_users import ADDED, Row, Table

KEY = ("id", "tag")
IDS = 12
"""Each `id` has two keys or more."""
NOT_UTF8 = (b"M\xfc", b"M\xfd")
"""Delta stores both as `M\ufffd` in a partition column and in its change feed."""
UNFIT = (b"", b"__HIVE_DEFAULT_PARTITION__", *NOT_UTF8)
"""The strings that a partition column cannot hold."""
TEXTS = (b"eu", b"", b"us", "M\ufffd".encode(), b"eu", b"__HIVE_DEFAULT_PARTITION__", b"us")
RATIOS = ("-0.0", "0.0", "NaN", "1.5")
DAYS = ("0001-01-01", "1582-10-04", "2026-01-05")
SKIPPED_DAY = "1582-10-10"
"""The change feed alters it, because Java's old calendar does not have it."""


@dataclass(frozen=True)
class Layout:
    """How the users of a site create their table, and with which engine they write it."""

    has_feed: bool
    partitioning: tuple[str, ...] = ()
    clustering: tuple[str, ...] = ()
    has_deletion_vectors: bool = False
    uses_delta_rs: bool = False

    def can_hold(self, row: Row) -> bool:
        return not any(name in self.partitioning and value in UNFIT for name, value in row)


def as_table(rows: DataFrame) -> Table:
    """Collect rows exactly. Python would decode their strings, and take -0.0 for 0.0."""
    cells = rows.selectExpr(*(f"binary(string({name})) AS {name}" for name in rows.columns)).collect()
    return Counter(frozenset((name, bytes(each)) for name, each in row.asDict().items() if each is not None) for row in cells)


def _text(value: bytes) -> str:
    return f"string(x'{value.hex()}')" if any(map(value.endswith, NOT_UTF8)) else f"'{value.decode()}'"


class Statements:
    """The statements of all users. Each writes a new `v`.

    `NOT_UTF8` and `SKIPPED_DAY` are rare, because a pass that finds them in the change feed compares all rows instead.
    `is_utf8` leaves those strings out, because delta-rs cannot read them.
    """

    def __init__(self, seed: int, *, is_utf8: bool) -> None:
        self._numbers = itertools.count()
        # How many partial statements precede another one changes nothing about it.
        self._rngs = {is_partial: random.Random(f"{seed} {is_partial}") for is_partial in (False, True)}
        self._rare_texts = TEXTS if is_utf8 else NOT_UTF8
        self._keys = [(index // 2, TEXTS[index % len(TEXTS)]) for index in range(2 * IDS)]
        self._keys += [] if is_utf8 else [(1, each) for each in NOT_UTF8]

    def _assignments(self, v: bytes, index: int, added: Iterable[str] = (), *, is_rare: bool) -> dict[str, str]:
        """Return an expression for each column beside the key, which both engines understand."""
        texts = self._rare_texts if is_rare else TEXTS
        text = texts[index % len(texts)]
        return {
            "v": _text(v + b" " + text),
            "region": _text(text),
            "ratio": f"CAST('{RATIOS[index % len(RATIOS)]}' AS DOUBLE)",
            "day": f"CAST('{SKIPPED_DAY if is_rare and index % 3 else DAYS[index // 2 % len(DAYS)]}' AS DATE)",
            **dict.fromkeys(added, _text(v)),
        }

    def _query(self, rows: dict[tuple[int, bytes], dict[str, str]]) -> str:
        values = ", ".join(f"({', '.join((str(id), _text(tag), *row.values()))})" for (id, tag), row in rows.items())
        return f"SELECT /*+ COALESCE(1) */ * FROM VALUES {values} AS rows({', '.join((*KEY, *next(iter(rows.values()))))})"

    def create(self, copy: Copy, layout: Layout, *, is_empty: bool) -> None:
        """Create a table with the first rows, as far as it can hold them. These have every value."""
        rows = {key: self._assignments(b"first", index + index // 8, is_rare=key[0] == 2) for index, key in enumerate(self._keys)}
        unfit = ", ".join(f"'{each.hex().upper()}'" for each in UNFIT)
        conditions = [f"{not is_empty}", *(f"hex(string({name})) NOT IN ({unfit})" for name in layout.partitioning)]
        query = f"{self._query(rows)} WHERE {' AND '.join(conditions)}"
        features = {"delta.enableChangeDataFeed": layout.has_feed, "delta.enableDeletionVectors": layout.has_deletion_vectors}
        properties = {name: "true" for name, is_enabled in features.items() if is_enabled}
        if layout.uses_delta_rs:
            write_deltalake(copy.path, self._arrow(copy, query), partition_by=[*layout.partitioning], configuration=properties)
            return
        clauses = {
            "PARTITIONED BY": layout.partitioning,
            "CLUSTER BY": layout.clustering,
            "TBLPROPERTIES": [f"{name} = true" for name in properties],
        }
        options = " ".join(f"{clause} ({', '.join(items)})" for clause, items in clauses.items() if items)
        copy.sql(f"CREATE TABLE $t USING delta {options} AS {query}")

    def add_column(self, copy: Copy, layout: Layout) -> None:
        name = f"{ADDED}{next(self._numbers)}"
        if layout.uses_delta_rs:
            DeltaTable(copy.path).alter.add_columns(Field(name, "string"))
        else:
            copy.sql(f"ALTER TABLE $t ADD COLUMN {name} STRING")

    def change_rows(self, copy: Copy, layout: Layout, *, is_partial: bool) -> str:
        """Run a random statement, and return a description of it. One that `is_partial` leaves most rows alone."""
        rng, v = self._rngs[is_partial], f"{copy.store} {next(self._numbers)}".encode()
        kind = rng.choice([*["UPDATE"] * 2, *["MERGE"] * 3, "DELETE", *["OVERWRITE"] * (not is_partial)])
        sizes = [2, IDS // 3] if is_partial or kind == "DELETE" else [2, IDS // 3, IDS - 1]
        ids = sorted(rng.sample(range(IDS), rng.choice(sizes)))
        condition = f"id IN ({', '.join(map(str, ids))})"
        added = [name for name in copy.spark.table(copy.name).columns if name.startswith(ADDED)]
        rare_id = rng.choice([*ids, *[None] * 2 * len(ids)])
        rows = {
            key: self._assignments(v, rng.randrange(1_000), added, is_rare=key[0] == rare_id)
            for key in self._keys
            if key[0] in ids
        }
        assignments, query = rng.choice([*rows.values()]), self._query(rows)
        matches, deletes = " AND ".join(f"t.{name} = s.{name}" for name in KEY), "t.id % 4 = 0"
        if not layout.uses_delta_rs:
            actions = f"WHEN MATCHED AND {deletes} THEN DELETE WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
            statements = {
                "UPDATE": f"UPDATE $t SET {', '.join(map(' = '.join, assignments.items()))} WHERE {condition}",
                "MERGE": f"MERGE INTO $t AS t USING ({query}) AS s ON {matches} {actions}",
                "DELETE": f"DELETE FROM $t WHERE {condition}",
                "OVERWRITE": f"INSERT OVERWRITE $t BY NAME {query}",
            }
            copy.sql(statements[kind])
        elif kind == "UPDATE":
            DeltaTable(copy.path).update(assignments, predicate=condition)
        elif kind == "MERGE":
            merge = DeltaTable(copy.path).merge(self._arrow(copy, query), matches, "s", "t")
            merge.when_matched_delete(deletes).when_matched_update_all().when_not_matched_insert_all().execute()
        elif kind == "DELETE":
            DeltaTable(copy.path).delete(condition)
        else:
            write_deltalake(copy.path, self._arrow(copy, query), mode="overwrite")
        return f"{kind} {condition}: {v.decode()}"

    @staticmethod
    def _arrow(copy: Copy, query: str):
        rows = copy.spark.sql(query).toArrow()
        return rows.cast(pa.schema(each.with_nullable(True) for each in rows.schema))
