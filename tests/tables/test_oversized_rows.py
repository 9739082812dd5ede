"""A row that no batch can hold is named and left out, and stops nothing else."""

import random

import pyarrow as pa
import pytest
from deltalake import write_deltalake

from pfspark.sync.table.rows import encoding
from tests.support.schemas import assert_equal_without_problems, settle
from tests.support.table_sync import FEED
from tests.support.thresholds import at_any_size
from tests.tables.test_rebuilds import KEYED, LIMIT, copy_all, letters, numbered, text_of
from tests.tables.test_unfit_definitions import NIGHT, NOON, define, in_tokyo
from tests.tables.test_verdicts_and_rivals import send_rival_overwrites

pytestmark = pytest.mark.data_loss

MIB = 1 << 20
LARGE = "array_join(transform(sequence(1, 40000), n -> sha2(string(n), 256)), '')"
"""SQL for a text that has a little over 1 MiB after compression."""


@pytest.fixture
def low_limit(monkeypatch):
    """Make `LARGE` too large."""
    monkeypatch.setattr(encoding, "MAX_ROW_BYTES", MIB), monkeypatch.setattr(encoding, "BATCH_BYTES", MIB // 4)


@pytest.mark.integration
@at_any_size
def test_rows_arrive_beside_an_oversized_one_an_unfit_expression_and_a_required_field(spark, copies, low_limit):
    """Each of the three has stopped all rows."""
    a, b = copies[0].in_new_folder("unfit", "AB")
    with in_tokyo(spark):
        define(a, "place STRUCT<city: STRING NOT NULL>, at TIMESTAMP, day DATE GENERATED ALWAYS AS (date(at))")
        a.sql(f"INSERT INTO $t (id, place, at) SELECT 1, struct('a'), {NIGHT} UNION ALL SELECT 2, struct({LARGE}), {NOON}")
    assert a.send(key="id") == {"pulled": 1, "unkept": 1} and b.sync() == {"pushed": 1, "unkept": 1}
    b.sql(f"INSERT INTO $t SELECT 3, struct('b'), {NOON}, date({NOON})"), b.send()
    assert a.sync() == {"pushed": 1, "known": 1, "unkept": 1} and "the key id=2 has 1." in a.notices[0]
    assert b.values("place.city") == {1: "a", 3: "b"} and b.rows() == [each for each in a.rows() if each[0] != 2]


@pytest.mark.exhaustive
def test_row_over_the_shipped_limit_is_left_out_and_one_just_under_it_arrives(hosts):
    """Row 2 would exceed the limit in one batch with row 1. Row 4 is large only until it is compressed."""
    eu, us = hosts
    noise = random.Random(0).randbytes
    values = {1: noise(3 * MIB), 2: noise(63 * MIB), 3: noise(66 * MIB), 4: bytes(70 * MIB), 5: b"small"}
    write_deltalake(eu["files"].path, pa.table({"id": [*values], "v": [*values.values()]}))
    assert eu.replicate(keys={"files": "id"}) == {"files": {"rows_sent": 4}}
    assert "the row with the key id=3 has 66.0 MiB" in eu.problems["files"]
    us.replicate()
    sizes = dict(us["files"].spark.sql(f"SELECT id, length(v) FROM {us['files'].name}").collect())
    assert sizes == {key: len(each) for key, each in values.items() if key != 3}


@pytest.mark.exhaustive
def test_oversized_row_stays_a_problem_until_it_is_changed(hosts, low_limit):
    eu, us = hosts
    eu["keyed"].create(numbered(0, 4), KEYED), eu["keyless"].create(numbered(0, 4), FEED)
    eu.replicate(), us.replicate()
    eu["keyed"].sql(f"UPDATE $t SET v = IF(id = 1, {LARGE}, 'new') WHERE id < 2")
    eu["keyless"].sql(f"INSERT INTO $t SELECT 7, {LARGE} UNION ALL SELECT 8, 'new'")
    us["keyed"].sql("UPDATE $t SET v = 'us' WHERE id IN (1, 2)"), us.replicate()
    assert eu.replicate() == {"keyed": {"rows_sent": 1, "rows_written": 1}, "keyless": {"rows_sent": 1}}
    problems = eu.problems
    assert "key id=1 has 1." in problems["keyed"] and "a row with the hash" in problems["keyless"]
    assert "6b86b" not in problems["keyless"]
    assert len(eu["keyed"].values()[1]) > MIB and (eu.replicate(), eu.problems) == ({}, problems)

    for name in problems:
        eu[name].sql("INSERT INTO $t VALUES (9, 'later')")
    assert (eu.replicate(), eu.problems) == ({name: {"rows_sent": 1} for name in problems}, problems)
    assert [each["differing"] for each in eu.replicate(verify=True).values()] == [1, 1]
    us.replicate()
    assert us["keyed"].values() == {0: "new", 1: "us", 2: "us", 3: "old", 9: "later"} and len(us["keyless"].rows()) == 6

    eu["keyed"].sql("UPDATE $t SET v = 'short' WHERE id = 1"), eu["keyless"].sql("DELETE FROM $t WHERE id = 7")
    eu.replicate(), eu.replicate(verify=True)
    assert_equal_without_problems(eu, us)
    assert us["keyed"].values()[1] == "short" and us["keyed"].conflicts() == [(1, "us", "us", False)]


@pytest.mark.exhaustive
def test_large_first_copy_and_reseed_leave_out_an_oversized_row(hosts, low_limit):
    eu, us = hosts
    rows = f"SELECT id, IF(id = 5, {LARGE}, md5(string(id))) AS v FROM range(0, 40000, 1, 1)"
    eu["keyed"].create(rows, KEYED), eu["keyless"].create(rows, FEED)
    for options in {}, {"tables": ["keyed", "keyless"], "reseed": True}:
        assert eu.replicate(**options) == {"keyed": {"rows_sent": 39_999}, "keyless": {"rows_sent": 39_999}}
        assert ["1 row not sent" in each for each in eu.problems.values()] == [True, True]
    us.replicate()
    assert [len(each) for each in us.contents().values()] == [39_999, 39_999]
    for name in "keyed", "keyless":
        eu[name].sql("UPDATE $t SET v = 'short' WHERE id = 5")
    assert_equal_without_problems(eu, us)


def hold_overwrites(eu, us, names):
    """US overwrites the tables after EU has reseeded them. These overwrites are never sent, so no manifest describes them."""
    eu.replicate(tables=[*names], reseed=True)
    for name in names:
        us[name].sql(f"INSERT OVERWRITE $t {letters('x')}")
    us.replicate(**LIMIT)


def exchange_rival_overwrites(eu, us, names):
    send_rival_overwrites(eu, us, names), settle(eu, us, **LIMIT)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("overwrite", "first", "last"),
    [(exchange_rival_overwrites, "ab", "cdefghi"), (hold_overwrites, "abcdefgh", "abcdefghq")],
    ids=["rival", "held"],
)
def test_rejected_overwrite_names_the_version_with_a_row_that_was_left_out(hosts, low_limit, caplog, overwrite, first, last):
    """EU has replaced the tables after it has got `q`, but has never seen the large row of the same commit."""
    eu, us = hosts
    names = "complete", "partial"
    for name in names:
        eu[name].create(letters(first))
    copy_all(eu, us)
    us["complete"].sql(f"INSERT INTO $t {letters('q')}")
    us["partial"].sql(f"INSERT INTO $t {letters('q')} UNION ALL SELECT {LARGE}")
    version = us["partial"].version
    us.replicate(), eu.replicate()
    overwrite(eu, us, names)
    us.decide(complete="reject", partial="reject"), settle(us, eu, **LIMIT)
    assert [[text_of(site[name]) for name in names] for site in hosts] == [[last] * 2] * 2
    [warning] = [each for each in caplog.messages if "does not bring back" in each]
    assert "partial" in warning and f"VERSION AS OF {version}" in warning
