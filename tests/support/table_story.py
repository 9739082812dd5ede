"""The main path of a table's sync, for the processes of the deployment tests. It imports no test library."""

from pfspark import Lake

EXPECTED = "[(0, 'source', '[0]'), (1, 'copy', '[1]'), (3, 'old', '[3]')] [(1, 'source')]"


def replicate(lake: Lake, spark, source: str, copy: str) -> str:
    """Copy a table from PFS1 to PFS2, and change it at both. Return the rows of the copy and the conflicts."""

    def sync(table, store):
        counts = lake.sync_table(table, store, "/Sales", key="id", direction="both", delete=True)
        lake.run(flush=True)
        return counts["/Sales"]

    nested = "parse_json(concat('[', id, ']')) AS details, map(id, array(NULL, -0.0D)) AS m"
    rows = f"SELECT id, 'old' AS v, {nested} FROM range(0, 4, 1, 2)"
    spark.sql(f"CREATE TABLE {source} USING delta TBLPROPERTIES (delta.enableChangeDataFeed = true) AS {rows}")
    assert sync(source, "PFS1")["pulled"] == sync(copy, "PFS2")["pushed"] == 4
    spark.sql(f"UPDATE {source} SET v = 'source' WHERE id < 2")
    spark.sql(f"DELETE FROM {source} WHERE id = 2")
    spark.sql(f"UPDATE {copy} SET v = 'copy' WHERE id = 1")
    sync(source, "PFS1")
    sync(copy, "PFS2")
    found = spark.table(copy).selectExpr("id", "v", "to_json(details)"), lake.row_conflicts("PFS2", "/Sales").select("id", "v")
    return " ".join(str(sorted(map(tuple, each.collect()))) for each in found)
