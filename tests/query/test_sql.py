"""`Lake.sql` and `pfspark sql`."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.cli.daemon.client import needs_spark
from pfspark.errors import UsageError
from pfspark.lake import Lake
from pfspark.lake.sql import stream_pages
from pfspark.model.schemas import TABLES
from pfspark.query.sql import Query
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.execution import evaluator
from tests.support.lakes import DAY, in_scope


@pytest.mark.parametrize(
    ("text", "tables"),
    [
        ("SELECT 1, changes, count(edits) AS messages FROM State; -- FROM links", {"state"}),
        ("SELECT 'FROM edits;', r'\\' FROM /* /* , links */ it's */ `stores`, (SELECT 1), rounds", {"stores", "rounds"}),
        ("SELECT (SELECT 1 FROM (edits JOIN changes)), state FROM other.links", {"edits", "changes"}),
        ("WITH x AS (TABLE agenda) SELECT 'insert into', 1 AS `insert into` FROM x", {"agenda"}),
    ],
)
def test_only_named_tables_are_selected(text: str, tables: set[str]) -> None:
    assert Query.parse(text).tables & TABLES.keys() == tables


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (" ; -- nothing", "empty"),
        ("SELECT 1; SELECT 2", "several SQL statements"),
        ("/* SELECT */ drop table edits", "not DROP"),
        ("WITH x AS (SELECT 1) INSERT INTO edits TABLE x", "not INSERT"),
        ("WITH x AS (SELECT 1) UPDATE edits SET size = 1", "not UPDATE"),
        ("FROM edits INSERT OVERWRITE edits SELECT *", "not INSERT"),
    ],
)
def test_other_statements_are_rejected(text: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        Query.parse(text)


def test_engine_serves_sql() -> None:
    assert needs_spark(["sql", "SELECT 1"])


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("SELECT * FROM storez", "Unknown table 'storez'.*stores"),
        ("SELECT org,\n  stor FROM stores", "at line 2, column 3: .*`stor`"),
        ("SELECT (1", "unexpected end of input"),
        ("SELECT * FROM stores VERSION AS OF 1", "--as-of"),
    ],
)
def test_invalid_query_is_a_usage_error(gap_lake: Lake, text: str, message: str) -> None:
    with pytest.raises(UsageError, match=message) as raised:
        gap_lake.sql(text)
    assert "_pyspark" not in str(raised.value)


@pytest.mark.exhaustive
def test_ctes_braces_and_session_views(gap_lake: Lake, spark: SparkSession) -> None:
    spark.range(7).createTempView("stores")
    try:
        before = spark.sql("SHOW VIEWS").collect()
        result = gap_lake.sql("WITH stores AS (SELECT store, '{x}' FROM stores) SELECT * FROM stores ORDER BY store DESC;")
        with pytest.raises(UsageError):
            gap_lake.sql("SELECT nothing FROM stores")
        assert result.collect() == [("PFS2", "{x}"), ("PFS1", "{x}")]
        assert gap_lake.sql("SELECT '{{}' -- no table").collect() == [("{{}",)]
        assert spark.sql("SHOW VIEWS").collect() == before and spark.table("stores").columns == ["id"]
    finally:
        spark.catalog.dropTempView("stores")


@pytest.mark.exhaustive
def test_state_of_an_old_format(gap_lake: Lake) -> None:
    query = """
        SELECT store, path, standing, gap.cn_max, held.cn_min, (SELECT count(*) FROM pending_edits)
        FROM backfill_array gap JOIN current_cnsets held USING (org, store, folder, origin)
        JOIN folder_paths USING (org, store, folder) JOIN current_replicas USING (org, store, folder)
    """
    assert gap_lake.sql(query).collect() == [("PFS1", "/Sales", "active", 1, 2, 0)]
    assert gap_lake.sql("TABLE backfill_array", as_of=5).collect() == []


@pytest.mark.integration
def test_plain_sql_agrees(new_lake_path: Path, spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The manual's query, on a table with tombstones and an uncommitted row."""
    root = shutil.copytree(new_lake_path, tmp_path / "lake")
    with Lake.open(root, spark) as lake:
        first = lake.round(f"{DAY}00:00:00Z").round
        assert first is not None
        lake.close()
        stray = {"org": "main", "message_id": "stray", "recipient": "PFS2", "deleted": False, "round": first + 1}
        lake._context.tables.writer.append("in_flight", rows_of("in_flight", [stray]))
        last = lake.round(f"{DAY}00:05:00Z").round
        assert not lake.table("in_flight").where("deleted").isEmpty()
        for number, as_of in ((last, None), (first, first)):
            [(version,)] = spark.sql(f"SELECT versions['in_flight'] FROM delta.`{root}/rounds` WHERE round = {number}").collect()
            plain = spark.sql(f"""
                WITH committed AS (
                    SELECT *, max(round) OVER (PARTITION BY org, message_id, recipient) AS latest
                    FROM delta.`{root}/in_flight` VERSION AS OF {version}
                    WHERE round IN (SELECT round FROM delta.`{root}/rounds` WHERE round <= {number} AND kind <> 'opened')
                )
                SELECT * EXCEPT (deleted, round, latest) FROM committed WHERE round = latest AND NOT deleted
            """).collect()
            assert plain and sorted(plain) == sorted(lake.sql("TABLE in_flight", as_of).collect())
            monkeypatch.setenv(limits.CACHE_VARIABLE, "0")  # the past round is read by Spark


