"""The features that share the catalog lake of `connect_story`.

To add one, register a generator here. A test in tests/deployment/test_connect_features.py gets its observations as the fixture
of the same name. Only the features that the selected tests use are played. Use the shared rounds instead of running your own.
"""

import hashlib
import logging
import os
import re
import shutil
import signal
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest import mock

from pyspark.errors import PySparkException, StreamingQueryException
from pyspark.sql import SparkSession

from pfspark.errors import OtherWriterError, RefusedError
from pfspark.lake import Lake
from pfspark.lake.maintenance import apply_repairs, plan_repairs
from pfspark.model.schemas import IMAP_MAPPING
from pfspark.spark import connect
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.spark.jobs.watchdog import Watched
from pfspark.storage.delta import table_creation
from pfspark.storage.failures import as_damage_error
from pfspark.storage.tables import Tables
from tests.support import imap_server, reads
from tests.support.blocks import noise, small_blocks, stored_blocks
from tests.support.clocks import clock_ahead
from tests.support.connect_story import INTERVAL, After, feature, logged
from tests.support.documents import contents, write_files
from tests.support.syncs import mail, subjects

ONE, BOTH = ["PFS1"], ["PFS1", "PFS2"]


def nonzero(counts):
    return {name: count for name, count in counts.items() if count}


@feature({"/Sales": BOTH})
def replication(story, seen):
    """An item reaches PFS2."""
    lake = story.lake
    lake.post("PFS1", "/Sales", b"first", name="first", at=story.now)
    yield After.IDLE
    items = lake.items("PFS2", "/Sales")
    seen.module, seen.items = type(items).__module__, [row["name"] for row in items.collect()]
    seen.converged = lake.status()["converged"]


@feature({"/Sales": BOTH})
def request_counts(story, seen):
    """Count the requests of a scheduled job, of warm posts and of a small round."""
    lake, requests = story.lake, story.requests
    yield After.IDLE

    def post(lake, store, name):
        return requests.during(lambda: lake.post(store, "/Sales", name, name=name, at=story.now))[1]

    def scheduled_job():
        with Lake.open(story.schema, story.spark) as opened:
            return opened.run(story.now)

    post(lake, "PFS1", "scheduled")
    lake.close()
    seen.job_rounds, seen.job_requests = requests.during(scheduled_job)
    lake.round(story.now + INTERVAL)
    story.now += 2 * INTERVAL

    with Lake.open(story.schema, story.spark) as other:
        post(other, "PFS1", "cold")
        seen.post_requests = [post(other, "PFS2", "by another process"), post(lake, "PFS1", "by the writer")]
    result, seen.round_requests = requests.during(lambda: lake.round(story.now))
    seen.round_counts = result.counts
    story.now += INTERVAL


@feature({"/Backfill": ["PFS1", "PFS3"]})
def backfill(story, seen):
    """PFS3 misses one item, and the next one reveals the gap."""
    lake = story.lake
    for stage, name in ((After.ROUND_1, "missed"), (After.ROUND_2, "next")):
        yield stage
        lake.post("PFS1", "/Backfill", name, name=name, at=story.now)
    yield After.IDLE
    seen.types = {row["type"] for row in lake.table("messages").select("type").collect()}
    seen.sizes = _body_sizes(lake, "/Backfill", "PFS3")


@feature({"/Submitted": ONE})
def submission(story, seen):
    _submit_rows(story, story.lake, "/Submitted", seen)
    seen.imported = _import_twice(story, story.lake, "/Submitted")
    yield After.ROUND_1
    seen.sizes = _body_sizes(story.lake, "/Submitted")


@feature({"/Large": ONE})
def uncached_submission(story, seen):
    """Submit more rows than the driver's cache holds."""
    with _with_small_cache(story) as lake:
        _submit_rows(story, lake, "/Large", seen)
    yield After.ROUND_1
    seen.sizes = _body_sizes(story.lake, "/Large")


