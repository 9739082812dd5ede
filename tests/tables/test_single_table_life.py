"""`sync_table` gives a table the life that it has in `replicate` with the same options."""

import shutil

import pytest

from pfspark.errors import RefusedError
from pfspark.lake.syncs import Syncs
from tests.support.syncs import held
from tests.support.table_sync import OLD, Copy

pytestmark = pytest.mark.data_loss


@pytest.mark.integration
def test_rebuild_is_sent_only_with_deletions_and_a_drop_is_held(pair):
    a, b = pair
    shutil.rmtree(a.path)
    a.create("VALUES (1, 'x'), (2, 'y') AS rows(id, code)")
    with pytest.raises(RefusedError, match=r"a call that sends no deletions cannot send that.*--delete"):
        a.sync(direction="send", delete=False)
    with pytest.raises(RefusedError, match=r"is replicated with the key \(id\), not \(code\)"):
        a.sync(key="code")
    assert a.send() == {"pulled": 2}
    assert (b.sync(delete=False), b.values()) == ({"unkept": 1}, OLD)
    assert b.sync() == {"pushed": 2, "expunged": 8} and b.rows() == a.rows()

    shutil.rmtree(a.path)
    assert a.send() == {"unkept": 1} and held(a.lake)[1] == ["the whole table"]
    Syncs(a.lake).approve(held(a.lake)[0])
    a.send()
    for _ in range(2):
        assert b.sync() == {"unkept": 1} and "site A has dropped the table" in b.notices[0]
    assert b.rows() == [(1, "x"), (2, "y")] and not [*Syncs(a.lake).held()]


@pytest.mark.exhaustive
def test_rebuild_without_its_key_column_asks_for_a_key_and_a_rejected_drop_is_filled_again(pair):
    a, _ = pair
    a.create("SELECT 'x' AS code", verb="CREATE OR REPLACE")
    with pytest.raises(RefusedError, match=r"The key of table .* is unknown"):
        a.sync()
    with pytest.raises(RefusedError, match=r"cannot have the key \(id\)"):
        a.sync(key="id")
    shutil.rmtree(a.path)
    assert a.sync() == {"unkept": 1}
    Syncs(a.lake).reject(held(a.lake)[0])
    a.sync()
    assert a.values() == OLD


@pytest.mark.exhaustive
def test_edits_of_a_table_that_has_only_received_are_no_problem(pair):
    _, b = pair
    b.sql("INSERT INTO $t VALUES (10, 'own')")
    assert (b.sync(direction="receive"), b.sync(direction="send")) == ({"known": 10}, {"pulled": 1, "known": 10})


@pytest.mark.integration
def test_rebuilt_copy_does_not_replace_a_table_of_its_own_store(copies):
    a, _, _ = copies
    report = Copy(a.lake, "A", a.path.with_name("report"))
    assert (a.sync(key="id"), report.sync()) == ({"pulled": 10}, {"pushed": 10})
    shutil.rmtree(report.path)
    with pytest.raises(RefusedError, match="was dropped and created again"):
        report.create("SELECT int(id), 'other' AS v FROM range(10)").sync()


@pytest.mark.exhaustive
def test_default_calls_keep_adding_the_loads_of_two_sites(copies):
    a, b, c = copies[0].in_new_folder("loads", "ABC")
    a.lake.run(flush=True)
    for night, verb in enumerate(("CREATE", "CREATE OR REPLACE", "CREATE OR REPLACE")):
        for site in a, b:
            site.create(f"SELECT '{site.store}' AS site, {night} AS night", verb=verb)
            assert site.sync(key=False, direction="send", delete=False) == {"pulled": 1}
        a.lake.run(flush=True)
    assert c.sync(direction="receive", delete=False) == {"pushed": 6}


@pytest.mark.exhaustive
def test_one_call_with_deletions_stops_no_later_load_and_the_key_outlasts_a_declared_one(pair):
    a, b = pair
    a.sql("INSERT OVERWRITE $t VALUES (10, 'new')")
    assert a.send(direction="send", delete=False) == {"pulled": 1}
    a.sql("ALTER TABLE $t SET TBLPROPERTIES (pfspark.key = 'v')")
    assert a.send(reseed=True) == {"pulled": 1} and b.sync(key="id")["pushed"] == 1


@pytest.mark.exhaustive
def test_missing_volume_is_no_drop(copies):
    table = Copy(copies[0].lake, "A", copies[0].path.with_name("volume") / "t").create("SELECT 1 AS id")
    table.sync(key="id")
    shutil.rmtree(table.path.parent)
    with pytest.raises(RefusedError, match="Mount or restore it"):
        table.sync()
