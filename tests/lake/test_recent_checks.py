"""One call checks a lake for changes once, unless such a check is cheap, the call has written, or time has passed."""

import pytest

from pfspark.lake import Lake
from pfspark.lake.wrappers import recent_checks
from pfspark.lake.wrappers.recent_checks import reusing_checks
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.tables import Tables
from tests.support.lakes import DAY

pytestmark = pytest.mark.integration

AT = f"{DAY}00:20:00Z"


@pytest.fixture
def lakes(copy_one_round_lake, spark):
    """Two handles of one lake. The second stands for another process."""
    with Lake.open(path := copy_one_round_lake("lake"), spark) as lake, Lake.open(path, spark) as other:
        yield lake, other


@pytest.fixture
def costly_checks(monkeypatch):
    """Treat the directory as a catalog is treated."""
    monkeypatch.setattr(Tables, "lists_versions_cheaply", False)
    monkeypatch.setattr(recent_checks, "MAX_AGE_S", 3600)


def pending(lake):
    return lake._context.current().values("edits", "name")


def post(lake, name):
    lake.post("PFS1", "/Sales", b"text", name=name, at=AT)


@pytest.mark.usefixtures("costly_checks")
def test_submission_checks_the_lake_once(lakes, spark, monkeypatch):
    lake, checks = lakes[0], []
    head = lake._context.runner.head
    monkeypatch.setattr(lake._context.runner, "head", lambda: checks.append(1) or head())
    lake.submit(spark.sql("SELECT 'new' AS name, 'text' AS body, 'key' AS edit_id"), "PFS1", "/Sales", at=AT)
    assert (len(checks), pending(lake)) == (1, {"new"})


@pytest.mark.data_loss
@pytest.mark.usefixtures("costly_checks")
def test_writes_preconditions_and_later_calls_see_other_writers(lakes):
    (lake, other), seen = lakes, []
    with reusing_checks():
        assert (pending(lake), lake._context.all_stores()[-1]) == (set(), ("main", "PFS2"))
        post(other, "a")
        other.store("PFS3", "Paris")
        assert (pending(lake), lake._context.all_stores()[-1]) == (set(), ("main", "PFS2"))

        def precondition():
            seen.append((pending(lake), lake._context.all_stores()[-1]))

        lake._context.tables.writer.append("content", rows_of("content", [{"hash": "0"}]), precondition=precondition)
        post(other, "b")
        assert (seen, pending(lake)) == ([({"a"}, ("main", "PFS3"))], {"a", "b"})
        post(other, "c")
        with reusing_checks():
            assert pending(lake) == {"a", "b", "c"}


@pytest.mark.parametrize("is_costly", [False, True])
def test_cheap_or_expired_check_is_repeated(lakes, monkeypatch, is_costly):
    lake, other = lakes
    if is_costly:
        monkeypatch.setattr(Tables, "lists_versions_cheaply", False)
        monkeypatch.setattr(recent_checks, "MAX_AGE_S", 0)
    with reusing_checks():
        assert pending(lake) == set()
        post(other, "a")
        assert pending(lake) == {"a"}
