"""`Lake.submit`: validation, idempotency and atomicity."""

import hashlib
import shutil
from datetime import UTC, datetime

import pandas as pd
import pytest
from pyspark.sql import functions as F

from pfspark.errors import RefusedError, UsageError
from pfspark.lake import Lake
from pfspark.lake.submission import columns
from pfspark.lake.submission.bulk import SubmitResult
from tests.support.hosts import FEW_ROUNDS
from tests.support.lakes import DAY, GOLDEN_LAKES
from tests.support.selection import only

pytestmark = pytest.mark.integration

NOON = f"{DAY}12:00:00Z"
ALL = "body string, name string, action string, item string, folder string, at string, edit_id string"


@pytest.fixture
def lake(idle_lake_path, spark):
    """/Sales has the item `first`, PFS1:1, at both stores."""
    with Lake.open(idle_lake_path, spark) as opened:
        yield opened


@pytest.fixture
def rows(spark):
    names = [each.split()[0] for each in ALL.split(", ")]
    return lambda *records: spark.createDataFrame([[each.get(name) for name in names] for each in records], ALL)


def stored(lake, table, *names):
    return lake._context.tables.driver.arrow(table, columns=names).to_pylist()


def visible(lake, store="PFS2"):
    items = lake.items(store).where("not deleted").collect()
    return {(row["path"], row["name"]): lake.read(store, row["folder"], row["item"]) for row in items}


@pytest.mark.data_loss
@pytest.mark.parametrize("cache_rows", only("", among=["", "2"]))
def test_posts_modifications_and_deletions_replicate(lake, rows, spark, monkeypatch, cache_rows):
    lake.folder_create("PFS1", "/New", ["PFS1", "PFS2"], at=NOON)
    posts = spark.range(0, 6, 1, 3).select(
        F.format_string("Größe %d", F.col("id") % 5).alias("Body"),
        F.format_string("n%d", "id").alias("name"),
        F.create_map(F.lit("id"), F.col("id").cast("string")).alias("properties"),
        F.when(F.col("id") > 3, "\\New").alias("folder"),
    )
    revisions = rows(
        {"action": "modify", "item": "PFS1:1", "body": "later", "at": f"{DAY}12:02:00"},
        {"action": "modify", "item": "PFS1:1", "body": "earlier", "at": f"{DAY}13:01:00+01:00"},
        {"body": "", "name": "brief", "edit_id": "brief"},
        {"action": "delete", "item": "@brief", "body": "ignored", "at": f"{DAY}12:01:00Z"},
    )
    with monkeypatch.context() as patch:
        patch.setenv("PFSPARK_CACHE_ROWS", cache_rows)
        assert lake.submit(posts, "PFS1", "/Sales", at=NOON) == SubmitResult(submitted=6, known=0)
        assert lake.submit(revisions, "PFS1", "/Sales", at=NOON) == SubmitResult(4, 0)
    assert len(stored(lake, "content", "hash")) == 1 + 5 + 3
    lake.round(f"{DAY}12:05:00Z")
    lake.round(f"{DAY}12:10:00Z")

    expected = {("/New" if n > 3 else "/Sales", f"n{n}"): f"Größe {n % 5}".encode() for n in range(6)}
    assert visible(lake) == expected | {("/Sales", "first"): b"later"}
    items = lake.items("PFS2", "/Sales").where("name like 'n_'").orderBy("cn").collect()
    assert [(row["item"], row["properties"][0]["value"]) for row in items] == [(f"PFS1:{n + 2}", str(n)) for n in range(4)]


