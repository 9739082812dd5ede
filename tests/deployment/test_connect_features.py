"""Every feature works on a catalog lake through Spark Connect.

`tests/support/connect_features.py` plays the features in one lake. Each is a fixture here, whose value is its observations.
"""

import re
import shutil

import pytest
from pyspark import RDD
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.submission.bulk import SubmitResult
from pfspark.maintenance.audit import content_violations
from pfspark.model.schemas import IMAP_MAPPING, OPTIONAL_TABLES
from pfspark.spark.runtime.requirements import TIME_TRAVEL_SETTINGS
from pfspark.spark.runtime.tuning import BULK_SETTINGS
from pfspark.storage.delta.delta_log import Log
from pfspark.storage.tables import Tables
from tests.support import imap_server, reads
from tests.support.blocks import noise
from tests.support.connect_features import BODY, DELETED_LATER, HIDDEN, INCONSISTENT, KEPT, PURGED_BODY, UNUSED, mapping_ids
from tests.support.connect_story import FEATURES, INTERVAL, play

pytestmark = pytest.mark.integration

MAPPING_COLUMNS = OPTIONAL_TABLES[IMAP_MAPPING].names
ROW_SIZES, MAIL_SIZES = [("n0", 0), ("n1", 36), ("n2", 36)], [("one", 20)]
IMPORTED_ONCE = [{"posted": 1, "known": 0, "unkept": 0}, {"posted": 0, "known": 1, "unkept": 0}]


@pytest.fixture(scope="module")
def has_dovecot():
    try:
        with imap_server.running():
            return True
    except pytest.skip.Exception:
        return False


@pytest.fixture(scope="module")
def observations(request, service, has_dovecot, tmp_path_factory):
    """The observations of each feature that a selected test uses."""
    used = {name for item in request.session.items if item.path == request.path for name in item.fixturenames}
    names = FEATURES.keys() & used - (set() if has_dovecot else {"imap_sync"})
    return play(service, tmp_path_factory.mktemp("connect"), names)


def feature_fixture(name):
    @pytest.fixture(name=name)
    def observed(observations):
        if name not in observations:
            pytest.skip("Dovecot is not installed")
        if observations[name].error:
            pytest.fail(observations[name].error, pytrace=False)
        return observations[name]

    return observed


globals().update({name: feature_fixture(name) for name in FEATURES})


def backed_up_mapping(backup, spark):
    tables = Tables.open(spark, backup)
    assert tables.damaged_files() == []
    return tables.snapshot().arrow(IMAP_MAPPING)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_item_is_replicated(replication):
    assert (replication.module, replication.items, replication.converged) == ("pyspark.sql.connect.dataframe", ["first"], True)


@pytest.mark.data_loss
def test_lost_message_is_backfilled(backfill):
    assert {"0x8", "0x80000004"} <= backfill.types
    assert backfill.sizes == [("missed", 6), ("next", 4)]


@pytest.mark.exhaustive
@pytest.mark.usefixtures("replication")
def test_warm_post_runs_at_most_8_queries(request_counts):
    for requests in request_counts.post_requests:
        assert 2 <= requests["ExecutePlan"] <= 8, requests


@pytest.mark.exhaustive
@pytest.mark.usefixtures("replication")
def test_small_sending_round_runs_at_most_35_queries_and_20_other_requests(request_counts):
    requests, counts = request_counts.round_requests, request_counts.round_counts
    assert counts["changes"] == 3
    assert counts["messages"] >= 2
    assert 0 < requests["ExecutePlan"] <= 35, requests
    assert requests["AnalyzePlan"] + requests["Config"] <= 20, requests


@pytest.mark.exhaustive
@pytest.mark.usefixtures("replication")
def test_scheduled_job_that_finds_one_post_runs_at_most_45_queries(request_counts):
    assert request_counts.job_rounds == 1
    assert 0 < request_counts.job_requests["ExecutePlan"] <= 45, request_counts.job_requests


