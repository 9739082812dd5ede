"""Edits with a base, edits by name and undeletions, through the `Lake` API. All tests share the rounds of one lake."""

import hashlib
import io
import json
from contextlib import redirect_stdout
from datetime import UTC, datetime, timedelta

import pytest

from pfspark import Lake, cli
from pfspark.errors import RefusedError, UsageError
from pfspark.lake.submission.bulk import SubmitResult
from tests.support.lakes import assert_state_is_consistent, failed_checks
from tests.support.output_validation import assert_declared
from tests.support.side_by_side import SharedLake, at, side_by_side

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

STORES = ("PFS1", "PFS2")
TIMETABLE = {clock: [] for clock in ("00:05", "00:10", "00:15", "00:20", "00:25", "00:30")}


@pytest.fixture(scope="module")
def shared_lake(spark, tmp_path_factory, request):
    shared = SharedLake(tmp_path_factory.mktemp("versions") / "lake", spark)
    shared.play(request, TIMETABLE)
    return shared


def replicated(org, *names):
    """Post items at PFS1, with their names as bodies, and wait until PFS2 has them."""
    org.folder_create("PFS1", "/F", STORES, at=at("00:00"))
    for name in names:
        org.post("PFS1", "/F", name, name, {"colour": "red"}, at=at("00:00"))
    yield "00:05"


def shown(org, folder="/F"):
    """Return the live items, on which both stores must agree, as (item, name, body, losers)."""
    rows = [row for row in org.items(folder=folder).collect() if not row["deleted"]]
    bodies = {row["hash"]: row["body"] for row in org.lake._context.tables.driver.arrow("content").to_pylist()}
    first, second = (
        sorted((row["item"], row["name"], bodies[row["hash"]].decode(), row["losers"]) for row in rows if row["store"] == store)
        for store in STORES
    )
    assert first == second
    return first


def outcomes(org):
    return {record["edit"]: (record["outcome"], record["reason"]) for record in org.lines("edits")}


def submit(org, store, columns, *rows, clock, **options):
    frame = org.lake._context.tables.spark.createDataFrame(rows, ", ".join(f"{name} string" for name in columns.split()))
    return org.submit(frame, store, "/F", at=at(clock), **options)


def command(org, *args, code=0):
    """Run a command at PFS2, and return its JSON records."""
    with redirect_stdout(io.StringIO()) as stdout:
        assert (
            cli.run([*args, "--store", "PFS2", "--folder", "/F", "--org", org.name, "--lake", org.lake._context.where, "--json"])
            == code
        )
    records = [*map(json.loads, stdout.getvalue().splitlines())]
    for record in records:
        assert_declared(record)
    return records


# Edits with a base


@side_by_side
def test_unseen_version_stays_as_a_conflict(org):
    """PFS2's versions arrive at 00:15: before the first edit is submitted, and in the round that ingests the others."""
    yield from replicated(org, "arrived", "arriving", "deleted there", "deleted here", "seen")
    for name in ("arrived", "arriving", "deleted here", "seen"):
        org.modify("PFS2", "/F", name, "theirs", at=at("00:10"))
    org.delete("PFS2", "/F", "deleted there", at=at("00:10"))
    yield "00:10"
    org.modify("PFS1", "/F", "arriving", "mine", at=at("00:15"), base="PFS1:2")
    yield "00:15"
    rows = [
        ("modify", "PFS1:1", "PFS1:1", "mine"), ("delete", "PFS1:4", "PFS1:4", None), ("modify", "PFS1:5", "PFS2:4", "mine"),
    ]  # fmt: skip
    assert submit(org, "PFS1", "action item base body", *rows, clock="00:19") == SubmitResult(3, 0)
    org.modify("PFS1", "/F", "deleted there", "mine", at=at("00:20"), base="PFS1:3")
    yield "00:25"
    assert shown(org) == [
        ("PFS1:1", "arrived", "mine", ["PFS2:1"]), ("PFS1:2", "arriving", "mine", ["PFS2:2"]),
        ("PFS1:3", "deleted there", "mine", ["PFS2:5"]), ("PFS1:4", "deleted here", "theirs", ["PFS1:8"]),
        ("PFS1:5", "seen", "mine", []),
    ]  # fmt: skip


@side_by_side
def test_author_saves_twice_and_another_author_at_the_store_is_refused(org):
    yield from replicated(org, "a")
    first = org.modify("PFS2", "/F", "a", "one", at=at("00:08"), base="PFS1:1", edit_id="first")
    assert org.modify("PFS2", "/F", "a", "one", at=at("00:09"), base="PFS1:1", edit_id="first") == first
    [second] = command(org, "modify", "a", "--text", "two", "--base", f"@{first}", "--now", at("00:10"))
    with pytest.raises(RefusedError, match=r"changed at PFS2 after version PFS1:1\. .*stale_base"):
        org.delete("PFS2", "/F", "a", at=at("00:11"), base="PFS1:1")
    with pytest.raises(RefusedError, match=r"has no version 'PFS1:7'.*unknown_base"):
        org.modify("PFS2", "/F", "a", "lost", at=at("00:11"), base="PFS1:7")
    # This edit is deferred, and a new process reads it back. The next one overtakes it, so only the round can tell.
    late = org.modify("PFS2", "/F", "a", "late", at=at("00:20"), base=f"@{second['edit']}")
    yield "00:10"
    org.reopen()
    org.modify("PFS2", "/F", "a", "three", at=at("00:15"), base="PFS2:2")
    yield "00:25"
    assert shown(org) == [("PFS1:1", "a", "three", [])]
    assert outcomes(org)[late] == ("refused", "stale_base")


