"""`--verify` finds what a pass cannot, `--refill` repairs it, and a power failure loses no write."""

import json

import pytest

from pfspark.errors import LakeError, RefusedError
from pfspark.rules import row_checks
from pfspark.sync.replicate import schema_sync
from tests.support.power import LOSSES, Disk
from tests.support.syncs import problems, watching
from tests.support.table_sync import FOLDER, OLD, Copy, forget_logs
from tests.support.thresholds import at_any_size

pytestmark = pytest.mark.data_loss


def empty_last_commit(copy):
    for file in (copy.path / "_delta_log").glob(f"*{copy.version:020}.*"):
        file.write_bytes(b"")
    forget_logs(copy.spark)


@pytest.mark.integration
def test_write_survives_a_power_failure_and_a_lost_one_is_noticed(pair, tmp_path):
    a, b = pair
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1"), a.send()
    disk = Disk(b.path)
    with disk.watching(lambda _: None):
        b.sync()
    for name in "dropped", "emptied":
        assert Copy(b.lake, "B", disk.image()(tmp_path / name, LOSSES[name])).values() == OLD | {1: "a"}
    empty_last_commit(b)
    assert b.values() == OLD and b.send() == {"pushed": 10, "expunged": 1} and b.values() == a.values()


@pytest.mark.exhaustive
@at_any_size
def test_lost_write_is_never_sent_as_an_edit_and_a_refill_repairs_unreadable_files(pair, caplog):
    a, b = pair
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1"), a.send(), b.sync()
    empty_last_commit(b)
    b.sql("INSERT INTO $t VALUES (10, 'b')")
    with pytest.raises(RefusedError, match=r"has lost the last commit of the sync.*--refill"):
        b.sync()
    assert b.sync(refill=True) == {"pushed": 10, "expunged": 2} and "discarded 2 local rows. Version 2 has them" in caplog.text
    for file in b.path.glob("*.parquet"):
        file.write_bytes(b"")
    with pytest.raises(LakeError, match="missing or corrupt"):
        b.sync(verify=True)
    assert problems(a.lake) == {"differs": 1} and b.sync(refill=True) == {"pushed": 10}
    assert (b.sync(verify=True), b.values(), problems(a.lake)) == ({"known": 10}, a.values(), {})


@pytest.mark.exhaustive
def test_rows_with_equal_hashes_are_told_apart(copies):
    a, b = copies[0].in_new_folder("pairs", "AB")
    a.create("SELECT 1L AS a, 1L AS b").send(key=False), b.sync()
    a.sql("UPDATE $t SET a = 2, b = -8126452020563862438")
    assert (a.send(), a.sync(verify=True)["differing"], b.sync(verify=True)) == ({"known": 1}, 2, {"known": 1})
    assert "--refill" in a.notices[0] and "--reseed" in a.notices[0] and "--reset" not in a.notices[0]
    a.send(reseed=True), b.sync()
    assert (a.sync(verify=True), b.sync(verify=True)["differing"]) == ({"known": 1}, 2)  # the reseed has equal hashes too
    b.sync(refill=True)
    assert a.rows() == b.rows() and (b.sync(verify=True), problems(a.lake)) == ({"known": 1}, {})


@pytest.mark.exhaustive
@pytest.mark.parametrize("key", ["id", False])
@at_any_size
def test_only_pending_changes_excuse_a_difference(copies, key):
    """A has held deletions, an unsent update and an unwritten insertion. Then VACUUM removes the version of its last pass."""
    a, b, _ = copies
    a.send(key=key), b.sync()
    a.sql("DELETE FROM $t WHERE id > 3"), a.send(max_delete=1)
    b.sql("INSERT INTO $t VALUES (10, 'b')"), b.send()
    a.sql("UPDATE $t SET v = 'a' WHERE id = 3")
    assert a.sync(verify=True) == {"known": 4}
    live = {each.rpartition("/")[2] for each in a.spark.table(a.name).inputFiles()}
    for file in (each for each in a.path.glob("*.parquet") if each.name not in live):
        file.unlink()
    assert a.sync(verify=True) == {"known": 4}

    b.sql("DELETE FROM $t WHERE id = 10")  # without a key, the next pass then compares all rows
    b.alter_file("v", "bad")
    assert b.sync(verify=True)["differing"] == (1 if key else 2)


@pytest.mark.exhaustive
def test_lost_versions_and_rows_that_will_never_be_written_are_differences(copies, pair):
    a, b = pair
    a.sql("UPDATE $t SET v = 'lost' WHERE id = 1"), a.send(), b.sync()
    [last] = a.lake.items("A", FOLDER).selectExpr("max_by(item, cast(split(item, ':')[1] AS INT))").first()
    a.lake.delete("A", FOLDER, last), a.lake.run(flush=True)
    assert b.sync(verify=True)["differing"] == 1 and "id=1" in b.notices[0]
    assert b.sync(refill=True) == {"unkept": 1} and "--no-wait" in b.notices[0] and b.values()[1] == "lost"

    a, c = copies[0].in_new_folder("regions", "AC")
    a.create("VALUES (1, 'eu'), (2, '') AS rows(id, v)").send(key="id")
    c.sql("CREATE TABLE $t (id INT, v STRING) USING delta PARTITIONED BY (v)"), c.sync()
    assert c.sync(verify=True)["differing"] == 1 and "id=2" in c.notices[0]