def test_version_lookup_falls_back_to_plain_sql(refused_subplans):
    seen = refused_subplans
    assert (seen.versions, seen.single, seen.was_rewritten) == (seen.expected, seen.expected["edits"], False)


def assert_submitted_once(seen):
    assert seen.submitted == [SubmitResult(3, 0), SubmitResult(0, 3)]
    assert seen.unknown_item.startswith("Nothing was submitted. 1 row has an `item`")
    assert seen.deleted == SubmitResult(1, 0)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_rows_and_mail_are_submitted_once(submission):
    assert_submitted_once(submission)
    assert (submission.imported, submission.sizes) == (IMPORTED_ONCE, ROW_SIZES + MAIL_SIZES)


def test_rows_beyond_the_cache_are_submitted_once(uncached_submission):
    assert_submitted_once(uncached_submission)
    assert uncached_submission.sizes == ROW_SIZES


@pytest.mark.exhaustive
@pytest.mark.usefixtures("uncached_submission")
def test_mail_beyond_the_cache_is_imported_once(uncached_import):
    """The submitted rows fill the cache."""
    assert (uncached_import.imported, uncached_import.sizes) == (IMPORTED_ONCE, MAIL_SIZES)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_killed_stream_adds_nothing_on_restart(stream):
    orders = ["order 1", "order 2", "order 3"]
    assert stream.killed == ("other", orders[:2])
    assert stream.restarted == (None, orders)
    assert stream.with_new_checkpoint == ("new app_id", orders)
    assert stream.items == orders


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_documents_are_imported_updated_and_exported(documents):
    assert documents.first == {"posted": 3}
    assert documents.second == {"modified": 1, "known": 1, "missing": 1, "deleted": 1}
    assert documents.exported == documents.source | {"posted": (b"posted", int(documents.posted_at.timestamp()) * 10**9)}
    assert documents.reimported == {"known": 3}


@pytest.mark.exhaustive
def test_queries_return_bodies_changes_and_mail(item_reads):
    assert (item_reads.module, item_reads.results) == ("pyspark.sql.connect.dataframe", reads.EXPECTED)


@pytest.mark.exhaustive
@pytest.mark.usefixtures("item_reads")
def test_more_queries_return_bodies_changes_and_mail(more_item_reads):
    assert more_item_reads.results == reads.MORE_EXPECTED


