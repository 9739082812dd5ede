"""The batches of a large first copy stand in for its records, and a deletion without a key reads only the rows near it.

The thresholds are lowered, so that eight files of ten rows count as a large table with a batch for each file.
"""

from datetime import UTC, datetime, timedelta

import pytest

from pfspark.maintenance import compaction
from pfspark.spark.data import limits
from pfspark.sync.table.applying import writing
from pfspark.sync.table.comparing import inputs
from pfspark.sync.table.rows.bounds import as_literals, bounded_columns, bounds_of
from pfspark.sync.table.rows.checksums import Checksum, checksums
from pfspark.sync.table.state import bases
from tests.support.job_history import completed_stages, counted_jobs
from tests.support.selection import only
from tests.support.syncs import Killed
from tests.support.table_sync import Copy, kill, session_setting

pytestmark = pytest.mark.data_loss

ROWS = "SELECT int(id) - 40 AS id, date_add(DATE'2026-01-01', int(id DIV 10)) AS day, 'old' AS v FROM range(0, 80, 1, 8)"


@pytest.fixture
def decoded(low_thresholds, monkeypatch):
    """The result of `count_decoded_batches`, with lowered thresholds."""
    return count_decoded_batches(monkeypatch)


def count_decoded_batches(monkeypatch):
    """Return a list that receives the number of a base's batches that each of its readers decodes."""
    counts, implied_records = [], bases.implied_records
    monkeypatch.setattr(bases, "implied_records", lambda *given: counts.append(len(given[3])) or implied_records(*given))
    return counts


def stored_records(copy):
    return copy.lake.sql("SELECT * FROM table_records WHERE key IS NOT NULL AND state IS NULL").count()


def first_copy(copies, key, rows=ROWS, **properties):
    a, b = copies[0].in_new_folder("large", "AB", **properties)
    assert (a.create(rows).send(key=key), b.sync(), stored_records(a)) == ({"pulled": 80}, {"pushed": 80}, 0)
    return a, b


@pytest.mark.integration
def test_deletion_without_a_key_reads_few_batches_and_maintenance_keeps_a_base(copies, decoded, monkeypatch):
    """The two equal rows get a batch of their own, beside that of their file. They have bounds only without erasure."""
    a, b = first_copy(copies, False, ROWS.replace("int(id) - 40", "int(IF(id = 15, 14, id))"), erase_within="none")
    monkeypatch.setattr(inputs, "read_multiset", lambda *_: pytest.fail("The pass has compared all rows."))
    a.sql("INSERT INTO $t VALUES (14, DATE'2026-01-02', 'old')", "UPDATE $t SET v = 'new' WHERE id = 14")
    assert (a.send(), b.sync()) == ({"pulled": 3, "deleted": 2, "known": 78}, {"pushed": 3, "expunged": 2, "known": 78})
    assert (a.rows(), decoded, stored_records(a)) == (b.rows(), [2, 2, 2], 10)

    a.lake.delete("A", a.folder, a.lake.items("A", a.folder).selectExpr("min(item)").first()[0])
    a.lake.run(flush=True)
    monkeypatch.setattr(compaction, "BODY_GRACE", timedelta(0))
    bodies, a.lake._context.allow_ahead = a.lake.sql("SELECT * FROM content").count(), True
    a.lake.maintain(datetime.now(UTC) + timedelta(days=400))
    assert a.lake.sql("SELECT * FROM content").count() == bodies


@pytest.mark.exhaustive
def test_many_integer_keys_find_their_rows_and_records(copies, low_thresholds):
    """A record that was not found would make an edit concurrent with the first copy, and so a conflict."""
    a, b = first_copy(copies, "id")
    low_thresholds(BROADCAST_KEYS=100)
    b.sql("UPDATE $t SET v = 'new' WHERE id % 4 = 0", "DELETE FROM $t WHERE id = -39")
    assert (b.send(), a.sync()) == ({"pulled": 20, "deleted": 1, "known": 59}, {"pushed": 20, "expunged": 1, "known": 59})
    assert a.rows() == b.rows() and a.conflicts() == []


@pytest.mark.exhaustive
def test_first_copy_scans_its_source_twice_and_an_updated_row_takes_few_jobs(hosts, spark, monkeypatch):
    """One scan reads only the keys, and the copy is read once to check it. The first update prepares the plans.

    The thresholds are the shipped ones, because they decide the number of jobs.
    """
    eu, us = hosts
    eu["idle"].create("SELECT 1 AS id"), eu.replicate(), us.replicate()
    rows, decoded = 400_000, count_decoded_batches(monkeypatch)
    eu["large"].create(f"SELECT id, 0 AS v FROM range(0, {rows}, 1, 2)")
    with completed_stages(spark) as stages:
        assert (eu.replicate(keys={"large": "id"}), us.replicate()) == (
            {"large": {"rows_sent": rows}},
            {"large": {"rows_written": rows}},
        )
    assert 3 * rows <= sum(each.records_read for each in stages) < 4 * rows
    for key in 7, rows - 7:
        eu["large"].sql(f"UPDATE $t SET v = 1 WHERE id = {key}")
        with counted_jobs(spark) as jobs:
            assert (eu.replicate(), us.replicate()) == ({"large": {"rows_sent": 1}}, {"large": {"rows_written": 1}})
    assert jobs() <= 120 and decoded == [1] * 4