@pytest.mark.exhaustive
def test_verification_and_refill_run_beside_a_watch_and_a_difference_stays_a_problem(hosts, run, monkeypatch):
    eu, us = hosts
    monkeypatch.setattr(schema_sync, "MIN_PAUSE_S", 0)
    eu["log"].create("SELECT explode(array('one', 'two')) AS v"), eu.replicate(), us.replicate()
    us["log"].alter_file("v", "bad")
    with watching(us.lake, lambda lake: lake.replicate(us.path, watch=True)) as until:
        until(lambda: us.status()["sales"]["watching"])
        assert us.replicate(verify=True)["log"]["differing"] == 2
        eu["log"].sql("INSERT INTO $t VALUES ('three')"), eu.replicate()
        until(lambda: us.status()["log"]["rows"] == 3)
        assert "differs from the replicated rows in 2 rows" in us.failed_check()
        assert us.replicate(tables="log", refill=True) == {"log": {"rows_written": 3, "rows_removed": 1}}
        assert "differs" in us.failed_check() and us.replicate(verify=True) == eu.replicate(verify=True)
        assert not us.failed_check() and us.status()["log"]["checksum"] == eu.status()["log"]["checksum"]
    assert eu.replicate() == {} and eu.contents() == us.contents()
    us["log"].sql("INSERT INTO $t VALUES ('local')"), us.lake.close()
    arguments = "replicate", str(us.path), "--refill", "--lake", us.lake._context.where
    run(*arguments, code=2, stderr="Name the tables with --table")
    record = json.loads(run(*arguments, "--table", "log", "--json", stderr="discarded 1 local row"))
    assert ("local",) in us["log"].spark.sql(
        f"SELECT * FROM {us['log'].name} VERSION AS OF {record['previous_version']}"
    ).collect()


@pytest.mark.exhaustive
def test_contested_keys_of_a_large_change_set_get_their_winners(low_thresholds, copies):
    """A's first copy wins for key 0, because B joins with it. For key 1, A's losing version supplies a column that B lacked."""
    a, b, _ = copies
    a.send(key="id"), b.create("VALUES (0, 'b'), (10, 'b') AS rows(id, v)").merge(), a.sync()
    assert a.sync(verify=True) == b.sync(verify=True) == {"known": 11} and len(a.conflicts()) == 1
    a.sql("ALTER TABLE $t ADD COLUMN n INT", "UPDATE $t SET n = 5 WHERE id = 1", "DELETE FROM $t WHERE id = 2"), a.send()
    b.sql("UPDATE $t SET v = 'b' WHERE id = 1"), b.send(), a.sync()
    assert (1, "b", 5) in a.rows() and a.sync(verify=True) == b.sync(verify=True) == {"known": 10}


@pytest.mark.exhaustive
def test_rows_without_a_key_are_named_by_their_shortened_values(copies):
    a, b = copies[0].in_new_folder("notes", "AB")
    values = "repeat('ä', 50) AS note, X'00ff' AS data, int(NULL) AS n, array(1, 2) AS list, parse_json('[1]') AS any"
    a.create(f"SELECT {values}").send(key=False), b.sync()
    b.sql(f"INSERT INTO $t SELECT {values} FROM range(2)", "INSERT INTO $t (n) SELECT id FROM range(11)")
    assert b.sync(verify=True, direction="push")["differing"] == 13 and b.notices[0].count("extra row") == 10
    assert " and others. Nothing was changed. To discard" in b.notices[0]
    b.sql("DELETE FROM $t WHERE n IS NOT NULL"), b.sync(verify=True, direction="push")
    assert f"pending: 2 extra rows (note={'ä' * 40}..., data=00FF, n=null, list=[1, 2], any=[1]). " in b.notices[0]


@pytest.mark.exhaustive
def test_each_bit_of_a_digest_counts_and_the_checksum_sums_the_first_half(spark):
    """Each bucket has one row, whose digest differs in one bit. The last bucket is equal."""

    def digests(numbers):
        return spark.createDataFrame([("", bucket, f"{each:032x}") for bucket, each in enumerate(numbers)], row_checks.DIGESTS)

    numbers = [*(1 << bit for bit in range(128)), 0]
    found = row_checks.compare_buckets(digests(numbers), other=digests([0] * 129), has_key=False).first()
    assert (found["rows"], found["hashes"], sorted(found["buckets"])) == (129, "-1", [*range(128)])
