"""`sync_table` gives a table the life that it has in `replicate` with the same options."""

import shutil

import pytest

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.syncs import Syncs
from tests.support.syncs import held
from tests.support.table_sync import OLD

pytestmark = pytest.mark.data_loss


@pytest.mark.integration
def test_rebuild_is_sent_only_with_deletions_and_a_drop_is_held(pair):
    a, b = pair
    shutil.rmtree(a.path)
    a.create("VALUES (1, 'x'), (1, 'y') AS rows(id, code)")
    with pytest.raises(RefusedError, match=r"a call that sends no deletions cannot send that.*--delete"):
        a.sync(direction="send", delete=False)
    assert a.send(key="code") == {"pulled": 2}
    assert (b.sync(delete=False), b.values()) == ({"unkept": 1}, OLD)
    assert b.sync() == {"pushed": 2, "expunged": 10} and b.rows() == a.rows()

    shutil.rmtree(a.path)
    assert a.send() == {"unkept": 1} and held(a.lake)[1] == ["the whole table"]
    Syncs(a.lake).approve(held(a.lake)[0])
    a.send()
    for _ in range(2):
        assert b.sync() == {"unkept": 1} and "site A has dropped the table" in b.notices[0]
    assert b.rows() == [(1, "x"), (1, "y")]


@pytest.mark.exhaustive
def test_rebuild_without_its_key_column_asks_for_a_key_and_a_rejected_drop_is_filled_again(pair):
    a, _ = pair
    a.create("SELECT 'x' AS code", verb="CREATE OR REPLACE")
    with pytest.raises(UsageError, match=r"The key of table .* is unknown"):
        a.sync()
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
