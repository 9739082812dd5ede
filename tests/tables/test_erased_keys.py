"""The key of a deleted row leaves every file of every lake, and its digest still keeps the row from coming back."""

import json
import os
from datetime import timedelta

import pytest

from pfspark.model.constants import ROW_BATCH
from pfspark.query.syncs.sweeps import Sweeps
from pfspark.storage.backends.spark.compactor import SparkCompactor
from pfspark.storage.backends.spark.settings import TableSettings
from pfspark.storage.delta import table_creation
from pfspark.sync.replicate import key_erasure
from pfspark.sync.table.state import stored_states
from tests.support.lake_contents import in_any_file, without_history
from tests.support.table_sync import forget_logs
from tests.tables.test_erasure import assert_verified, day, lake_of
from tests.tables.test_erasure_evidence import maintain_on, overdue_on

PEOPLE = "SELECT format_string('%02d.person@example.com', id) AS id, 'old' AS v FROM range(0, {}, 1, 1)"


def address(number):
    return f"{number:02}.person@example.com"


def deleting(*numbers):
    return f"DELETE FROM $t WHERE id IN ({', '.join(repr(address(each)) for each in numbers)})"


def found(lake, *numbers):
    """Return a file for each number whose address a lake has. Records have it in hexadecimal, and statistics cut it."""
    starts = {each: address(each)[: len("00.person")] for each in numbers}
    forms = {form: each for each, start in starts.items() for form in (start, start.encode().hex().upper())}
    return {forms[form]: file for form, file in in_any_file(lake, forms).items()}


@pytest.mark.integration
@pytest.mark.data_loss
def test_site_that_was_away_and_an_old_copy_get_a_deletion_whose_key_is_erased(copies, monkeypatch):
    """The deleted keys are the lowest, and so in the statistics. B has updated the second, which wins against its deletion."""
    a, b, c = copies
    lake = a.path.with_name("lake")
    a.create(PEOPLE.format(5), verb="CREATE OR REPLACE").send(key="id"), b.sync(), c.create(PEOPLE.format(5))
    a.sql(deleting(0, 1)), b.sql(f"UPDATE $t SET v = 'new' WHERE id = '{address(1)}'")
    with day(12):
        a.send()
        assert 6 in {json.loads(each[ROW_BATCH])["format"] for each in b.batches()}
        assert b.send() == {"pulled": 1, "expunged": 1, "known": 3, "conflicts": 1}
        assert a.sync() == {"pushed": 1, "known": 3, "conflicts": 1}
    without_history(monkeypatch, a.lake), maintain_on(a, 14)
    assert found(lake, 0, 1).keys() == {1}
    with day(14):
        assert a.conflicts() == [(address(1), None, "A", True)]
        assert c.sync() == {"unkept": 1} and "overwrite 1 row here, remove 1," in c.notices[0]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_no_file_has_the_key_at_sites_that_hold_or_exclude(hosts, low_thresholds, monkeypatch):
    """The first copy has bounds and stands in for records. US never applies the deletions, and then makes one of them itself."""
    low_thresholds(MAX_CHANGE_SETS=2, MAX_WRITES=2)
    (eu, us), deleted = hosts, range(7)
    eu["t"].create(PEOPLE.format(12)), eu.replicate(keys={"t": "id"}), us.replicate()
    eu["t"].sql(deleting(*deleted)), eu.replicate(max_delete=2)
    assert len(eu.held()["t"]) == 7
    eu.decide(t="approve"), eu.replicate(max_delete=2)
    for number in 12, 24:
        with day(number):
            eu.replicate(), us.replicate(exclude="t"), eu.replicate()
    without_history(monkeypatch, eu.lake, us.lake), maintain_on(eu, 26), maintain_on(us, 26)
    assert [found(lake_of(each), *deleted) for each in (eu, us)] == [{}, {}] and found(lake_of(us), 7)

    with day(26):
        us["t"].sql("ALTER TABLE $t SET TBLPROPERTIES (delta.enableChangeDataFeed = false)", deleting(0))
        assert us.replicate(tables="t") == {"t": {"deletions_sent": 1, "rows_removed": 6}}
        for number in 1, 2:  # the second pass merges change sets and records that have both forms of a key
            eu["t"].sql(f"INSERT INTO $t VALUES ('{address(number)}', 'again')")
            assert eu.replicate() == {"t": {"rows_sent": 1}}
        assert us.replicate() == {"t": {"rows_written": 2}} and us["t"].conflicts() == []
        assert us.replicate(tables="t", refill=True)["t"]["rows_written"] == 7 and us["t"].rows() == eu["t"].rows()
        assert_verified(eu, us)
    assert [found(lake_of(each), 0) for each in (eu, us)] == [{}, {}]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_keys_that_a_rebuild_has_removed_leave_the_records_of_a_site_that_excludes_the_table(hosts, monkeypatch):
    eu, us = hosts
    eu["t"].create(PEOPLE.format(3)), eu.replicate(keys={"t": "id"}), us.replicate()
    eu.rebuild("t", f"SELECT '{address(2)}' AS id"), eu.replicate()
    with day(12):
        us.replicate(exclude="t")
    without_history(monkeypatch, us.lake), maintain_on(us, 14)
    assert found(lake_of(us), 0, 1, 2).keys() == {2}
    with day(14):
        us.replicate(tables="t")
    assert us["t"].rows() == [(address(2),)] and not us.problems


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_sweep_voids_no_verdict_and_takes_no_key_from_a_hold_or_a_stub(hosts):
    """EU holds a drop. US holds a replacement of `t` that undoes its deletion of row 1, and supersedes its loser of row 2."""
    eu, us = hosts
    eu["dropped"].create(PEOPLE.format(4)), eu["t"].create(PEOPLE.format(4))
    eu.replicate(keys={"dropped": "id", "t": "id"}), us.replicate()
    eu["dropped"].sql(deleting(0)), us["t"].sql(deleting(1))
    for site in us, eu:
        site["t"].sql(f"UPDATE $t SET v = '{site.host}' WHERE id = '{address(2)}'")
    eu.replicate(), us.replicate(), eu.replicate(tables="t", reseed=True), eu.drop("dropped")
    eu.replicate(), us.replicate()
    held = [each.held() for each in hosts]
    assert held[0].keys() == {"dropped"} and address(1) in str(held[1]["t"])
    with day(12):
        eu.replicate(), us.replicate()
        assert [each.held() for each in hosts] == held
        eu.decide(dropped="approve"), us.decide(t="approve")
        us.replicate(), eu.replicate()
        assert eu.held() == us.held() == {} and us["t"].rows() == eu["t"].rows()
        assert eu.lake.table_conflicts("t").select("id", "v", "_store").collect() == [(address(2), None, "us")]