@pytest.mark.data_loss
def test_nondeterministic_input_is_evaluated_once(lake, spark):
    evaluations = spark.sparkContext.accumulator(0)

    def draw(_):
        import os

        evaluations.add(1)
        return os.urandom(8)

    lake.submit(spark.range(5).select(F.udf(draw, "binary", useArrow=False)("id").alias("body")), "PFS1", "/Sales")
    content = {row["hash"]: row["body"] for row in stored(lake, "content", "hash", "body")}
    assert evaluations.value == 5 and len(content) == 6
    assert all(
        hashlib.sha256(content[row["hash"]]).hexdigest() == row["hash"] for row in stored(lake, "edits", "hash") if row["hash"]
    )


def test_every_problem_is_reported_and_nothing_is_submitted(lake, rows, monkeypatch):
    monkeypatch.setattr(columns, "MAX_BODY_BYTES", 10)
    lake.folder_create("PFS1", "/Remote", ["PFS2"])
    before = lake._context.tables.log.versions(["edits", "content"])
    bad = rows(
        {"body": "valid"},
        *({"name": f"empty {n}"} for n in range(5)),
        {"body": "x" * 11},
        {"body": "x", "folder": "/Sale"},
        {"body": "x", "folder": "hierarchy"},
        {"body": "x", "folder": "PFS1:99"},
        {"body": "x", "folder": "/Remote"},
        {"body": "x", "action": "create_folder"},
        {"body": "x", "action": "modify"},
        {"body": "x", "item": "PFS1:1"},
        {"body": "x", "at": "yesterday"},
        {"body": "x", "at": "2999-01-01"},
        {"body": "x", "edit_id": "a~2"},
    )
    with pytest.raises(UsageError) as error:
        lake.submit(bad, "PFS1", "/Sales")
    lines = str(error.value).splitlines()
    assert lines[0] == (
        "Nothing was submitted. 5 rows have no `body`. Supply one, which may be empty, or filter out such rows. Examples: "
        + "; ".join(f"row {n + 2} (action 'post', folder '/Sales', name 'empty {n}')" for n in range(3))
        + "."
    )
    starts = [
        "1 row has a body of more than", "3 rows have an unknown or deleted folder.", "1 row has a folder without a replica",
        "1 row has an unknown `action`", "1 row has no `item`", "1 row has an `item`, but", "1 row has an invalid `at`",
        "1 row has an `at` more than a day ahead", "1 row has an `edit_id` in a form that is reserved",
    ]  # fmt: skip
    assert [line[: len(start)] for line, start in zip(lines[1:], starts, strict=True)] == starts
    assert lake._context.tables.log.versions(["edits", "content"]) == before


@pytest.mark.parametrize(
    ("expressions", "folder", "message"),
    [
        (["'x' as body", "id as nmae"], "/Sales", r"4 rows .* column 'nmae'. Did you mean 'name'\?.* '0'; '1'; '2'\.$"),
        (["id as body"], "/Sales", "4 rows have the type bigint in column 'body'. Convert it to binary"),
        (["'x' as body", "map('a', 1) as properties"], "/Sales", "the type map<string,int> in column 'properties'"),
        (["'x' as body", "'y' as BODY"], "/Sales", "a second column 'BODY'"),
        (["'x' as name"], "/Sales", "4 rows have no `body`"),
        (["'x' as body"], None, "4 rows have no folder"),
        (["'x' as body"], "/Sale", r"4 rows have an unknown or deleted folder. Did you mean '/Sales'\?"),
        (["'x' as body", "cast(X'FF' as string) as name"], "/Sales", "4 rows have text that is not valid UTF-8"),
        (["'x' as body", "cast(X'FF' as string) as folder"], None, "4 rows have text that is not valid UTF-8"),
        (["'x' as body", "timestamp_seconds(3e11) as at"], "/Sales", "4 rows have an invalid `at`"),
    ],
)  # fmt: skip
def test_invalid_columns_are_rejected(lake, spark, expressions, folder, message):
    with pytest.raises(UsageError, match=message):
        lake.submit(spark.range(4).selectExpr(*expressions), "PFS1", folder)


