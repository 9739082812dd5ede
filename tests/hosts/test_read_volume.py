"""Replicating one more mail reads the same number of rows however large the lakes are, and still gives exact results."""

from __future__ import annotations

from datetime import timedelta
from hashlib import sha256

import pyarrow.compute as pc
import pytest

from pfspark.spark import limits
from pfspark.storage import delta_rs
from tests.support.hosts import TWO, Sites, declaration
from tests.support.job_history import completed_stages
from tests.support.lakes import SimulatedCrash, crash_at

pytestmark = pytest.mark.exhaustive

CYCLE = timedelta(minutes=15)
MAILS = 6_000


@pytest.fixture(scope="module")
def sites(spark, tmp_path_factory):
    """Two hosts with more mails than the driver caches."""
    with (
        pytest.MonkeyPatch.context() as patch,
        Sites.create(spark, declaration(tmp_path_factory.mktemp("hosts"), TWO, {"/Sales": ["PFS1", "PFS2"]})) as sites,
    ):
        patch.setenv(limits.CACHE_VARIABLE, str(MAILS // 3))
        sites.settle()
        grow(sites, 0, MAILS)
        yield sites


def grow(sites, first, end):
    rows = sites.spark.range(first, end).selectExpr("binary(concat('mail ', id)) as body", "md5(string(id)) as edit_id")
    sites["redmond"].submit(rows, "PFS1", "/Sales", at=sites.now)
    assert sites.step(wait=CYCLE) == 2


def post(sites, text, edit_id=None, host="redmond", delay=timedelta(0)):
    sites[host].post(TWO[host][0], "/Sales", text.encode(), name=text, at=sites.now + delay, edit_id=edit_id)


def copies(sites, text):
    """Return the number of items with this name at Paris, and of rows with their body."""
    tables = sites["paris"]._context.tables
    items = tables.snapshot().arrow("changes", pc.field("name") == text)
    return items.num_rows, tables.arrow("content", keep=pc.field("hash") == sha256(text.encode()).hexdigest()).num_rows


def rows_read_for_one_mail(sites, text):
    """The IDs lie between those of the other mails, so that no minimum or maximum excludes a file."""
    post(sites, text, edit_id=f"8 {text}")
    with completed_stages(sites.spark) as stages:
        assert sites.step(wait=CYCLE) == 2
    assert copies(sites, text) == (1, 1)
    # The check of the numbering looks up the previous change, for which Spark reads one Parquet page of up to 20,000 rows.
    return sum(each.records_read for each in stages if "check_invariants" not in each.description)


def test_rows_read_for_one_mail_do_not_grow_with_the_lakes(sites):
    small = rows_read_for_one_mail(sites, "first")
    grow(sites, MAILS, 5 * MAILS)
    large = rows_read_for_one_mail(sites, "second")
    for name in ("receipts", "changes"):
        assert delta_rs.optimize_and_vacuum(sites.path("redmond") / name)
    rows_read_for_one_mail(sites, "third")  # the first round still reads the versions before the compaction
    compacted = rows_read_for_one_mail(sites, "fourth")
    print(f"Rows read: {small}, with five times the mails {large}, after compaction {compacted}")
    # Most of these rows are read to find that the folder's changes exceed the cache. One scan would add at least `MAILS`.
    assert 0 < small < MAILS and max(large, compacted) < 1.1 * small


def test_old_edit_ids_are_still_duplicates_at_both_hosts(sites):
    [(known,)] = sites.spark.sql("SELECT md5('17')").collect()
    for host in TWO:
        post(sites, "repeated", known, host)
    sites.step(wait=CYCLE)
    assert copies(sites, "repeated")[0] == 0


def test_body_that_was_stored_long_before_its_change_is_found(sites):
    post(sites, "deferred", delay=1.5 * CYCLE)
    post(sites, "meanwhile")
    sites.step("redmond", wait=CYCLE)
    sites.step(wait=CYCLE)
    assert copies(sites, "deferred") == (1, 1)


def test_interrupted_pull_does_not_copy_a_body_again(sites):
    post(sites, "retried")
    sites.step("redmond", wait=CYCLE)
    sites["paris"]._context.tables.hook = crash_at(("after content", 1))
    with pytest.raises(SimulatedCrash):
        sites.step("paris")
    sites.stop("paris")
    assert copies(sites, "retried") == (0, 1)
    sites.step("paris")
    assert copies(sites, "retried") == (1, 1)


def test_damaged_recent_body_is_refused(sites):
    from deltalake import DeltaTable

    post(sites, "damaged")
    DeltaTable(sites.path("redmond") / "content").update(
        {"size": "size + 1"}, predicate=f"hash = '{sha256(b'damaged').hexdigest()}'"
    )
    sites.step(wait=CYCLE)
    is_refused_message = (pc.field("outcome") == "refused") & pc.field("message_id").is_valid()
    refused = sites["paris"]._context.tables.snapshot().arrow("receipts", is_refused_message)
    assert (refused["reason"].to_pylist(), copies(sites, "damaged")[1]) == (["damaged_body"], 0)