@side_by_side
def test_resolution_leaves_a_version_that_arrives_before_its_round(org):
    yield from replicated(org, "a")
    for store in STORES:
        org.modify(store, "/F", "a", store, at=at("00:10"))
    yield "00:10"
    org.modify("PFS2", "/F", "a", "unseen", at=at("00:15"), base="PFS2:1")
    yield "00:15"
    assert org.resolve("PFS1", "/F", "a", "PFS1:2", at=at("00:20")) == org.resolve("PFS1", "/F", "a", "PFS1:2", at=at("00:20"))
    with pytest.raises(RefusedError, match="stale_base"):
        org.resolve("PFS1", "/F", "a", "all", at=at("00:21"))
    yield "00:25"
    assert shown(org) == [("PFS1:1", "a", "PFS1", ["PFS2:2"])]


@side_by_side
def test_invalid_rows_submit_nothing(org):
    yield from replicated(org, "a", "b", "c")
    org.modify("PFS1", "/F", "b", "later", at=at("00:06"))
    columns, before = "action name item base body", org.table("edits").count()
    malformed = [("upsert", "a", "PFS1:1", None, ""), ("upsert", None, None, None, ""), ("delete", "a", None, "PFS1:1", None)]
    with pytest.raises(UsageError, match=r"(?s)an `item`, but the action upsert.*no `name` to upsert.*a `base`, but no `item`"):
        submit(org, "PFS1", columns, *malformed, clock="00:10")
    refused = [
        ("modify", None, "PFS1:1", "PFS1:2", ""),
        ("delete", None, "PFS1:2", "PFS1:2", None),
        ("delete", "a", "PFS1:3", None, None),
    ]
    with pytest.raises(UsageError, match=r"(?s)unknown_base.*stale_base.*a `name` that is not that item's"):
        submit(org, "PFS1", columns, *refused, clock="00:10")
    assert org.table("edits").count() == before


# Edits by name


@side_by_side
def test_sites_that_post_one_name_at_once_keep_the_lowest_id(org):
    yield from replicated(org)
    for store in STORES:
        submit(org, store, "action name body", *(("upsert", name, store) for name in ("kept", "same", "gone")), clock="00:10")
    yield "00:15"
    rows = [
        ("upsert", "kept", "new", "e1"), ("upsert", "same", "PFS1", "e2"), ("upsert", "same", "PFS1", "e3"),
        ("delete", "gone", None, "e4"), ("delete", "absent", None, "e5"), ("upsert", "gone", "again", "e6"),
    ]  # fmt: skip
    assert submit(org, "PFS2", "action name body edit_id", *rows, clock="00:20") == SubmitResult(6, 0)
    yield "00:25"
    assert shown(org) == [("PFS1:1", "kept", "new", []), ("PFS1:2", "same", "PFS1", []), ("PFS2:9", "gone", "again", [])]
    seen = outcomes(org)
    assert [seen[edit] for *_, edit in rows] == [
        (outcome, None) for outcome in ("applied", "applied", "nothing_new", "applied", "nothing_new", "applied")
    ]
    assert org.read("PFS1", "/F", "@e1") == b"new"


@side_by_side
def test_late_rows_change_nothing(org):
    yield from replicated(org, "deleted")
    submit(org, "PFS1", "action name body", ("upsert", "kept", "newer"), ("delete", "deleted", None), clock="00:10")
    yield "00:10"
    rows = [("upsert", "kept", "older", "e1"), ("delete", "kept", None, "e2"), ("upsert", "deleted", "older", "e3")]
    submit(org, "PFS1", "action name body edit_id", *rows, clock="00:09")
    yield "00:20"
    assert shown(org) == [("PFS1:2", "kept", "newer", [])]
    assert [outcome for edit, outcome in outcomes(org).items() if edit in ("e1", "e2", "e3")] == [("nothing_new", "late")] * 3


def test_row_without_a_time_is_never_late(idle_lake_path, spark):
    """The first row is dated after the system time, which the second one gets."""
    ahead = datetime.now(UTC) + timedelta(hours=1)
    with Lake.open(idle_lake_path, spark) as lake:
        for body, time in (("dated", ahead), ("undated", None)):
            lake.submit(spark.sql(f"SELECT 'upsert' AS action, 'first' AS name, '{body}' AS body"), "PFS1", "/Sales", at=time)
            lake.round(ahead)
        assert lake.read("PFS1", "/Sales", "first") == b"undated"


