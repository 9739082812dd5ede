"""Two sites with their lakes and tables on S3 replicate a schema of a Hive metastore, and a directory, from the command line."""

import contextlib
import io
import json
from pathlib import Path

import pytest

from pfspark import cli
from pfspark.spark.session import open_session
from tests.support import s3
from tests.support.processes import python
from tests.support.s3 import s3_jars, s3_server

__all__ = ["s3_jars", "s3_server"]


def command(site, *args, code=0):
    with contextlib.redirect_stdout(io.StringIO()) as output:
        assert cli.run([*args, "--lake", f"s3a://{site}-data/lake"]) == code, args
    return output.getvalue()


def replicate(site, schema, *args):
    results = map(json.loads, command(site, "replicate", schema, "--folder", "/sales", *args, "--json").splitlines())
    return {each["table"]: (each["rows_sent"], each["rows_written"]) for each in results}


def story():
    """EU has a schema in the metastore, and US a directory."""
    spark, directory = open_session(), "s3a://us-data/sales"
    assert spark.conf.get("spark.hadoop.fs.s3a.endpoint").startswith("http://127.0.0.1:")  # otherwise the connector uses AWS
    assert spark.conf.get("spark.sql.catalogImplementation") == "hive"
    Path("sites.toml").write_text(
        'profile = "modern"\nhosts.eu.lake = "s3a://eu-data/lake"\nhosts.us.lake = "s3a://us-data/lake"\n'
    )
    for site in "eu", "us":
        command(site, "init", "--from", "sites.toml", "--host", site)
    spark.sql("CREATE SCHEMA sales")
    spark.sql("CREATE TABLE sales.products USING delta PARTITIONED BY (price) AS SELECT 'desk' AS sku, 120 AS price")
    spark.sql("CREATE VIEW sales.cheap AS SELECT * FROM sales.products WHERE price < 100")
    assert replicate("eu", "sales", "--key", "products=sku") == {"products": (1, 0)}
    assert replicate("us", directory) == {"products": (0, 1)}
    spark.sql(f"UPDATE delta.`{directory}/products` SET price = 110")
    spark.sql(f"CREATE TABLE delta.`{directory}/events` USING delta COMMENT 'clicks' AS SELECT 'click' AS kind")
    assert replicate("us", directory) == {"events": (1, 0), "products": (1, 0)}
    assert command("us", "tables", "wait", "--at-most", "0m", "--json", code=1).count("It lacks changes of this site") == 1
    assert replicate("eu", "sales") == {"events": (0, 1), "products": (0, 1)}  # all writers commit conditionally
    assert [command(site, "tables", "wait", "--json").count('"arrived": true') for site in ("eu", "us")] == [2, 2]
    assert [tuple(spark.table(f"sales.{name}").first()) for name in ("products", "events")] == [("desk", 110), ("click",)]
    assert replicate("eu", "sales") == {}


@pytest.mark.s3
def test_schema_of_a_metastore_and_a_directory_stay_equal(s3_server, s3_jars, tmp_path):
    """The sites run in another process, because the connector must be on the class path when the JVM starts."""
    buckets = [s3_server.create_bucket(f"{site}-data") for site in ("eu", "us")]
    settings = s3.spark_settings(s3_server.endpoint) | {
        **s3.FEWER_REQUESTS,
        "spark.sql.catalogImplementation": "hive",
        "spark.hadoop.javax.jdo.option.ConnectionURL": f"jdbc:derby:{tmp_path}/metastore;create=true",
        "spark.sql.warehouse.dir": "s3a://eu-data/warehouse",
    }
    script = "from tests.deployment.test_replicate_on_s3 import story; story()"
    done = python(script, cwd=tmp_path, **s3.session_environment(settings, s3_jars, tmp_path))
    assert done.returncode == 0, done.stderr[-5000:]
    assert done.stderr.count("Skipping sales.cheap.") == 1
    assert any(each.key.endswith(".parquet") for each in buckets[0].objects.filter(Prefix="warehouse/sales.db/events/"))
    assert not [each.key for bucket in buckets for each in bucket.objects.all() if "_probe" in each.key or "uncond" in each.key]