@pytest.mark.exhaustive
def test_keys_of_a_base_conflict_move_and_get_records_once_it_is_replaced(copies, decoded, low_thresholds, tmp_path):
    a, b = first_copy(copies, "id")
    low_thresholds(FEW_ROWS=4)  # more keys get one range, which spans all batches
    a.sql("UPDATE $t SET v = 'a' WHERE id = -35", "INSERT INTO $t VALUES (99, NULL, 'a')"), a.send()
    b.sql("UPDATE $t SET v = 'b' WHERE id = -35", "DELETE FROM $t WHERE id = 39")
    assert (b.send(), a.sync()) == (
        {"pulled": 1, "deleted": 1, "pushed": 1, "known": 78, "conflicts": 1},
        {"pushed": 1, "expunged": 1, "known": 79, "conflicts": 1},
    )
    assert (decoded, a.conflicts(), a.rows()) == ([1, 2, 2], [(-35, "a", "A", False)], b.rows())
    b = Copy(b.lake, "B", b.path.rename(tmp_path / "moved"), b.folder)
    assert b.sync(full=True) == b.sync(verify=True) == {"known": 80}

    for value in "first", "second":
        a.sql(f"UPDATE $t SET v = '{value}' WHERE id != 0"), a.send(), b.sync()
    a.sql("DELETE FROM $t WHERE id = 0"), a.send(), b.sync()
    assert a.rows() == b.rows() and a.sync(full=True) == b.sync(full=True) == {"known": 79}
    assert a.lake.sql("SELECT * FROM table_records WHERE pair LIKE '%/base'").count() == 0


@pytest.mark.integration
@pytest.mark.parametrize("key", only("id", among=["id", False]))
def test_first_copy_of_another_site_does_not_replace_the_base(copies, decoded, key, monkeypatch):
    """Only versions that are too many for the driver are taken for a first copy."""
    a, b = copies[0].in_new_folder("large", "AB")
    a.lake.run(flush=True)
    a.create(ROWS).sync(key=key), b.create(ROWS.replace("- 40", "+ 100")).sync(key=key, wait=False), a.lake.run(flush=True)
    with monkeypatch.context() as patch:
        patch.setenv(limits.CACHE_VARIABLE, "0")
        assert a.sync() == b.sync() == {"pushed": 80, "known": 80}
    a.sql("DELETE FROM $t WHERE id = 0")
    assert (a.send(full=True), b.sync()) == ({"deleted": 1, "known": 159}, {"expunged": 1, "known": 159})


@pytest.mark.exhaustive
@pytest.mark.parametrize("end", ["compaction", "killed replacement", "deleted folder"])
def test_batches_of_a_base_are_freed_once_it_has_ended(copies, decoded, end, low_thresholds, monkeypatch, as_shipped):
    a, b = first_copy(copies, "id")
    lake, listed = a.lake, "SELECT key FROM table_records WHERE pair LIKE '%/base'"
    bodies = [key for (key,) in lake.sql(listed).collect()]
    assert bodies and lake.sql("SELECT * FROM table_records WHERE get_json_object(state, '$.base') IS NOT NULL").count() == 3
    if end == "compaction":
        low_thresholds(MAX_WIDE_READS=100)
        for value in "first", "second":
            a.sql(f"UPDATE $t SET v = '{value}'"), a.send(), b.sync()
        assert a.sync() == b.sync() == {"known": 80}
    elif end == "killed replacement":
        a.sql("UPDATE $t SET v = 'new'"), a.send(reseed=True)
        with monkeypatch.context() as patch, pytest.raises(Killed):
            patch.setattr("pfspark.sync.table.applying.exchange.compaction.compact", lambda *_: kill())
            b.sync()
        a.sql("DELETE FROM $t WHERE id = 0"), a.send(), b.sync()
        assert a.rows() == b.rows()
    else:
        lake.folder_delete("A", a.folder)
    monkeypatch.setattr(compaction, "BODY_GRACE", timedelta(0))
    lake._context.allow_ahead = True
    lake.run(flush=True), lake.run(until=datetime.now(UTC) + timedelta(days=3))
    lake.maintain(datetime.now(UTC) + timedelta(days=400))
    assert {each for (each,) in lake.sql("SELECT hash FROM content").collect()}.isdisjoint(bodies)