@pytest.mark.exhaustive
def test_supplied_classic_session_reads_the_same(item_reads, spark, monkeypatch):
    """The session has Spark's defaults instead of the SQL settings that pfspark gives its own."""
    monkeypatch.setattr(RDD, "toDF", RDD.toDF)  # PySpark binds it to the newest session
    supplied = spark.newSession()
    arrow = ("spark.sql.execution.arrow.pyspark.enabled", "spark.sql.execution.arrow.localRelationThreshold")
    for name in {*BULK_SETTINGS, *TIME_TRAVEL_SETTINGS, *arrow} - {"spark.sql.shuffle.partitions"}:
        supplied.conf.unset(name)
    for name in ("_instantiatedSession", "_activeSession"):
        monkeypatch.setattr(SparkSession, name, supplied)
    try:
        with Lake.open(item_reads.schema) as lake:
            assert lake._context.tables.spark is supplied
            assert reads.read_items(lake, item_reads.posted) == ("pyspark.sql.classic.dataframe", reads.EXPECTED)
            assert reads.read_more(lake, supplied, item_reads.posted) == reads.MORE_EXPECTED
    finally:
        spark._jvm.SparkSession.setActiveSession(spark._jsparkSession)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_upserts_bases_undeletions_and_search_work(versions):
    assert versions.undeleted == {"undeleted": 1, "unkept": 0}
    assert versions.items == [("deleted", False, []), ("edited", False, ["PFS1:3"])]
    assert versions.found == ["deleted"]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_posts_in_a_deleted_folder_are_reported_and_recovered(deleted_folder):
    [warning] = deleted_folder.early_warnings + deleted_folder.warnings
    assert re.match(r"Folder /Deleted was deleted at PFS1, which had not seen 2 items .* such as 'ingested'\. ", warning)
    assert deleted_folder.copied == ["first", "ingested", "pending"]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_imap_sync_pulls_pushes_and_expunges(imap_sync):
    assert (imap_sync.pull, imap_sync.push) == ({"pulled": 2}, {"pushed": 2})
    assert imap_sync.second_push == {"pushed": 2, "known": 1, "expunged": 1}
    assert imap_sync.subjects == {"Sales": ["b", "posted", "streamed"]}


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_directory_sync_pulls_and_pushes(directory_sync):
    assert directory_sync.target == directory_sync.source and len(directory_sync.target) >= 2
    assert directory_sync.changes == {"pushed": 1, "expunged": 1}
    assert [counts["known"] for counts in directory_sync.counts.values()] == [1, 1]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_table_is_copied_and_its_conflict_is_listed(table_sync):
    first, created, updated, merged, idle = table_sync.counts
    assert (first, created, updated) == ({"pulled": 3}, {"pushed": 3}, {"pulled": 2, "known": 1})
    assert (merged, idle, table_sync.idle_commits) == ({"pulled": 1, "pushed": 1, "known": 1, "conflicts": 1}, {"known": 3}, 0)
    assert table_sync.rows == [(0, "source", "[1]"), (1, "copy", "[1]"), (2, "old", "[1]")]
    assert table_sync.conflicts == [(1, "source", "PFS1")]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_lease_keeps_a_second_sync_out(directory_pull):
    assert (directory_pull.second_sync_codes, directory_pull.counts) == ([4], {"pulled": 1})


@pytest.mark.exhaustive
def test_absent_mapping_reads_as_empty_and_is_not_created(mapping):
    assert (mapping.absent, mapping.created_by_queries) == ((MAPPING_COLUMNS, 0), False)


@pytest.mark.exhaustive
def test_mapping_queries_return_all_or_current_rows(mapping):
    current = [*KEPT, *UNUSED]
    assert mapping.rows == mapping_ids([*HIDDEN, *current, DELETED_LATER, mapping.tombstone])
    assert mapping.past_rows == mapping_ids([*HIDDEN, *current, DELETED_LATER])
    assert mapping.current_rows == mapping_ids(current)
    assert mapping.past_current_rows == mapping_ids([*current, DELETED_LATER])
    assert mapping.view_columns == [name for name in MAPPING_COLUMNS if name != "deleted"]


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.usefixtures("replication", "request_counts", "mapping", "maintenance")
def test_backup_has_the_items_messages_pending_edits_and_mapping(backup, spark, tmp_path):
    """The posts of the counted round are in flight."""
    assert backup.directory.stat().st_mode & 0o777 == 0o700
    assert mapping_ids(backed_up_mapping(backup.directory, spark)) == mapping_ids(KEPT)
    with Lake.open(shutil.copytree(backup.directory, tmp_path / "lake"), spark) as restored:
        assert content_violations(restored._context.tables, restored._context.runner.materializer) == []
        restored.run(backup.now + INTERVAL)
        items = restored.items("PFS2").collect()
    assert sorted(row["name"] for row in items if row["path"] == "/Backup") == ["pending", "replicated"]
    assert sorted(row["name"] for row in items if row["path"] == "/Sales") == [
        "by another process", "by the writer", "cold", "first", "scheduled",
    ]  # fmt: skip