@feature({"/Imported": ONE})
def uncached_import(story, seen):
    """Import mail into a lake with more edits than the driver's cache holds."""
    with _with_small_cache(story) as lake:
        seen.imported = _import_twice(story, lake, "/Imported")
    yield After.ROUND_1
    seen.sizes = _body_sizes(story.lake, "/Imported")


@contextmanager
def _with_small_cache(story):
    with mock.patch.dict(os.environ, PFSPARK_CACHE_ROWS="2"), Lake.open(story.schema, story.spark) as lake:
        yield lake


def _submit_rows(story, lake, folder, seen):
    spark, at = story.spark, story.now
    rows = spark.range(0, 3, 1, 2).selectExpr("concat('n', id) as name", "uuid() as body", f"concat('{folder}', id) as edit_id")

    def delete(item):
        return lake.submit(spark.sql(f"select 'delete' as action, '{item}' as item"), "PFS1", folder, at=at)

    seen.submitted = [lake.submit(rows, "PFS1", folder, at=at) for _ in range(2)]
    try:
        seen.unknown_item = str(delete("PFS1:9"))
    except RefusedError as error:
        seen.unknown_item = str(error)
    seen.deleted = delete(f"@{folder}0")


def _import_twice(story, lake, folder):
    file = story.directory / "in.eml"
    file.write_bytes(b"Subject: one\n\nhello\n")
    return [lake.import_mail(file, "PFS1", folder, at=story.now) for _ in range(2)]


def _body_sizes(lake, folder, store="PFS1"):
    return sorted((row["name"], len(row["body"] or b"")) for row in lake.items(store, folder, bodies=True).collect())


@feature({"/Stream": ONE})
def stream(story, seen):
    """The server's worker is killed after it has written a micro-batch. The stream restarts, and then loses its checkpoint."""
    lake, source = story.lake, story.directory / "stream"
    sink = lake.sink("PFS1", "/Stream", app_id="orders")

    def killed_after_writing(batch, number):
        sink(batch, number)
        os.kill(os.getpid(), signal.SIGKILL)

    def run(function, checkpoint):
        rows = story.spark.readStream.text(str(source)).selectExpr("value as name", "value as body")
        writer = rows.writeStream.foreachBatch(function).option("checkpointLocation", str(story.directory / checkpoint))
        failure = None
        try:
            writer.trigger(availableNow=True).start().awaitTermination()
        except StreamingQueryException as error:
            failure = "new app_id" if "choose a new app_id" in str(error) else "other"
        edits = lake.table("edits").where("batch_id LIKE 'stream:%'").join(lake.table("content"), "hash")
        return failure, sorted(row["body"].decode() for row in edits.collect())

    write_files(source, {"1": b"order 1\norder 2\n"})
    seen.killed = run(killed_after_writing, "first checkpoint")
    write_files(source, {"2": b"order 3\n"})
    seen.restarted = run(sink, "first checkpoint")
    seen.with_new_checkpoint = run(sink, "second checkpoint")
    yield After.ROUND_1
    seen.items = sorted(row["name"] for row in lake.items("PFS1", "/Stream").collect())


@feature({"/Documents": ONE})
def documents(story, seen):
    lake, exported = story.lake, story.directory / "exported"
    at = story.now - timedelta(minutes=1)  # the changes are dated just after the posts, and must be due too
    source = write_files(story.directory / "documents", {"Büro/a.txt": b"a", "\udcff": b"", "gone": b"g", "empty": None})
    lake.post("PFS1", "/Documents", b"posted", name="posted", at=at)
    seen.first = nonzero(lake.import_files(source, "PFS1", "/Documents", at=at))
    (source / "gone").unlink()
    write_files(source, {"Büro/a.txt": b"changed"})
    seen.second = nonzero(lake.import_files(source, "PFS1", "/Documents", at=at, delete=True))
    yield After.ROUND_1
    lake.export_files("PFS1", "/Documents", exported, recursive=True)
    seen.source, seen.exported, seen.posted_at = contents(source), contents(exported), at
    seen.reimported = nonzero(lake.import_files(exported, "PFS1", "/Documents", delete=True))