@side_by_side
def test_upsert_in_a_deleted_folder_is_recovered(org):
    yield from replicated(org)
    org.folder_delete("PFS1", "/F", at=at("00:10"))
    yield "00:10"
    submit(org, "PFS2", "action name body", ("upsert", "a", "old"), ("upsert", "a", "new"), ("upsert", "b", "b"), clock="00:15")
    yield "00:15"
    org.folder_recover("PFS2", "/F", "copy", at=at("00:20"))
    yield "00:20"
    rows = org.items("PFS2", "/copy", bodies=True).collect()
    assert sorted((row["name"], bytes(row["body"])) for row in rows) == [("a", b"new"), ("b", b"b")]


# Undeletions


@side_by_side
def test_concurrent_undeletions_bring_an_item_back_without_a_conflict(org):
    """Both stores also delete it concurrently. An edit of the visible version then supersedes both undeletions."""
    yield from replicated(org, "a")
    for store in STORES:
        org.delete(store, "/F", "a", at=at("00:10"))
    yield "00:10"
    for store in STORES:
        assert org.undelete(store, "/F", "a", at=at("00:15")) == {"undeleted": 1, "unkept": 0}
    assert org.undelete("PFS1", "/F", "PFS1:1") == {"undeleted": 0, "unkept": 0}
    with pytest.raises(RefusedError, match="Unknown item 'b'"):
        org.undelete("PFS1", "/F", "b")
    yield "00:20"
    assert shown(org) == [("PFS1:1", "a", "a", [])]
    [row] = org.items("PFS1").collect()
    assert (row["version"], [tuple(each)[:2] for each in row["properties"]]) == ("PFS2:2", [("colour", "red")])
    with pytest.raises(UsageError, match="has no conflict"):
        org.resolve("PFS1", "/F", "a", "all")
    org.delete("PFS1", "/F", "a", at=at("00:25"), base=row["version"])
    yield "00:30"
    assert shown(org) == []


@side_by_side
def test_deletions_since_a_point_are_undone_and_the_rest_is_listed(org):
    org.folder_create("PFS1", "/F", STORES, at=at("00:00"))
    org.folder_create("PFS1", "/F/Sub", STORES, at=at("00:00"))
    for folder, name in (("/F", "early"), ("/F", "late"), ("/F", "purged"), ("/F/Sub", "below")):
        org.post("PFS1", folder, f"{name} in {org.name}", name, at=at("00:00"))
    org.delete("PFS1", "/F", "early", at=at("00:00"))
    org.modify("PFS1", "/F", "late", "modified", at=at("00:00"))
    yield "00:05"
    for folder, name in (("/F", "late"), ("/F", "purged"), ("/F/Sub", "below")):
        org.delete("PFS1", folder, name, at=at("00:10"))
    yield "00:15"
    org.lake._context.tables.writer.delete("content", f"hash = '{hashlib.sha256(f'purged in {org.name}'.encode()).hexdigest()}'")
    with pytest.raises(RefusedError, match=r"Cannot undelete item 'purged' at PFS2: its body has expired.*Nothing was submitted"):
        org.undelete("PFS2", "/F", "purged")
    assert org.undelete("PFS2", "/F", since="2000-01-01", dry_run=True) == {"undeleted": 2, "unkept": 1}
    # PFS1 had applied the deletions at 00:10, but PFS2 had not.
    *records, totals = command(org, "undelete", "--since", at("00:10"), "--recursive", "--now", at("00:20"), code=1)
    assert sorted((each["folder"], each["name"], bool(each["problem"])) for each in records) == [
        ("/F", "late", False), ("/F", "purged", True), ("/F/Sub", "below", False),
    ]  # fmt: skip
    assert totals == {"kind": "undelete", "undeleted": 2, "unkept": 1}
    yield "00:25"
    assert shown(org) == [("PFS1:2", "late", "modified", [])]
    assert [name for _, name, _, _ in shown(org, "/F/Sub")] == ["below"]


@side_by_side
def test_batch_is_undone_whether_it_is_pending_or_ingested(org):
    yield from replicated(org, "a", "b", "other")
    org.delete("PFS1", "/F", "other", at=at("00:10"))
    submit(org, "PFS1", "action name", ("delete", "a"), clock="00:10", batch_id="ingested")
    yield "00:15"
    org.post("PFS1", "/F", "new", "new", at=at("00:16"))
    rows = [("delete", "b", "own ID"), ("delete", "new", None)]
    submit(org, "PFS1", "action name edit_id", *rows, clock="00:20", batch_id="pending")
    with pytest.raises(UsageError, match="Unknown batch 'pend'"):
        org.undelete("PFS1", "/F", batch="pend")
    assert org.undelete("PFS1", "/F", batch="pending", at=at("00:17")) == {"undeleted": 2, "unkept": 0}
    assert org.undelete("PFS2", "/F", batch="ingested", at=at("00:20")) == {"undeleted": 1, "unkept": 0}
    yield "00:30"
    assert [item[:3] for item in shown(org)] == [("PFS1:1", "a", "a"), ("PFS1:2", "b", "b"), ("PFS1:6", "new", "new")]


@pytest.mark.exhaustive
def test_lake_passes_the_audit(shared_lake):
    assert failed_checks(shared_lake.lake) == set()
    assert_state_is_consistent(shared_lake.lake)