@pytest.mark.exhaustive
@pytest.mark.usefixtures("maintenance", "damaged_mapping")
def test_repeated_backups_follow_each_change_of_the_mapping(repeated_backups, mapping, spark):
    assert mapping_ids(backed_up_mapping(repeated_backups.with_mapping, spark)) == mapping.rows
    assert not (repeated_backups.without_mapping / IMAP_MAPPING).exists()
    rows = backed_up_mapping(repeated_backups.with_new_row, spark)
    assert [id for _, id, _, _ in mapping_ids(rows, "repeated")] == ["new", "old"]
    assert Log(repeated_backups.with_new_row / IMAP_MAPPING).commit(2).info["operationMetrics"]["numOutputRows"] == "1"
    assert mapping_ids(backed_up_mapping(repeated_backups.after_maintenance, spark)) == mapping_ids(KEPT)
    assert backed_up_mapping(repeated_backups.after_damage, spark).num_rows == len(KEPT)


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.usefixtures("backup", "mapping")
def test_backup_is_restored_into_a_schema(restored_schema, maintenance):
    assert (restored_schema.items, restored_schema.mapping) == (["replicated"], mapping_ids(KEPT))
    assert restored_schema.bodies == restored_schema.source_bodies  # `table_sync` stores a body after the maintenance
    assert restored_schema.bodies & maintenance.bodies_before == maintenance.bodies and b"pending" in restored_schema.bodies


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_audit_finds_only_the_inconsistent_mapping_rows_and_repair_deletes_them(audit):
    assert audit.violations == [("imap", 1), ("imap", 1)]
    assert audit.certified_count == audit.count_before + len(INCONSISTENT)
    assert (audit.repairs, audit.count_after) == (["delete mapping rows"], audit.count_before)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_maintenance_purges_the_body_of_a_deleted_item(maintenance):
    purged = maintenance.bodies_before - maintenance.bodies
    assert PURGED_BODY in purged and BODY in maintenance.bodies
    assert maintenance.removed["content"] >= len(purged)


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.usefixtures("maintenance")
def test_maintenance_purges_only_the_blocks_that_no_file_needs(large_files):
    assert (large_files.before, large_files.after, large_files.body) == ("abcd", "abc", noise("abc"))


@pytest.mark.exhaustive
@pytest.mark.usefixtures("replication", "request_counts", "backfill", "backup", "directory_pull")
def test_tables_have_the_features_of_managed_tables(maintenance):
    """The other features write enough files for a compaction."""
    assert {"deletionVectors", "rowTracking", "v2Checkpoint", "clustering"} <= {*maintenance.table_features}
    assert maintenance.clustering == ["hash"] and maintenance.sidecars
    assert any(commit["operationParameters"].get("auto") == "true" for commit in maintenance.history)
    assert any(int(commit["operationMetrics"].get("numTargetDeletionVectorsAdded", 0)) for commit in maintenance.history)


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.usefixtures("mapping")
def test_maintenance_keeps_the_items_and_the_current_mapping(maintenance):
    assert (maintenance.body, mapping_ids(maintenance.mapping)) == (BODY, mapping_ids(KEPT))
    assert maintenance.removed[IMAP_MAPPING] == maintenance.mapping_count - maintenance.mapping.num_rows


@pytest.mark.exhaustive
@pytest.mark.usefixtures("mapping")
def test_mapping_without_its_files_is_discarded_and_can_be_created_again(damaged_mapping):
    assert damaged_mapping.repairs == ["discard mapping"]
    assert (mapping_ids(damaged_mapping.rows), damaged_mapping.rows.num_rows) == (mapping_ids(KEPT), len(KEPT))


@pytest.mark.exhaustive
def test_client_that_fails_the_self_check_uses_the_public_api(public_api):
    assert public_api.body == b"posted"
    assert [message.startswith("Using only the public API") for message in public_api.messages] == [True] * 2  # with its child


@pytest.mark.exhaustive
def test_stalled_job_is_cancelled_and_a_slow_one_is_not(watchdog):
    finished, error = watchdog.stalled
    assert not finished and "CANCEL" in error
    assert watchdog.slow


@pytest.mark.exhaustive
def test_read_error_names_the_damaged_table(watchdog):
    assert "NO_HINT" in watchdog.read_error and watchdog.damaged_table == "content"