def test_other_inputs_are_rejected(lake, spark):
    with pytest.raises(UsageError, match=r"Cannot submit a pandas.DataFrame"):
        lake.submit(pd.DataFrame({"body": ["x"]}), "PFS1", "/Sales")
    with pytest.raises(UsageError, match=r"lake.sink"):
        lake.submit(spark.readStream.format("rate").load(), "PFS1", "/Sales")
    assert lake.submit(spark.range(0).selectExpr("'x' as body", "null as name"), "PFS1", "/Sales") == SubmitResult(0, 0)


@pytest.mark.exhaustive
def test_revisions_are_checked_against_visible_items_and_pending_edits(lake, rows):
    def revise(*records):
        return lake.submit(rows(*({"action": "modify", "body": "x", **each} for each in records)), "PFS1", "/Sales")

    with pytest.raises(UsageError, match="2 rows have the same `item` and time"):
        revise({"item": "PFS1:1"}, {"item": "PFS1:1"})
    with pytest.raises(RefusedError, match=r"2 rows have an `item` that this store does not have.*item 'first'"):
        revise({"item": "PFS1:1"}, {"item": "PFS1:2"}, {"item": "first"})
    pending = lake.post("PFS1", "/Sales", b"pending")
    assert revise({"item": f"@{pending}"}, {"item": "PFS1:1", "action": "delete"}).submitted == 2
    with pytest.raises(RefusedError, match="1 row has an `item` that is deleted"):
        revise({"item": "PFS1:1"})


@pytest.mark.data_loss
def test_repeated_edit_ids_are_known_unless_the_edit_was_refused(lake, rows):
    lake.post("PFS1", "/Sales", b"single", edit_id="a", at=NOON)
    batch = rows(*({"body": str(n), "edit_id": name} for n, name in enumerate(["a", "b", "b", None])))
    assert lake.submit(batch, "PFS1", "/Sales", at=NOON) == SubmitResult(2, 2)
    assert lake.submit(batch.where("edit_id is not null"), "PFS1", "/Sales", at=NOON) == SubmitResult(0, 3)
    assert {row["body"] for row in stored(lake, "content", "body")} == {b"first", b"single", b"1", b"3"}

    lake.folder_delete("PFS1", "/Sales", at=f"{DAY}11:00:00Z")
    lake.folder_create("PFS1", "/Other", ["PFS1"], at=NOON)
    lake.round(NOON)
    assert lake.submit(batch.where("edit_id is not null"), "PFS1", "/Other", at=NOON) == SubmitResult(2, 1)
    assert {"a~2", "b~2"} < {row["edit_id"] for row in stored(lake, "edits", "edit_id")}


@pytest.mark.data_loss
def test_repeated_batch_submits_nothing(lake, rows, spark, caplog):
    lake.folder_create("PFS1", "/New", ["PFS1"], at=NOON)
    batch = rows({"body": "a", "folder": "/New"}, {"action": "delete", "item": "PFS1:1"})
    assert lake.submit(batch, "PFS1", "/Sales", batch_id="load-7", at=NOON) == SubmitResult(2, 0)
    lake.round(NOON)
    assert lake.submit(batch, "PFS1", "/Sales", batch_id="load-7") == SubmitResult(0, 2)
    assert "load-7" not in caplog.text

    drawn = spark.range(3).selectExpr("uuid() as body", "uuid() as edit_id")
    assert lake.submit(drawn, "PFS1", "/Sales", batch_id="load-7") == SubmitResult(0, 3)
    assert "Batch 'load-7' is skipped because it was submitted before, although it now has 3 rows" in caplog.text
    assert lake.submit(drawn, "PFS1", "/Sales", batch_id="load-") == SubmitResult(3, 0)
    assert lake.submit(drawn.selectExpr("body", "uuid() as edit_id"), "PFS1", "/Sales", batch_id="load-").known == 3