@feature({"/Films": ONE})
def large_files(story, seen):
    """Import two files that share blocks, delete one, and read the other after `maintenance`."""
    lake, at = story.lake, story.now - timedelta(minutes=1)
    source = write_files(story.directory / "films", {"kept": noise("abc"), "purged": noise("abd")})
    with small_blocks():
        lake.import_files(source, "PFS1", "/Films", at=at)
    yield After.ROUND_1
    lake.delete("PFS1", "/Films", "purged", at=story.now)
    seen.before = stored_blocks(lake, "abcd")
    yield After.MAINTENANCE
    seen.after, seen.body = stored_blocks(lake, "abcd"), lake.read("PFS1", "/Films", "kept")


@feature({reads.FOLDER: ONE})
def item_reads(story, seen):
    reads.post_items(story.lake, story.now)
    yield After.ROUND_1
    seen.schema, seen.posted = story.schema, story.round
    reads.change_items(story.lake, story.now)
    yield After.ROUND_2
    seen.module, seen.results = reads.read_items(story.lake, seen.posted)


@feature()
def more_item_reads(story, seen):
    """Continue `item_reads`."""
    yield After.ROUND_1
    posted = story.round
    yield After.ROUND_2
    seen.results = reads.read_more(story.lake, story.spark, posted)


@feature({"/Versions": BOTH})
def versions(story, seen):
    """PFS2 edits an item without having seen PFS1's upsert, and undeletes an item that PFS1 has deleted by name."""
    lake = story.lake
    for name in ("edited", "deleted"):
        lake.post("PFS1", "/Versions", b"Subject: " + name.encode() + b"\n\nCaf\xc3\xa9\n", name=name, at=story.now)
    yield After.ROUND_1
    rows = story.spark.sql("VALUES ('upsert', 'edited', 'theirs'), ('delete', 'deleted', NULL) AS rows(action, name, body)")
    lake.submit(rows, "PFS1", "/Versions", at=story.now)
    yield After.ROUND_3
    token = lake.rounds().where(f"round = {story.round - 1}").first()["token"]
    lake.modify("PFS2", "/Versions", "PFS1:1", b"mine", base="PFS1:1", at=story.now)
    seen.undeleted = lake.undelete("PFS2", "/Versions", since=token, at=story.now)
    yield After.IDLE
    seen.items = sorted((row["name"], row["deleted"], row["losers"]) for row in lake.items("PFS1", "/Versions").collect())
    seen.found = [row["subject"] for row in lake.search("PFS1", "cafe", "/Versions").collect()]


@feature({"/Deleted": BOTH})
def deleted_folder(story, seen):
    """PFS1 deletes a folder in which PFS2 has ingested one post and has another pending."""
    lake = story.lake
    lake.post("PFS1", "/Deleted", b"0", name="first", at=story.now)
    yield After.ROUND_2
    lake.post("PFS2", "/Deleted", b"1", name="ingested", at=story.now - timedelta(minutes=1))
    lake.folder_delete("PFS1", "/Deleted", at=story.now)
    yield After.ROUND_3
    seen.early_warnings = story.warnings
    lake.post("PFS2", "/Deleted", b"2", name="pending", at=story.now)
    yield After.ROUND_4
    seen.warnings = story.warnings
    yield After.COUNTED_ROUND
    [folder] = re.findall(r"`pfspark folder recover (\S+)", "".join(seen.warnings))
    edit = lake.folder_recover("PFS2", folder)
    seen.copied = sorted(row["name"] for row in lake.table("edits").where(f"folder = '@{edit}'").collect())


