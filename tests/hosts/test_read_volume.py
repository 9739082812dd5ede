"""Replicating one more mail reads the same number of rows however large the lakes are, and still gives exact results."""

from __future__ import annotations

from contextlib import contextmanager
from datetime import timedelta
from hashlib import sha256
from types import SimpleNamespace

import pyarrow.compute as pc
import pytest

from pfspark.spark.data import limits
from pfspark.spark.execution import batches
from pfspark.storage.delta import delta_rs
from tests.support.hosts import TWO
from tests.support.job_history import completed_stages
from tests.support.lakes import SimulatedCrash, crash_at
from tests.support.shortcuts import without_shortcuts
from tests.support.step_results import computing_every_step

pytestmark = pytest.mark.integration

CYCLE = timedelta(minutes=15)
MAILS = 6_000


@pytest.fixture(scope="module")
def story(two_hosts_template, tmp_path_factory):
    """Replicate one mail and two edits between large hosts. Then replicate four irregular mails in a pull that crashes once."""
    with large_hosts(two_hosts_template, tmp_path_factory.mktemp("hosts")) as sites:
        story = SimpleNamespace(sites=sites, rows_read=rows_read_for_one_mail(sites, "ordinary"))
        post(sites, "deferred", delay=1.5 * CYCLE)
        sites["redmond"].submit(old_item_edits(sites.spark), "PFS1", "/Sales", at=sites.now)
        with completed_stages(sites.spark) as story.revision_stages:
            assert sites.step(wait=CYCLE) == 2

        story.deferred_before = copies(sites, "deferred")
        [(known_id,)] = sites.spark.sql("SELECT md5('17')").collect()
        for host in TWO:
            post(sites, "repeated", known_id, host)
        post(sites, "retried")
        post(sites, "damaged")
        damage(sites, "damaged")
        sites.step("redmond", wait=CYCLE)
        with without_shortcuts():
            sites["paris"]._context.tables.hook = crash_at(("after content", 1))
            with pytest.raises(SimulatedCrash):
                sites["paris"].round(sites.now)
            sites.stop("paris")
            story.retried_after_crash = copies(sites, "retried")
            sites["paris"].round(sites.now)
        yield story


@contextmanager
def large_hosts(template, root):
    """Yield two hosts with more mails than the driver caches."""
    with pytest.MonkeyPatch.context() as patch, template.copy(root) as sites:
        patch.setenv(limits.CACHE_VARIABLE, str(MAILS // 3))
        grow(sites, 0, MAILS)
        yield sites


def grow(sites, first, end):
    rows = sites.spark.range(first, end).selectExpr("binary(concat('mail ', id)) as body", "md5(string(id)) as edit_id")
    sites["redmond"].submit(rows, "PFS1", "/Sales", at=sites.now)
    assert sites.step(wait=CYCLE) == 2


def damage(sites, text):
    from deltalake import DeltaTable

    content = DeltaTable(sites.path("redmond") / "content")
    content.update({"size": "size + 1"}, predicate=f"hash = '{sha256(text.encode()).hexdigest()}'")


def post(sites, text, edit_id=None, host="redmond", delay=timedelta(0)):
    sites[host].post(TWO[host][0], "/Sales", text.encode(), name=text, at=sites.now + delay, edit_id=edit_id)


def copies(sites, text):
    """Return the number of items with this name at Paris, and of rows with their body."""
    tables = sites["paris"]._context.tables
    items = tables.snapshot().arrow("changes", pc.field("name") == text)
    return items.num_rows, tables.driver.arrow("content", keep=pc.field("hash") == sha256(text.encode()).hexdigest()).num_rows


def rows_read_for_one_mail(sites, text):
    """The IDs lie between those of the other mails, so that no minimum or maximum excludes a file."""
    post(sites, text, edit_id=f"8 {text}")
    with completed_stages(sites.spark) as stages:
        assert sites.step(wait=CYCLE) == 2
    assert copies(sites, text) == (1, 1)
    return sum(each.records_read for each in stages)


def jobs_for_one_mail(sites):
    """Return the stages of both rounds. A small job has one, and no job has none.

    No steps share a job here, because that depends on which plans the earlier tests have prepared.
    """
    post(sites, "counted")
    with pytest.MonkeyPatch.context() as patch, computing_every_step(), completed_stages(sites.spark) as stages:
        patch.setattr(batches, "MAX_ROWS_IN_SHARED_JOB", -1)
        assert sites.step(wait=CYCLE) == 2
    return stages


def old_item_edits(spark):
    rows = [("modify", "PFS1:100", "modified"), ("delete", "PFS1:200", None)]
    return spark.createDataFrame(rows, "action string, item string, body string")


def test_one_mail_is_replicated_without_a_scan(story):
    assert story.rows_read < MAILS  # one scan would read at least that


@pytest.mark.exhaustive
def test_one_mail_takes_as_few_jobs_as_in_empty_lakes(two_hosts_template, two_hosts, tmp_path, monkeypatch):
    with large_hosts(two_hosts_template, tmp_path / "large") as sites:
        large = jobs_for_one_mail(sites)
    monkeypatch.delenv(limits.CACHE_VARIABLE, raising=False)  # `story` sets it for the rest of the module
    empty = jobs_for_one_mail(two_hosts)
    print(f"Stages: {len(large)}, in empty lakes {len(empty)}")
    assert 0 < len(large) <= len(empty) + 10


def test_edits_of_old_items_are_replicated_without_a_scan(story):
    assert sum(each.records_read for each in story.revision_stages) < MAILS
    assert copies(story.sites, "modified")[1] == 1


@pytest.mark.exhaustive
def test_rows_read_for_one_mail_do_not_grow_with_the_lakes(two_hosts_template, tmp_path):
    with large_hosts(two_hosts_template, tmp_path) as sites:
        small = rows_read_for_one_mail(sites, "first")
        grow(sites, MAILS, 5 * MAILS)
        large = rows_read_for_one_mail(sites, "second")
        for name in ("receipts", "changes"):
            assert delta_rs.optimize_and_vacuum(sites.path("redmond") / name)
        rows_read_for_one_mail(sites, "third")  # the first round still reads the versions before the compaction
        compacted = rows_read_for_one_mail(sites, "fourth")
    print(f"Rows read: {small}, with five times the mails {large}, after compaction {compacted}")
    assert max(small, large, compacted) < MAILS


@pytest.mark.data_loss
def test_old_edit_ids_are_still_duplicates_at_both_hosts(story):
    assert copies(story.sites, "repeated")[0] == 0


@pytest.mark.data_loss
def test_body_that_was_stored_long_before_its_change_is_found(story):
    assert (story.deferred_before[0], copies(story.sites, "deferred")) == (0, (1, 1))


@pytest.mark.data_loss
def test_interrupted_pull_does_not_copy_a_body_again(story):
    assert (story.retried_after_crash, copies(story.sites, "retried")) == ((0, 1), (1, 1))


@pytest.mark.data_loss
def test_damaged_recent_body_is_refused(story):
    is_refused_message = (pc.field("outcome") == "refused") & pc.field("message_id").is_valid()
    refused = story.sites["paris"]._context.tables.snapshot().arrow("receipts", is_refused_message)
    assert (refused["reason"].to_pylist(), copies(story.sites, "damaged")[1]) == (["damaged_body"], 0)
