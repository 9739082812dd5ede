"""The manual's recipe that replicates a table's change feed and keeps an equal table at another site."""

import pytest

from pfspark.lake import Lake
from tests.support.selection import only
from tests.test_docs import blocks

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]


@pytest.fixture
def recipe(idle_lake_path, spark, tmp_path, monkeypatch):
    """The variables and functions of the recipe, after it has run."""
    monkeypatch.chdir(tmp_path)
    with Lake.open(idle_lake_path, spark) as lake:
        names = {"spark": spark, "lake": lake}
        [text] = (block.text for block in blocks("dataframes") if "readChangeFeed" in block.text)
        exec(text, names)  # noqa: S102
        yield names


@pytest.mark.parametrize("files", only(2, among=[2, 1000]))
def test_mirror_follows_an_overwrite_a_restore_and_a_new_checkpoint(recipe, spark, files):
    """By default, Delta ends a micro-batch after 1,000 files, which would separate the overwrite's deletions from its rows."""
    lake, products = recipe["lake"], recipe["products"]

    def replicated_keys():
        lake.run(flush=True)
        return sorted(int(row["name"]) for row in lake.items("PFS2", "/Products").where("not deleted").collect())

    spark.sql(f"INSERT OVERWRITE {products} SELECT id, 7 FROM range(2, {files + 2}, 1, {files})")
    recipe["publish_changes"]()
    assert replicated_keys() == [*range(2, files + 2)]
    spark.sql(f"RESTORE TABLE {products} TO VERSION AS OF 1")
    recipe["publish_changes"]()
    assert replicated_keys() == [1, 2, 3, 5]
    spark.sql(f"DELETE FROM {products} WHERE id = 3")
    recipe["publish_again"]("second")
    assert replicated_keys() == [1, 2, 5]
    recipe["refresh_mirror"](recipe["token"])
    assert sorted(map(tuple, spark.table(recipe["mirror"]).collect())) == [(1, 120), (2, 45), (5, 10)]


@pytest.mark.exhaustive
def test_mirror_follows_inserts_updates_deletions_and_a_reused_key(recipe, spark):
    """PFS2 posts a second item for key 5, which a later upsert deletes without changing the first."""
    with recipe["lake"] as lake:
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