def mapping_row(kind, id, uid=0, minute=0, **values):
    key = {"org": "unsynced", "store": "PFS1", "endpoint": "ann@localhost:143", "kind": kind, "id": id, "uid": uid}
    return {**key, "deleted": False, "at": datetime(2020, 1, 1, minute=minute, tzinfo=UTC), **values}


BODY, PURGED_BODY = b"kept by maintenance", b"purged by maintenance"
KEPT = [
    mapping_row("mailbox", "a", minute=1, path=["Büro"]), mapping_row("message", "a", 3, 2),
    mapping_row("body", hashlib.sha256(BODY).hexdigest()),
]  # fmt: skip
DELETED_LATER = mapping_row("message", "a", 1, 1)
UNUSED = [mapping_row("message", "b", 1), mapping_row("body", "0" * 64, store=None)]
"""Current rows that maintenance removes."""
HIDDEN = [
    mapping_row("mailbox", "a"), mapping_row("message", "a", 1),
    mapping_row("message", "a", 2), mapping_row("message", "a", 2, 1, deleted=True),
    mapping_row("message", "a", 3, 1, deleted=True),
    mapping_row("mailbox", "b"), mapping_row("mailbox", "b", minute=1, deleted=True),
]  # fmt: skip
INCONSISTENT = [mapping_row("message", "orphan", 1), *(mapping_row("mailbox", "tie", path=[name]) for name in "ab")]


def mapping_ids(rows, org="unsynced"):
    """Return the keys and times of one organization's rows in a list, an Arrow table or a DataFrame."""
    rows = rows.toArrow() if hasattr(rows, "toArrow") else rows
    rows = rows if isinstance(rows, list) else rows.to_pylist()
    return sorted((each["kind"], each["id"], each["uid"], each["at"]) for each in rows if each["org"] == org)


def _append_mapping(lake, *rows):
    tables = lake._context.tables
    table_creation.add_tables(tables, [IMAP_MAPPING])
    tables.writer.append(IMAP_MAPPING, rows_of(IMAP_MAPPING, rows))


def _repair(lake, *, unreadable=False):
    remedies = plan_repairs(lake._context, unreadable=unreadable)
    apply_repairs(lake._context, remedies)
    return [each.what for each in remedies]


@feature()
def mapping(story, seen):
    """Query the IMAP mapping before it exists, and with current, superseded and deleted rows."""
    lake, query = story.lake, f"TABLE {IMAP_MAPPING}"
    seen.absent = tuple(lake.table(IMAP_MAPPING).columns), lake.sql(query).count()
    seen.created_by_queries = lake._context.tables.log.exists(IMAP_MAPPING)
    yield After.COUNTED_ROUND
    seen.tombstone = mapping_row("message", "a", 1, deleted=True, at=datetime.now(UTC))
    _append_mapping(lake, *HIDDEN, *KEPT, DELETED_LATER, *UNUSED, seen.tombstone)
    seen.rows, seen.past_rows = (mapping_ids(lake.table(IMAP_MAPPING, as_of)) for as_of in (None, story.round))
    seen.current_rows, seen.past_current_rows = (mapping_ids(lake.sql(query, as_of)) for as_of in (None, story.round))
    seen.view_columns = lake.sql(query).columns


@feature({"/Backup": BOTH})
def backup(story, seen):
    """Back up after maintenance has deleted rows."""
    story.lake.post("PFS1", "/Backup", b"replicated", name="replicated", at=story.now)
    yield After.MAINTENANCE
    story.lake.post("PFS1", "/Backup", b"pending", name="pending", at=story.now)
    seen.directory, seen.now = story.directory / "backup", story.now
    story.lake.backup(seen.directory, verify=False)


