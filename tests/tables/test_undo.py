"""A rejection and a RESTORE bring each row back exactly once."""

import pytest

from pfspark.sync.table.state.pass_state import State
from tests.support.schemas import assert_equal_without_problems
from tests.support.syncs import Killed
from tests.support.table_sync import FEED, kill
from tests.tables.test_recovery import KEYED, numbered

pytestmark = pytest.mark.data_loss

LIMIT = {"max_delete": 2}
TEN = [(number, "old") for number in range(10)]


def hold_deletions_at_the_copy(eu, us, *names):
    """Each deletion is below the limit, but the copy sees both at once."""
    for name in names:
        eu[name].create(numbered(10), FEED)
    eu.replicate(**LIMIT), us.replicate(**LIMIT)
    for bound in 4, 7:
        for name in names:
            eu[name].sql(f"DELETE FROM $t WHERE id < {bound}")
        eu.replicate(**LIMIT)
    us.replicate(**LIMIT)
    assert us.held().keys() == {*names}


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_concurrent", [False, True])
def test_restore_and_rejection_of_the_same_deletions_double_no_row(hosts, is_concurrent):
    eu, us = hosts
    hold_deletions_at_the_copy(eu, us, "t")
    eu["t"].sql("RESTORE TABLE $t TO VERSION AS OF 0"), eu.replicate(**LIMIT), us.decide(t="reject")
    if is_concurrent:
        with us.sites.unreachable("eu"):
            assert us.replicate(**LIMIT) == {"t": {"rows_sent": 7}}
    assert_equal_without_problems(us, eu, **LIMIT)
    assert eu["t"].rows() == TEN and eu["t"].conflicts() == []


@pytest.mark.exhaustive
@pytest.mark.parametrize("properties", [KEYED, FEED], ids=["key", "no key"])
def test_rejection_gives_back_edits_once_despite_a_receiving_call_and_a_kill(hosts, properties, monkeypatch, as_shipped):
    eu, us = hosts
    eu["t"].create(numbered(10), properties), eu.replicate(**LIMIT), us.replicate(**LIMIT)
    eu["t"].sql("INSERT INTO $t VALUES (10, 'new')"), eu.replicate(direction="receive")
    eu["t"].sql("TRUNCATE TABLE $t"), eu.replicate(direction="receive")
    us["t"].sql("UPDATE $t SET v = 'us' WHERE id = 0"), us.replicate(**LIMIT), eu.replicate(direction="both", **LIMIT)
    eu["t"].sql("INSERT INTO $t VALUES (11, 'new')", "INSERT OVERWRITE $t VALUES (12, 'bad')"), eu.replicate(**LIMIT)
    assert us.replicate(**LIMIT) == {}
    eu.decide(t="reject")
    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(State, "with_edits_repeated", lambda _: kill())
        eu.replicate(**LIMIT)
    assert_equal_without_problems(eu, us, **LIMIT)
    assert us["t"].values() == dict(TEN) | {0: "us", 10: "new", 11: "new"}