@pytest.mark.exhaustive
def test_stream_keeps_the_order_across_pages(gap_lake: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(limits.CACHE_VARIABLE, "0")
    monkeypatch.setattr(evaluator, "PAGE_ROWS", 10)
    pages = list(in_scope(gap_lake, stream_pages, gap_lake.sql("SELECT id FROM range(30) ORDER BY id DESC")))
    assert len(pages) == 3 and pa.concat_tables(pages)["id"].to_pylist() == list(range(29, -1, -1))


@pytest.mark.integration
def test_text_output(gap_lake: Lake, run: Callable[..., str]) -> None:
    command = ("sql", "--lake", gap_lake._context.where)
    record = json.loads(run(*command, "SELECT start, NULL AS kind, map('a', X'00') AS m FROM organizations", "--json"))
    assert record["values"] == {"start": f"{DAY}00:00:00Z", "kind": None, "m": {"a": "AA=="}}
    assert run(*command, "SELECT max(round) a, '=1' a FROM rounds", "--as-of", "5", "--format", "csv") == "a,a\n5,'=1\n"
    assert run(*command, "SELECT store FROM stores ORDER BY store").split()[-2:] == ["PFS1", "PFS2"]
    run(*command, "SELECT 1 a, 2 a", "--json", code=2, stderr="several columns named 'a'")
    run(*command, "SELECT 1 / id FROM range(1)", code=2, stderr="DIVIDE_BY_ZERO")


@pytest.mark.exhaustive
def test_parquet_output(gap_lake: Lake, capsysbinary: pytest.CaptureFixture[bytes]) -> None:
    query = "SELECT 1.5, array(1) a, DATE'2026-01-05' d, NULL n, INTERVAL 1 DAY i"
    assert cli.run(["sql", query, "--format", "parquet", "--lake", gap_lake._context.where]) == 0
    table = pq.read_table(pa.BufferReader(capsysbinary.readouterr().out))
    assert table["1.5"].type == pa.decimal128(2, 1) and table["a"].to_pylist() == [[1]]


def test_variables_stay_as_they_were_typed(spark):
    values = r"""'${x}', "${env:HOME}", r'\${x}', '\\${x}', /* ' ${x */ `${y}` -- ${z}"""
    query = Query.parse(f"SELECT {values}\nFROM (SELECT 'name' AS `${{y}}`)")
    assert tuple(query.run(spark, (), spark.table).first()) == ("${x}", "${env:HOME}", "\\${x}", "\\${x}", "name")
    with pytest.raises(UsageError, match="Invalid query"):
        Query.parse("SELECT 1${x}").run(spark, (), spark.table)