@feature()
def repeated_backups(story, seen):
    """Back up before the mapping exists, after it has gained a row, after maintenance, and after it was created again."""
    lake, target = story.lake, story.directory / "repeated"

    def back_up(*, verify=False):
        lake.backup(target, verify=verify)
        return Path(shutil.copytree(target, target.with_name(f"repeated {len(vars(seen))}")))

    seen.without_mapping = back_up()
    yield After.COUNTED_ROUND
    _append_mapping(lake, mapping_row("mailbox", "old", org="repeated"))
    seen.with_mapping = back_up()
    _append_mapping(lake, mapping_row("mailbox", "new", org="repeated"))
    seen.with_new_row = back_up()
    yield After.MAINTENANCE
    seen.after_maintenance = back_up(verify=True)
    yield After.DAMAGE
    seen.after_damage = back_up()


@feature()
def restored_schema(story, seen):
    """Copy the result of `backup` into a new schema."""
    yield After.MAINTENANCE
    schema = f"{story.schema}_restored"
    Lake.open(story.directory / "backup", story.spark).backup(schema, verify=False)
    restored = Lake.open(schema, story.spark)
    seen.mapping = mapping_ids(restored.table(IMAP_MAPPING))
    seen.items = [row["name"] for row in restored.items("PFS2", "/Backup").collect()]
    seen.bodies, seen.source_bodies = _stored_bodies(restored), _stored_bodies(story.lake)


def _stored_bodies(lake):
    return {*lake.table("content").select("body").toArrow()["body"].to_pylist()}


@feature()
def audit(story, seen):
    """Audit the whole lake, with inconsistent rows in its mapping, and repair it."""
    lake = story.lake
    yield After.BACKUP
    seen.count_before = lake.table(IMAP_MAPPING).count()
    _append_mapping(lake, *INCONSISTENT)
    *checks, certificate = lake.audit()
    seen.violations = [(each["id"], each["rows"]) for each in checks if each["rows"] != 0]
    seen.certified_count = certificate["tables"][IMAP_MAPPING]["rows"]
    seen.repairs, seen.count_after = _repair(lake), lake.table(IMAP_MAPPING).count()


@feature({"/Maintained": ONE})
def maintenance(story, seen):
    """Of two bodies in one data file, one belongs to a deleted item."""
    lake, spark = story.lake, story.spark
    rows = spark.createDataFrame([("kept", "kept", BODY), ("purged", "purged", PURGED_BODY)], ["name", "edit_id", "body"])
    lake.submit(rows, "PFS1", "/Maintained", at=story.now - timedelta(minutes=1))
    lake.delete("PFS1", "/Maintained", "@purged", at=story.now)
    yield After.COUNTED_ROUND
    seen.mapping_count, seen.bodies_before = lake.table(IMAP_MAPPING).count(), _stored_bodies(lake)
    with mock.patch("pfspark.maintenance.compaction.BODY_GRACE", timedelta(0)):
        seen.removed = lake.maintain(story.now)
    seen.mapping, seen.body = lake.table(IMAP_MAPPING).toArrow(), lake.read("PFS1", "/Maintained", "kept")
    seen.bodies = _stored_bodies(lake)
    detail = spark.sql(f"DESCRIBE DETAIL {story.schema}.content").first()
    seen.table_features, seen.clustering = detail["tableFeatures"], detail["clusteringColumns"]
    seen.sidecars = [*Path(detail["location"].removeprefix("file:")).glob("_delta_log/_sidecars/*.parquet")]
    seen.history = [row.asDict() for row in spark.sql(f"DESCRIBE HISTORY {story.schema}.content").collect()]


@feature()
def damaged_mapping(story, seen):
    """Delete the data files of the mapping, and repair the lake."""
    yield After.BACKUP
    location = story.spark.sql(f"DESCRIBE DETAIL {story.schema}.{IMAP_MAPPING}").first()["location"]
    for file in Path(location.removeprefix("file:")).glob("*.parquet"):
        file.unlink()
    seen.repairs = _repair(story.lake, unreadable=True)
    _append_mapping(story.lake, *KEPT)
    seen.rows = story.lake.table(IMAP_MAPPING).toArrow()