@pytest.mark.exhaustive
def test_keys_stay_and_are_overdue_while_another_site_runs_an_older_release(pair, monkeypatch):
    a, older_sites = pair[0], key_erasure.older_sites

    def as_older(folder, others):
        earlier = {"sweeps": Sweeps(due_at=0)}
        return older_sites(folder, {site: [each.model_copy(update=earlier) for each in syncs] for site, syncs in others.items()})

    def formats():
        a.lake.run(flush=True)
        return {json.loads(each[ROW_BATCH])["format"] for each in a.batches()}

    a.sql("DELETE FROM $t WHERE id = 3")
    with monkeypatch.context() as patch:
        patch.setattr(key_erasure, "older_sites", as_older)
        with day(12):
            a.send()
        assert "because B runs an older release" in overdue_on(a, 61) and formats() == {1}
    assert "pfspark maintain" in overdue_on(a, 73) and formats() == {1, 6}  # the first copy has no deletion mark
    records = a.spark.table(a.lake._context.tables.name("table_records"))
    [(state,)] = records.where("state like '%erased_keys%'").select("state").collect()
    assert "writer" not in json.loads(state) and stored_states.from_json(state).has_erased_keys  # that release requires it


@pytest.mark.exhaustive
def test_spark_cleans_the_expired_log_of_an_idle_table(copies, spark):
    """A lake in a catalog or at a URL leaves its logs to Delta, which cleans them only after a checkpoint."""
    tables, name = copies[0].lake._context.tables, "sync_verifications"
    table_creation.add_tables(tables, [name])
    table, log = tables.name(name), copies[0].path.with_name("lake") / name / "_delta_log"
    spark.sql(f"ALTER TABLE {table} SET TBLPROPERTIES (delta.enableExpiredLogCleanup = true)")
    spark.sql(f"INSERT INTO {table} (sync, problem) VALUES ('a', 'secret')"), spark.sql(f"DELETE FROM {table} WHERE sync = 'a'")
    compactor = SparkCompactor(
        tables.location, tables.commits, TableSettings(tables.location, tables.log, tables.commits), tables.writer
    )
    for _ in range(2):
        assert in_any_file(log, ["secret"]) and compactor.oldest_deletion(name) is not None
        for file in log.iterdir():
            os.utime(file, (file.stat().st_mtime - timedelta(days=5).total_seconds(),) * 2)
        forget_logs(spark), compactor.let_log_expire(name, table_creation.MIN_HISTORY)
        if compactor.oldest_deletion(name) is None:
            break
    assert compactor.oldest_deletion(name) is None and not in_any_file(log, ["secret"])
    assert tables.log.properties(name)["delta.checkpointInterval"] == "100"
