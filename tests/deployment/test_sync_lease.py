"""The lease of a sync in a lake that is not local lasts through a long step, but does not hide a sync that hangs."""

import threading
import time
from datetime import UTC, datetime, timedelta

import pytest

from pfspark.config.process import process_name
from pfspark.errors import LakeError, OtherWriterError
from pfspark.model.schemas import IMAP_MAPPING
from pfspark.query.syncs import sync_health
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.tables import Tables
from pfspark.sync.control import exclusion
from pfspark.sync.control.exclusion import LEASE, exclusive
from pfspark.sync.records import LeaseRecord
from tests.support.connect import call_as_client
from tests.support.lakes import registered

SCOPE = {"org": "default", "store": "PFS1", "endpoint": "sales.products"}
HEALTH = sync_health.Health(
    id="sync", org="default", store="PFS1", folder="/", target="", lock_name=SCOPE["endpoint"], process=process_name()
)
STEP = LEASE * 2 / 3
"""After one step a lease is due for renewal, and after two it has ended."""


@pytest.fixture
def schema(spark, copy_new_lake):
    with registered(spark, copy_new_lake("lake"), "spark_catalog.leased") as name:
        yield name


class Clock:
    """The clock of the leases, which reaches the system time after two steps."""

    def __init__(self, monkeypatch):
        self.time = datetime.now(UTC) - 2 * STEP
        monkeypatch.setattr(exclusion, "datetime", self)
        monkeypatch.setattr(exclusion, "CHECK_INTERVAL_S", 0.01)

    def now(self, _zone):
        return self.time


@pytest.fixture
def clock(monkeypatch):
    return Clock(monkeypatch)


def pass_step(clock, commits):
    """Advance the clock, and wait for one attempt to renew the lease. `commits` collects the calls of the lake's hook."""
    commits.clear()
    clock.time += STEP
    wait_for(commits)


def wait_for(commits):
    deadline = time.monotonic() + 120
    while not commits:
        assert time.monotonic() < deadline, "the lease was not renewed"
        time.sleep(0.01)


def recording(commits):
    return lambda point: point == f"after {IMAP_MAPPING}" and commits.append(threading.current_thread())


@pytest.mark.integration
@pytest.mark.data_loss
def test_lease_outlasts_a_long_step(spark, schema, clock):
    commits, other, started = [], Tables(spark, schema), clock.time
    with exclusive(Tables(spark, schema, recording(commits)), SCOPE, is_deferred=True) as renew:
        renew()
        pass_step(clock, commits)
        pass_step(clock, commits)
        [thread] = commits
        with pytest.raises(OtherWriterError), exclusive(other, SCOPE, is_deferred=True):
            pass
        assert abs(sync_health.stopped_since(other.snapshot(), HEALTH) - started) < timedelta(seconds=1)
        renew()
        assert sync_health.is_watching(other.snapshot(), HEALTH)
    assert not thread.is_alive()
    with exclusive(other, SCOPE, is_deferred=True):
        pass


def outlast_a_long_step(spark, schema):
    test_lease_outlasts_a_long_step(spark, schema, Clock(pytest.MonkeyPatch()))


@pytest.mark.exhaustive
def test_lease_outlasts_a_long_step_through_connect(service, schema):
    call_as_client(service, outlast_a_long_step, schema)


@pytest.mark.exhaustive
def test_deferred_lease_that_is_not_taken_is_not_renewed(spark, schema, clock):
    commits, threads = [], {*threading.enumerate()}
    with exclusive(Tables(spark, schema, recording(commits)), SCOPE, is_deferred=True):
        clock.time += STEP
        time.sleep(50 * exclusion.CHECK_INTERVAL_S)
        assert {*threading.enumerate()} <= threads
    assert commits == []


@pytest.mark.exhaustive
def test_failed_renewal_is_retried_and_raised_by_the_next_call(spark, schema, clock):
    commits, failures = [], []

    def hook(point):
        if failures:
            raise failures.pop()
        recording(commits)(point)

    with exclusive(Tables(spark, schema, hook), SCOPE) as renew:
        failures.append(LakeError("The storage is unreachable."))
        pass_step(clock, commits)
        with pytest.raises(LakeError, match="unreachable"):
            renew()
        renew()


@pytest.mark.exhaustive
def test_other_holder_found_by_a_renewal_is_raised_by_the_next_call(spark, schema, clock):
    """The other holder is gone before that call, which therefore could not find it."""
    commits, other = [], Tables(spark, schema)

    def write_other_lease(*, deleted):
        row = SCOPE | LeaseRecord(id="other", holder="elsewhere:1", silent_s=0).row() | {"at": clock.time, "deleted": deleted}
        other.writer.append(IMAP_MAPPING, rows_of(IMAP_MAPPING, [row]))

    with exclusive(Tables(spark, schema, recording(commits)), SCOPE) as renew:
        write_other_lease(deleted=False)
        pass_step(clock, commits)
        commits.clear()
        wait_for(commits)  # the next attempt shows that the first has read the leases
        clock.time += timedelta(seconds=1)
        write_other_lease(deleted=True)
        with pytest.raises(OtherWriterError, match="elsewhere:1"):
            renew()