@feature({"/Shared": ONE})
def imap_sync(story, seen):
    """Pull from one server and push to another, then push a deletion and posts whose bodies are streamed."""
    lake = story.lake

    def sync(server):
        return nonzero(lake.sync_imap(server.url, "PFS1", "/Shared", direction="both", delete=True)["/Shared/Sales"])

    os.environ["PFSPARK_IMAP_PASSWORD"] = imap_server.PASSWORD
    os.environ.pop("PFSPARK_IMAP_TOKEN", None)
    with imap_server.running() as source, imap_server.running() as target:
        source.append("Sales", mail("a"), mail("b"))
        seen.pull = sync(source)
        yield After.ROUND_1
        seen.push = sync(target)
        lake.delete("PFS1", "/Shared/Sales", "a")
        for subject in (b"posted", b"streamed"):
            lake.post("PFS1", "/Shared/Sales", b"Subject: %s\n\ntext\n" % subject)
        yield After.ROUND_2
        with mock.patch("pfspark.sync.tree.bodies.PAGE_ROWS", 1):
            seen.second_push = sync(target)
        seen.subjects = subjects(target)


@feature({"/Joined": ONE})
def first_pass(story, seen):
    """PFS2 gets a replica of a folder whose only item was posted under a wrong clock."""
    lake, share, seen.notices = story.lake, write_files(story.directory / "old copy", {"d/a": b"a"}), []
    with clock_ahead():
        lake.post("PFS1", "/Joined", b"b", name="b")
    yield After.ROUND_1
    lake.replica_add("PFS1", "/Joined", "PFS2")
    yield After.ROUND_3
    lake.sync_files(share, "PFS2", "/Joined", dry_run=True, left_out=lambda _, reason: seen.notices.append(reason))
    seen.forced = lake.sync_files(share, "PFS2", "/Joined", dry_run=True, wait=False)


@feature({"/Leased": ONE})
def directory_pull(story, seen):
    """Pull a directory, and start a second sync of it meanwhile."""
    source, seen.second_sync_codes = write_files(story.directory / "leased", {"a": b"leased"}), []

    def second_sync(done, total):
        try:
            if done == total:
                story.lake.sync_files(source, "PFS1", "/Leased")
        except OtherWriterError as error:
            seen.second_sync_codes.append(error.exit_code)

    seen.counts = nonzero(story.lake.sync_files(source, "PFS1", "/Leased", progress=second_sync)["/Leased"])
    yield from ()


@feature({"/Files": ONE})
def directory_sync(story, seen):
    """Pull one directory and push it to another. Then do the same with an edit, which is stored in blocks, and a deletion."""
    source = write_files(story.directory / "shared", {"Büro/a.txt": b"a", "b": b"b", "c": b"c"})
    (target := story.directory / "other share").mkdir()

    def sync(root):
        with small_blocks():
            return story.lake.sync_files(root, "PFS1", "/Files", direction="both", delete=True)

    story.lake.sync_files(source, "PFS1", "/Files")
    yield After.ROUND_1
    sync(target)
    write_files(target, {"b": noise("xyz")})
    (target / "c").unlink()
    sync(target)
    yield After.ROUND_2
    seen.changes, seen.counts = nonzero(sync(source)["/Files"]), sync(source)
    seen.source, seen.target = (
        {name: each for name, each in contents(root).items() if ".pfspark" not in str(name)} for root in (source, target)
    )