@pytest.mark.data_loss
@pytest.mark.usefixtures("as_shipped")
@pytest.mark.parametrize(
    "point", only("before edits", "after edits", among=["before content", "after content", "before edits", "after edits"])
)
def test_interrupted_batch_is_submitted_whole_or_not_at_all(idle_lake_path, spark, rows, point):
    def interrupt(reached):
        if reached == point:
            raise KeyboardInterrupt

    batch = rows(*({"body": str(n)} for n in range(3)))
    with pytest.raises(KeyboardInterrupt):
        Lake.open(idle_lake_path, spark, hook=interrupt).submit(batch, "PFS1", "/Sales", batch_id="b")
    lake = Lake.open(idle_lake_path, spark)
    assert lake.submit(batch, "PFS1", "/Sales", batch_id="b").known == (3 if point == "after edits" else 0)
    hashes = [row["hash"] for row in stored(lake, "edits", "hash", "batch_id") if row["batch_id"]]
    assert len(hashes) == 3 and {*hashes} < {row["hash"] for row in stored(lake, "content", "hash")}


@pytest.mark.exhaustive
def test_default_time_follows_the_creation_of_the_folder(idle_lake_path, spark, rows):
    lake, created = Lake.open(idle_lake_path, spark, ahead=True), datetime(2999, 1, 1, tzinfo=UTC)
    lake.folder_create("PFS1", "/Future", ["PFS1"], at=created)
    lake.submit(rows({"body": "x", "edit_id": "x"}), "PFS1", "/Future")
    assert [row["at"] > created for row in stored(lake, "edits", "edit_id", "at") if row["edit_id"] == "x"] == [True]


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize("cache_rows", ["", "2"])
def test_lake_of_an_older_release_gains_the_batch_columns(tmp_path, spark, rows, monkeypatch, cache_rows):
    shutil.unpack_archive(GOLDEN_LAKES[4], tmp_path / "lake")
    batch = rows(*({"body": str(n), "name": f"n{n}"} for n in range(3)))
    with Lake.open(tmp_path / "lake", spark) as lake:
        with monkeypatch.context() as patch:
            patch.setenv("PFSPARK_CACHE_ROWS", cache_rows)
            assert [lake.submit(batch, "PFS1", "/Sales", batch_id="b", at=NOON).known for _ in range(2)] == [0, 3]
        lake.round(NOON)
        assert lake.items("PFS1").where("name like 'n_'").count() == 3


@pytest.fixture
def sites(two_hosts_template, tmp_path):
    with two_hosts_template.copy(tmp_path, **FEW_ROUNDS) as copy:
        yield copy


@pytest.mark.data_loss
def test_rebuilt_host_knows_its_batches_and_edit_ids(sites, rows, caplog):
    batch, keyed = rows({"body": "a", "name": "a"}, {"body": "unnamed"}), rows({"body": "k", "name": "k", "edit_id": "k"})
    with pytest.raises(RefusedError, match="belongs to host paris"):
        sites["redmond"].submit(batch, "PFS2", "/Sales")
    for host, store in (("redmond", "PFS1"), ("paris", "PFS2")):
        assert sites[host].submit(batch, store, "/Sales", batch_id="b", at=sites.now) == SubmitResult(2, 0)
    assert sites["redmond"].submit(keyed, "PFS1", "/Sales", at=sites.now) == SubmitResult(1, 0)
    sites.settle()
    sites.destroy("redmond")
    rebuilt = sites.init("redmond", rejoin=True)
    sites.settle()
    assert rebuilt.submit(batch, "PFS1", "/Sales", batch_id="b") == SubmitResult(0, 2)
    assert rebuilt.submit(keyed, "PFS1", "/Sales") == SubmitResult(0, 1)
    assert "Batch 'b'" not in caplog.text
    bodies = rebuilt.items("PFS1", "/Sales", bodies=True).collect()
    assert sorted(row["body"] for row in bodies) == [b"a", b"a", b"k", b"old", b"unnamed", b"unnamed"]