@pytest.mark.exhaustive
def test_random_keys_get_records_at_their_first_change(copies, decoded, low_thresholds):
    low_thresholds(BATCHES_PER_KEY=1, MAX_CHANGE_SETS=32)  # a compaction would make B record a key again
    a, b = first_copy(copies, "token", "SELECT md5(string(id)) AS token, 'old' AS v FROM range(0, 80, 1, 8)")
    for number in 7, 9:
        decoded.clear()
        a.sql(f"UPDATE $t SET v = 'new' WHERE token = md5('{number}')")
        assert (a.send(), b.sync()) == ({"pulled": 1, "known": 79}, {"pushed": 1, "known": 79})
    assert (decoded, stored_records(a), a.rows()) == ([], 162, b.rows())


@pytest.mark.exhaustive
@pytest.mark.parametrize("erase_within", ["60d", "none"])
def test_sites_delete_equal_rows_and_rows_with_nulls_once(copies, decoded, erase_within):
    """The second change of B is sent with a deletion that A has made too, and after an append of an equal row."""
    a, b = first_copy(copies, False, ROWS.replace("int(id) - 40", "nullif(int(id DIV 2), 3)"), erase_within=erase_within)
    a.sql("DELETE FROM $t WHERE id IS NULL OR id = 39", "INSERT INTO $t VALUES (20, DATE'2026-01-05', 'old')"), a.send()
    b.sql("DELETE FROM $t WHERE id IN (20, 39)", "INSERT INTO $t VALUES (NULL, DATE'2026-01-01', 'old')")
    assert b.send() == {"pulled": 1, "deleted": 4, "pushed": 1, "expunged": 2, "known": 74}
    assert a.sync() == {"pushed": 1, "expunged": 2, "known": 75} and a.rows() == b.rows()
    a.sql("DELETE FROM $t WHERE day < DATE'2026-01-03' OR id = 20"), a.send(), b.sync()
    assert a.rows() == b.rows() and a.sync(full=True) == b.sync(full=True) == b.sync(verify=True) == {"known": 56}


@pytest.mark.exhaustive
@pytest.mark.parametrize("key", ["id", False])
def test_killed_first_copy_and_a_reseed_lose_and_double_nothing(copies, decoded, key, monkeypatch, as_shipped):
    a, b = copies[0].in_new_folder("large", "AB")
    a.create(ROWS)
    for copy, step in (a, "_append_records"), (b, "_write_rows"):
        with monkeypatch.context() as patch, pytest.raises(Killed):
            patch.setattr(writing, step, lambda *_: kill())
            copy.sync(key=key)
        copy.send(key=key)
    assert a.rows() == b.rows() and len(a.rows()) == 80
    b.sql("DELETE FROM $t WHERE id = 0"), b.send(reseed=True), a.sync()
    a.sql("DELETE FROM $t WHERE id = 1")
    assert (a.send(), b.sync(), a.rows()) == ({"deleted": 1, "known": 78}, {"expunged": 1, "known": 78}, b.rows())


@pytest.mark.integration
def test_bounds_sort_like_their_values_and_turn_back_into_them(spark):
    values = {
        "BIGINT": ["-9223372036854775808", "-1", "0", "9223372036854775807"],
        "DATE": ["0001-01-01", "1969-12-31", "1970-01-01", "9999-12-31"],
        "TIMESTAMP": ["0001-01-02", "1969-12-31 23:59:59.999999Z", "2026-10-25 01:30:00Z", "9999-12-30"],
        "TIMESTAMP_NTZ": ["0001-01-01", "1969-12-31 23:59:59.999999", "2026-03-29 02:30:00", "9999-12-31"],
    }
    rows = spark.createDataFrame([*zip(*values.values(), strict=True)])
    rows = rows.selectExpr(*(f"CAST(_{index + 1} AS {kind}) AS c{index}" for index, kind in enumerate(values)))
    bounded = bounded_columns(rows.schema, ())
    with session_setting(spark, "spark.sql.session.timeZone", "Europe/Paris"):  # it skips one of the local times
        texts = rows.selectExpr(*(each.as_text(each.value_name) for each in bounded)).collect()
        assert len(bounded) == 4 and all([*each] == sorted({*each}) for each in zip(*texts, strict=True))
        for row in texts:
            literals = as_literals(bounds_of(bounded, row, row), rows.schema)
            assert rows.where(" AND ".join(f"{name} = {low}" for name, (low, _) in literals.items())).count() == 1


@pytest.mark.integration
def test_sum_of_hashes_is_exact(spark):
    hashes = [-(2**63), -(2**63), -1, 2**22, 2**44 - 1, 12345678901234567]
    rows = spark.createDataFrame([(each,) for each in hashes], "hash bigint")
    assert checksums(rows, rows.limit(0)) == [Checksum(rows=6, hashes=sum(hashes)), Checksum()]