@feature({"/Products": BOTH})
def table_sync(story, seen):
    """Copy a managed table, and let both sites change one row. Then count the commits of a pass without work."""
    lake, spark = story.lake, story.spark
    source, copy = f"{story.schema}.products", f"{story.schema}.copy"

    def sync(table, store):
        return nonzero(lake.sync_table(table, store, "/Products", key="id", direction="both", delete=True)["/Products"])

    def commits():
        location = spark.sql(f"DESCRIBE DETAIL {source}").first()["location"]
        return len([*Path(location.removeprefix("file:")).parent.glob("*/_delta_log/*.json")])

    rows = "SELECT id, 'old' AS v, parse_json('[1]') AS details FROM range(0, 3, 1, 1)"
    spark.sql(f"CREATE TABLE {source} USING delta TBLPROPERTIES (delta.enableChangeDataFeed = true) AS {rows}")
    seen.counts = [sync(source, "PFS1")]
    yield After.ROUND_2
    spark.sql(f"UPDATE {source} SET v = 'source' WHERE id < 2")
    yield After.ROUND_3
    seen.counts += sync(copy, "PFS2"), sync(source, "PFS1")
    spark.sql(f"UPDATE {copy} SET v = 'copy' WHERE id = 1")
    yield After.COUNTED_ROUND
    seen.counts.append(sync(copy, "PFS2"))
    seen.rows = sorted(map(tuple, spark.table(copy).selectExpr("id", "v", "to_json(details)").collect()))
    seen.conflicts = [*map(tuple, lake.row_conflicts("PFS2", "/Products").select("id", "v", "_store").collect())]
    before = commits()
    seen.counts.append(sync(copy, "PFS2"))
    seen.idle_commits = commits() - before


@feature({"/Public": ONE})
def public_api(story, seen):
    """A client whose private API has changed opens the lake, flushes and reads."""
    yield After.DAMAGE
    story.lake.close()
    with (
        mock.patch("pfspark.spark.connect.fetch", side_effect=AttributeError("_to_table")),
        logged("pfspark.spark.connect", logging.INFO) as seen.messages,
        Lake.open(story.schema, SparkSession.builder.remote(story.url).create()) as lake,
    ):
        lake.post("PFS1", "/Public", b"posted", name="posted")
        lake.run(flush=True)
        seen.body = lake.read("PFS1", "/Public", "posted")


@feature()
def refused_subplans(story, seen):
    """The server runs `DESCRIBE HISTORY` only as a statement of its own."""
    names, defer = ("edits", "stores"), connect._deferred
    seen.expected = story.lake._context.tables.log.versions(names)

    def without_history(spark, sql):
        return defer(spark, "SELECT * FROM not_as_a_subplan" if sql.startswith("DESCRIBE") else sql)

    # The session remembers a refusal, which must not outlast this feature.
    with mock.patch.object(connect, "_deferred", without_history), mock.patch.object(connect, "_REFUSE_SUBPLANS", set()) as known:
        seen.single = Tables(story.spark, story.schema).log.version("edits")
        known.clear()
        seen.versions = (tables := Tables(story.spark, story.schema)).log.versions(names)
        seen.was_rewritten = tables.log.was_rewritten("edits", 0)
    yield from ()


@feature()
def watchdog(story, seen):
    """Watch a stalled job and a slow one, and read a corrupt file."""
    spark, timeout_s, table = story.spark, 8, story.directory / "corrupt" / "content"

    def watch(tasks, milliseconds):
        frame = spark.range(0, tasks, 1, tasks).selectExpr(f"reflect('java.lang.Thread', 'sleep', id * 0 + {milliseconds})")

        def in_pool():
            with inheriting_thread_pool(spark, 1) as pool:
                return pool.submit(frame.collect).result()

        return Watched(spark, in_pool)

    stalled = watch(1, 600_000)
    seen.stalled = stalled.wait(timeout_s), str(stalled.future.exception(60))
    slow = watch(3 * timeout_s, 1000)
    seen.slow = slow.wait(timeout_s) and len(slow.future.result()) == 3 * timeout_s

    spark.range(0, 1000, 1, 1).write.parquet(str(table))
    [file] = table.glob("*.parquet")
    file.write_bytes(b"PAR1" + bytes(100) + file.read_bytes()[104:])
    try:
        spark.read.schema("id bigint").parquet(str(table)).toArrow()
    except PySparkException as error:
        seen.read_error, seen.damaged_table = str(error), as_damage_error(error).table
    yield from ()
