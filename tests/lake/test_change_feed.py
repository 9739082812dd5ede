"""The manual's recipe that replicates a table's change feed and keeps an equal table at another site."""

import pytest

from pfspark.lake import Lake
from tests.test_docs import blocks

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]


def test_mirror_follows_inserts_updates_deletions_and_a_reused_key(idle_lake_path, spark, tmp_path, monkeypatch):
    """PFS2 posts a second item for key 5, which a later upsert deletes without changing the first."""
    monkeypatch.chdir(tmp_path)
    with Lake.open(idle_lake_path, spark) as lake:
        recipe = {"spark": spark, "lake": lake}
        [text] = (block.text for block in blocks("dataframes") if "readChangeFeed" in block.text)
        exec(text, recipe)  # noqa: S102
        products, mirror = recipe["products"], recipe["mirror"]
        assert sorted(map(tuple, spark.table(mirror).collect())) == [(1, 120), (2, 45), (3, 30), (5, 10)]

        lake.post("PFS2", "/Products", '{"id":5,"price":10}', "5")
        spark.sql(f"DELETE FROM {products} WHERE id IN (2, 3)")
        spark.sql(f"UPDATE {products} SET id = id * id, price = price + id % 5")  # also changes the key 5
        lake.run(flush=True)
        token = lake.rounds().selectExpr("max_by(token, round)").first()[0]  # the mirror already has these rows
        spark.sql(f"INSERT INTO {products} VALUES (5, 10), (4, 70)")
        recipe["publish_changes"]()
        lake.run(flush=True)
        token = recipe["refresh_mirror"](token)
        assert sorted(map(tuple, spark.table(mirror).collect())) == [(1, 121), (4, 70), (5, 10), (25, 10)]

        spark.sql(f"INSERT INTO {products} VALUES (2, 50)")
        recipe["publish_changes"]()
        lake.run(flush=True)
        recipe["refresh_mirror"](token)
        assert sorted(spark.table(mirror).collect()) == sorted(spark.table(products).collect())
        assert lake.items("PFS2", "/Products").where("name = '2'").count() == 2
