"""Two tables that exceed the shipped thresholds, with and without a key, go through their whole life in the same calls."""

import pytest

from pfspark.spark.data import limits
from pfspark.spark.runtime.tuning import BULK_ROWS, session_for_rows

ROWS = 110_000
TABLES = "keyed", "keyless"
IDS = f"range(0, {ROWS}, 1, 2)"


def fingerprints(spark, *sources):
    """Return the number of rows and a sum of their hashes for each table or subquery, computed without pfspark."""
    parts = (f"SELECT {position}, count(*), sum(xxhash64(*) DIV {ROWS * 2}) FROM {each}" for position, each in enumerate(sources))
    return [row[1:] for row in sorted(session_for_rows(spark, BULK_ROWS).sql(" UNION ALL ".join(parts)).collect())]


@pytest.mark.integration
@pytest.mark.data_loss
def test_large_tables_are_verified_after_each_event_of_their_life(hosts, spark, pytestconfig):
    """A verification costs more than most events, and reads all that they have stored. CI therefore verifies once.

    It ends before the reseed and the refill, which copy all rows again as the first copy has. Small tables guard their rules.
    """
    eu, us = hosts
    assert ROWS > limits.MAX_ROWS

    def edit(site, *statements):
        for table in TABLES:
            for each in statements:
                session_for_rows(spark, BULK_ROWS).sql(each.replace("$t", site[table].name))

    def call(site, **options):
        counts = site.replicate(**options)
        assert not site.problems
        return counts

    def check(verifying, keyed, keyless=None, *, verifies=pytestconfig.option.exhaustive):
        """Compare the tables of both sites with queries, and verify those of one."""
        expected = f"({keyed})", f"({keyless or keyed})"
        found = fingerprints(spark, *expected, *(site[table].name for site in hosts for table in TABLES))
        assert found[2:] == found[:2] * 2
        if not verifies:
            return
        results = call(verifying, verify=True)
        assert [int(results[table].pop("checksum").partition(":")[0]) for table in TABLES] == [rows for rows, _ in found[:2]]
        assert results == {table: {} for table in TABLES}

    # The first copy
    rows = f"SELECT id, 'old' AS v FROM {IDS}"
    edit(eu, f"CREATE TABLE $t USING delta TBLPROPERTIES (delta.enableChangeDataFeed = true) AS {rows}")
    assert call(eu, keys={"keyed": "id"}) == {table: {"rows_sent": ROWS} for table in TABLES}
    assert call(us) == {table: {"rows_written": ROWS} for table in TABLES}
    check(us, rows)

    # An update
    edit(eu, "UPDATE $t SET v = 'new' WHERE id < 50")
    call(eu), call(us)
    check(eu, f"SELECT id, IF(id < 50, 'new', 'old') AS v FROM {IDS}")

    # A conflict. Without a key, both results stay once each site has approved that.
    edit(us, "UPDATE $t SET v = 'us' WHERE id = 99"), call(us)
    edit(eu, "UPDATE $t SET v = 'eu' WHERE id = 99")
    for site in eu, us:
        assert site.replicate()["keyed"]["conflicts"] == 1
        assert {table: len(rows) for table, rows in site.held().items()} == {"keyless": 1}
        site.decide(keyless="approve"), call(site, tables="keyless")
    rows = f"SELECT id, CASE WHEN id < 50 THEN 'new' WHEN id = 99 THEN 'eu' ELSE 'old' END AS v FROM {IDS}"
    both = f"{rows} UNION ALL SELECT 99L, 'us'"
    check(us, rows, both)
    assert eu["keyed"].conflicts() == [(99, "us", "us", False)]

    # An added column
    edit(eu, "ALTER TABLE $t ADD COLUMN n BIGINT", "UPDATE $t SET n = id WHERE id = 7")
    call(eu), call(us)
    rows, both = (f"SELECT *, IF(id = 7, id, NULL) AS n FROM ({each})" for each in (rows, both))
    check(us, rows, both)

    # A deletion, which itself counts as large
    edit(us, f"DELETE FROM $t WHERE id >= {ROWS - BULK_ROWS}")
    call(us, max_delete=BULK_ROWS), call(eu, max_delete=BULK_ROWS)
    check(eu, *(f"{each} WHERE id < {ROWS - BULK_ROWS}" for each in (rows, both)), verifies=True)
    if not pytestconfig.option.exhaustive:
        return

    # A rebuild with other columns. Both sites have written, so it needs a reseed.
    rows = f"SELECT id, 'built' AS w FROM {IDS}"
    edit(eu, f"CREATE OR REPLACE TABLE $t USING delta AS {rows}")
    assert call(eu, tables=TABLES, reseed=True) == {table: {"rows_sent": ROWS} for table in TABLES}
    call(us)
    check(us, rows)

    # A refill after damage
    for table in TABLES:
        us[table].alter_file("w", "bad", compression="zstd", use_dictionary=False)
    assert [each["differing"] for each in us.replicate(verify=True).values()] == [1, 2]
    assert "for 1 key" in us.problems["keyed"] and "w=bad); 1 missing row (id=" in us.problems["keyless"]
    call(us, tables=TABLES, refill=True)
    check(us, rows)
