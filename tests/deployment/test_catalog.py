"""A lake in a catalog schema behaves like a lake in a directory."""

from __future__ import annotations

import io
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import redirect_stdout
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from pyspark.errors import PySparkException

from pfspark import cli
from pfspark.errors import DamageError, LakeError
from pfspark.lake import Lake
from pfspark.model.constants import RoundKind
from pfspark.replication import loading, runner
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.scratch.checkpoint import CHECKPOINTS
from pfspark.storage import locations
from pfspark.storage import tables as delta_tables
from pfspark.storage.delta import quoting, table_creation
from pfspark.storage.rounds import cursors
from pfspark.storage.rounds.ledger import HISTORY_TABLES, LedgerRow
from pfspark.storage.rounds.ledger_summary import LedgerSummary
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables
from tests.support import mail_generator
from tests.support.arrow_tables import arrow_state
from tests.support.lakes import LakeCopier, assert_same_state, registered, vacuum_history, vacuum_local_history

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SCHEMA = "spark_catalog.`order`"
"""A schema name that is an SQL keyword."""
MONDAY = "2026-01-05T0"
START = datetime(2026, 1, 5, tzinfo=UTC)
MINUTES = count(10, 5)
"""The minutes at which further rounds run."""
COMMANDS = f"""
post --store PFS1 --folder /Sales --name after --text hello --now {MONDAY}0:01:00Z
round --now {MONDAY}0:05:00Z
state --json --as-of 3
items --store PFS2 --folder /Sales
export OUT --store PFS2 --folder /Sales
"""
"""Commands that continue `one_round_lake_path`."""
ALL_COMMANDS = f"""
init --profile modern --start {MONDAY}0:00:00Z
store add PFS1 --site Redmond
store add PFS2 --site Paris
link Redmond Paris --delay 7m
folder create /Sales --store PFS1 --replicas PFS1,PFS2 --now {MONDAY}0:00:00Z
import IN --store PFS1 --folder /Sales --now {MONDAY}0:01:00Z
run --until {MONDAY}0:30:00Z
post --store PFS1 --folder /Sales --name after --text hello --now {MONDAY}0:31:00Z
round --now {MONDAY}0:35:00Z
gaps --json
why --all --json
modify after --text better --store PFS1 --folder /Sales --now {MONDAY}0:36:00Z
run --until {MONDAY}1:00:00Z
state --json
state --json --as-of 5
items --store PFS2 --folder /Sales
diff 5 --json
show
maintain
audit --json
export OUT --store PFS2 --folder /Sales
"""


@pytest.fixture
def schema(spark: SparkSession) -> Iterator[str]:
    """The name of a schema that does not exist yet."""
    yield "spark_catalog.`select`"
    spark.sql("DROP SCHEMA IF EXISTS spark_catalog.`select` CASCADE")


def run_commands(commands: str, where: str, directory: Path) -> dict[str, str]:
    """Return the output of each command, and the exported mail."""
    directory.mkdir()
    mbox, out, outputs = directory / "in.mbox", directory / "out.mbox", {}
    mail_generator.write_mbox(mbox, [each.raw for each in mail_generator.sample_mails(3)])
    for line in commands.strip().splitlines():
        args = [{"IN": str(mbox), "OUT": str(out)}.get(arg, arg) for arg in line.split()]
        with redirect_stdout(io.StringIO()) as stdout:
            assert cli.run([*args, "--lake", where]) == 0, line
        output = stdout.getvalue().replace(where, "the lake").replace(str(out), "OUT")
        outputs[line] = re.sub(r"\b([0-9a-f]{32}|[0-9a-f]{64})\b", "…", output)  # random IDs, and digests that depend on them
    return outputs | {"the mails": out.read_text()}


@pytest.fixture(scope="module")
def catalog_outputs(
    one_round_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[dict[str, str]]:
    """The output of `COMMANDS` in `SCHEMA`."""
    directory = tmp_path_factory.mktemp("catalog")
    with registered(spark, shutil.copytree(one_round_lake_path, directory / "tables"), SCHEMA):
        yield run_commands(COMMANDS, SCHEMA, directory / "mail")


@pytest.fixture
def catalog_lake(catalog_outputs: object) -> str:
    """The lake that `COMMANDS` leave behind. The tests continue it."""
    return SCHEMA


@pytest.mark.integration
def test_commands_give_same_output_in_catalog_and_directory(
    catalog_outputs: dict[str, str], copy_one_round_lake: LakeCopier, tmp_path: Path
) -> None:
    assert catalog_outputs == run_commands(COMMANDS, str(copy_one_round_lake("lake")), tmp_path / "mail")


@pytest.mark.exhaustive
def test_commands_give_same_output_from_init_to_maintenance(schema: str, tmp_path: Path) -> None:
    in_directory = run_commands(ALL_COMMANDS, str(tmp_path / "lake"), tmp_path / "directory")
    assert run_commands(ALL_COMMANDS, schema, tmp_path / "catalog") == in_directory


@pytest.mark.parametrize(
    ("name", "parts", "quoted"),
    [
        ("main.replication", ["main", "replication"], "`main`.`replication`"),
        ("main.eu.my-lake", ["main", "eu", "my-lake"], "`main`.`eu`.`my-lake`"),
        ("main.`my.lake`", ["main", "my.lake"], "`main`.`my.lake`"),
        ("`ma``in`.x", ["ma`in", "x"], "`ma``in`.`x`"),
    ],
)
def test_schema_name_is_parsed_and_quoted_as_in_sql(name: str, parts: list[str], quoted: str) -> None:
    assert locations.SCHEMA.fullmatch(name)
    assert locations.split_schema(name) == parts
    assert quoting.identifier(*parts) == quoted


@pytest.mark.parametrize("name", ["lake", "./a.b", "a/b.c", "s3://a.b", "main.", "`main`", "a.`b"])
def test_invalid_schema_name_is_not_matched(name: str) -> None:
    assert not locations.SCHEMA.fullmatch(name)


def post_and_run_round(lake: Lake) -> None:
    """Post an item and run a round."""
    at = START + timedelta(minutes=next(MINUTES))
    lake.post("PFS1", "/Sales", name="one more", body=b"text", at=at)
    assert lake.round(now=at).round is not None


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_reopened_lake_continues_from_the_state_tables(
    catalog_lake: str, spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch, Lake.open(catalog_lake, spark) as lake:
        patch.setattr(loading, "rebuild", lambda *_: pytest.fail("the state was rebuilt from history"))
        refreshed = lake._context.tables.snapshot().row.cursors[runner.VERSIONS_REFRESHED]
        post_and_run_round(lake)
        assert lake._context.tables.snapshot().row.cursors[runner.VERSIONS_REFRESHED] == refreshed
        cached = dict(arrow_state(lake._context.state()))
    assert cached["changes"].num_rows and cached["folder_properties"].num_rows
    assert_same_state(cached, arrow_state(loading.load_state(lake._context.tables.snapshot(), CHECKPOINTS, from_history=True)))


@pytest.mark.integration
@pytest.mark.data_loss
def test_compacted_files_are_read_after_external_vacuum(
    catalog_lake: str, spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Long after the last round, external maintenance may have replaced the files of the pinned versions."""
    with Lake.open(catalog_lake, spark) as lake:
        counts = {name: lake.table(name).count() for name in HISTORY_TABLES}
    vacuum_history(spark, lake, "state")
    location = spark.sql(f"DESCRIBE DETAIL {catalog_lake}.state").first()["location"].removeprefix("file:")
    with Lake.open(Path(location).parent, spark) as files:
        for name in {*HISTORY_TABLES} - {"state"}:
            vacuum_local_history(files, name)
    with Lake.open(catalog_lake, spark) as lake, pytest.raises(DamageError, match=r"its file .*\.parquet is missing"):
        [*lake.lines("state")]
    monkeypatch.setattr(delta_tables, "MIN_FILE_RETENTION", timedelta(0))
    monkeypatch.setattr(runner, "VERSION_REFRESH_INTERVAL", timedelta(0))
    with Lake.open(catalog_lake, spark) as lake:
        assert {name: lake.table(name).count() for name in HISTORY_TABLES} == counts
        post_and_run_round(lake)
        row = lake._context.tables.snapshot().row
        assert row.cursors[runner.VERSIONS_REFRESHED] == cursors.to_micros(row.began) and not cursors.has_peers(row.cursors)
    monkeypatch.undo()
    with Lake.open(catalog_lake, spark) as lake:
        assert [*lake.lines("state")]


@pytest.mark.exhaustive
def test_catalog_error_reports_its_cause(spark: SparkSession, tmp_path: Path) -> None:
    """The error names the original failure, not the table that is missing as a result."""
    with pytest.raises(LakeError, match=r"Cannot create schema spark_catalog\.a\.b: .*REQUIRES_SINGLE_PART_NAMESPACE"):
        Lake.create("spark_catalog.a.b", spark)
    spark.sql(f"CREATE SCHEMA spark_catalog.taken LOCATION '{tmp_path}'")
    try:
        (tmp_path / "stores").mkdir()
        (tmp_path / "stores" / "theirs").write_text("x")
        with pytest.raises(LakeError, match=r"`stores` in spark_catalog\.taken could not be written: .*not empty"):
            table_creation.create(Tables(spark, "spark_catalog.taken"), "stores", timedelta(days=30))
    finally:
        spark.sql("DROP SCHEMA spark_catalog.taken CASCADE")


@pytest.mark.exhaustive
def test_failed_time_travel_reports_its_cause(schema: str, spark: SparkSession) -> None:
    """Covers a table that is behind the ledger, a table without time travel and a missing table."""
    spark.sql(f"CREATE SCHEMA {schema}")
    tables = Tables(spark, schema)
    table_creation.create(tables, "stores", timedelta(days=30))
    row = LedgerRow(round=3, kind=RoundKind.PLAYED, writer="w", began=START, ended=START, versions={}, cursors={})
    past = Snapshot(tables, row, LedgerSummary(), user_table_versions={"stores": 7})
    with pytest.raises(DamageError, match=r"`stores` in .* cannot be read: its file _delta_log/0+7\.json is missing"):
        past.read("stores")
    name = tables.name("stores")
    spark.sql(f"DROP TABLE {name}")
    spark.sql(f"CREATE TABLE {name} USING parquet AS SELECT 'PFS1' AS store")
    with pytest.raises(LakeError, match=r"`stores` in .* cannot be read: .*TIME_TRAVEL.*\. Fix the cause and try again"):
        past.read("stores")
    spark.sql(f"DROP TABLE {name}")
    with pytest.raises(DamageError, match=r"`stores` in .* cannot be read: its file _delta_log is missing or corrupt"):
        past.read("stores")


@pytest.mark.integration
@pytest.mark.data_loss
def test_delete_retries_after_concurrent_append(schema: str, spark: SparkSession) -> None:
    """A concurrent append makes a Delta delete fail. The retry must keep the appended rows."""
    spark.sql(f"CREATE SCHEMA {schema}")
    tables = Tables(spark, schema)
    table_creation.create(tables, "content", timedelta(days=30))
    body = {"body": b"x", "size": 1, "at": START - timedelta(days=30)}
    tables.writer.append("content", rows_of("content", [{"hash": "old", **body}]))
    original, posted = tables.commits.retrying, []

    def with_conflicts(name: str, statement: Callable[[], Any]) -> Any:
        def conflicting() -> Any:
            if len(posted) < 2:
                posted.append(f"new {len(posted)}")
                tables.writer.append("content", rows_of("content", [{"hash": posted[-1], **body}]))
                raise PySparkException("[DELTA_CONCURRENT_APPEND] Files were added by a concurrent update.")
            return statement()

        return original(name, conflicting)

    tables.commits.retrying = with_conflicts  # type: ignore[method-assign]
    assert (
        tables.writer.delete_matching("content", spark.createDataFrame([("old",)], "hash string"), f"content.at < '{START}'") == 1
    )
    assert sorted(row["hash"] for row in tables.reader.read_raw("content").collect()) == posted == ["new 0", "new 1"]
