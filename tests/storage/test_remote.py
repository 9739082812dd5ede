"""The log and the data files of a remote table give the same rows as delta-rs, with few requests."""

import itertools
import json
import os
import random
import shutil
import time
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from pfspark.errors import DamageError
from pfspark.spark.data.conversion import rows_of, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.jobs.watchdog import Watched
from pfspark.storage.delta.delta_log import commit_name, parse_commit
from pfspark.storage.remote import log as remote_log
from pfspark.storage.remote import parquet, scan
from pfspark.storage.remote.files import DataFile, HadoopFiles, IncompleteViewError, MountedFiles
from pfspark.storage.remote.log import FollowedLog
from tests.support.peers import hidden, opened_paths

deltalake = pytest.importorskip("deltalake")

START = datetime(2026, 1, 5, microsecond=999, tzinfo=UTC)


def row(number, size=10):
    body = random.Random(number).randbytes(size)
    return {"hash": f"{number:064}", "body": body, "size": size, "at": START + timedelta(hours=number)}


def append(root, *rows, **options):
    properties = deltalake.WriterProperties(max_row_group_size=1)
    deltalake.write_deltalake(root / "content", rows_of("content", rows), mode="append", writer_properties=properties, **options)


def follow(root):
    return FollowedLog(MountedFiles(str(root)), "content")


def selection(root, files=None):
    files = files or MountedFiles(str(root))
    data_files = [*FollowedLog(files, "content").latest().files.values()]
    return scan.Selection(parquet.ParquetReader(files), "content", data_files, pc.scalar(True))


def test_every_version_has_the_files_that_delta_lists(tmp_path):
    log, rng = follow(tmp_path), random.Random(0)
    for number in range(25):
        append(tmp_path, row(number), configuration={"delta.checkpointInterval": "10"})
        table = deltalake.DeltaTable(tmp_path / "content")
        if number % 7 == 6:
            table.delete(f"hash = '{row(number - 1)['hash']}'")
            table.optimize.compact()
        for version in (table.version(), rng.randint(0, table.version())):
            listed = deltalake.DeltaTable(tmp_path / "content", version=version).file_uris()
            assert {*log.at(version).files} == {*follow(tmp_path).at(version).files} == {*map(os.path.basename, listed)}
        with opened_paths(tmp_path) as opened:
            assert log.latest().number == follow(tmp_path).latest().number == table.version()
        assert not any(path.is_dir() for path in opened)


@pytest.mark.data_loss
@pytest.mark.parametrize("commits_since", [0, 1, 2])
def test_rollback_is_noticed_whatever_the_new_length_of_the_log(tmp_path, commits_since):
    append(lake := tmp_path / "lake", row(0))
    shutil.copytree(lake, tmp_path / "backup")
    append(lake, row(1))
    before = (log := follow(lake)).latest()
    shutil.rmtree(lake)
    (tmp_path / "backup").rename(lake)
    for number in range(commits_since):
        append(lake, row(2 + number))
    assert log.latest().files == follow(lake).latest().files != before.files
    assert log.latest().history is not before.history


@pytest.mark.data_loss
@pytest.mark.parametrize("cut", [lambda text: b"", lambda text: text[:-20], lambda text: text.partition(b"\n")[0]])
def test_incomplete_commit_is_not_taken_for_an_empty_one(tmp_path, cut):
    append(tmp_path, row(0))
    append(tmp_path, row(1))
    log, commit = follow(tmp_path), tmp_path / "content" / commit_name(1)
    commit.write_bytes(cut(whole := commit.read_bytes()))
    assert log.latest().number == 0
    with pytest.raises(IncompleteViewError):
        log.require_end(0)
    log.expect(1)
    with pytest.raises(IncompleteViewError):
        log.latest()
    commit.write_bytes(whole)
    assert len(log.latest().files) == 2


@pytest.mark.data_loss
@pytest.mark.parametrize("options", [{"configuration": {"delta.enableDeletionVectors": "true"}}, {"partition_by": ["size"]}])
def test_table_with_other_features_is_left_to_spark(tmp_path, options):
    append(tmp_path, row(0), **options)
    assert not follow(tmp_path).latest().is_plain
    deltalake.DeltaTable(tmp_path / "content").create_checkpoint()
    assert not follow(tmp_path).latest().is_plain


def test_damaged_commit_before_others_is_reported_until_a_checkpoint_covers_it(tmp_path):
    append(tmp_path, row(0))
    (log := follow(tmp_path)).latest()
    append(tmp_path, row(1))
    append(tmp_path, row(2))
    deltalake.DeltaTable(tmp_path / "content").create_checkpoint()
    (tmp_path / "content" / commit_name(1)).write_bytes(b"")
    with pytest.raises(IncompleteViewError):
        log.latest()
    assert len(log.latest().files) == 3


@pytest.mark.data_loss
def test_lost_commit_is_not_taken_for_the_end_of_the_log(tmp_path, monkeypatch):
    monkeypatch.setattr(remote_log, "GAP_CHECK_INTERVAL_S", 0)
    append(tmp_path, row(0))
    (running := follow(tmp_path)).latest()
    append(tmp_path, row(1))
    append(tmp_path, row(2))
    for log in (follow(tmp_path), running):
        with hidden(tmp_path / "content" / commit_name(1)), pytest.raises(IncompleteViewError, match=commit_name(1)):
            log.latest()
        assert log.latest().number == 2


@pytest.mark.data_loss
@pytest.mark.parametrize("empty_files", [0, 1])
def test_commit_of_spark_needs_all_its_files_that_have_rows(empty_files):
    info = {"operation": "WRITE", "operationMetrics": {"numFiles": str(2 + empty_files), "numOutputRows": "6"}}
    added = ({"add": {"path": name, "size": 1, "stats": '{"numRecords":3}'}} for name in "ab")
    lines = [json.dumps(each).encode() for each in ({"commitInfo": info}, *added)]
    assert [bool(parse_commit(b"\n".join(lines[:count]))) for count in (1, 2, 3)] == [False, False, True]


@pytest.mark.data_loss
def test_upper_bound_of_text_may_be_a_prefix(tmp_path):
    append(tmp_path, row(1))
    table, digest = selection(tmp_path), row(1)["hash"]
    table.files[0].stats["minValues"]["hash"] = table.files[0].stats["maxValues"]["hash"] = digest[:32]
    assert table.fetch(pc.field("hash") == digest, ["hash"]).num_rows == 1


def test_page_checksums_protect_a_table_without_digests(tmp_path):
    (tmp_path / "stores").mkdir()
    rows, file = pa.table({"site": ["paris"]}), tmp_path / "stores" / "rows.parquet"
    pq.write_table(rows, file, compression="none", write_page_checksum=True)
    size = file.write_bytes(file.read_bytes().replace(b"paris", b"parts"))
    with pytest.raises(DamageError):
        parquet.ParquetReader(MountedFiles(str(tmp_path))).stored_columns(
            DataFile("stores/rows.parquet", size, {}), rows.schema.names
        )


def test_incomplete_checkpoint_is_replaced_by_its_commits(tmp_path):
    append(tmp_path, row(0))
    deltalake.DeltaTable(tmp_path / "content").create_checkpoint()
    os.truncate(next(tmp_path.rglob("*.checkpoint.parquet")), 100)
    assert (version := follow(tmp_path).latest()).is_plain and len(version.files) == 1


def test_missing_file_is_not_taken_for_damage(tmp_path):
    append(tmp_path, row(0))
    with hidden(next(tmp_path.glob("content/*.parquet"))), pytest.raises(IncompleteViewError):
        selection(tmp_path).fetch(pc.scalar(True), ["body"])


@pytest.mark.exhaustive
def test_flipped_bit_in_a_footer_is_harmless_or_reported_as_damage(tmp_path):
    append(tmp_path, row(0, 40_000), row(1, 40_000))
    intact, reported = (file := next(tmp_path.glob("content/*.parquet"))).read_bytes(), 0
    for position, bit in itertools.product(range(-int.from_bytes(intact[-8:-4], "little") - 8, 0), (2, 128)):
        (flipped := bytearray(intact))[position] ^= bit
        file.write_bytes(flipped)
        try:
            selection(tmp_path).fetch((pc.field("hash") == row(1)["hash"]) & (pc.field("at") >= START), [*row(1)])
        except DamageError:
            reported += 1
    assert reported


@pytest.mark.parametrize("column", ["hash", "at"])
def test_only_the_matching_row_group_is_transferred(tmp_path, monkeypatch, column):
    rows, pread, lengths = [row(number, 1 << 20) for number in range(8)], os.pread, []
    append(tmp_path, *rows[:4])
    append(tmp_path, *rows[4:])
    table = selection(tmp_path)
    monkeypatch.setattr(os, "pread", lambda file, length, start: lengths.append(length) or pread(file, length, start))
    with opened_paths(tmp_path) as opened:
        assert table.fetch(pc.field(column) == rows[3][column], [*rows[3]]).to_pylist() == [rows[3]]
    assert len(opened) == 1 and sum(lengths) < 1.1 * len(rows[3]["body"])


@pytest.mark.integration
def test_slow_read_is_not_a_stalled_one(tmp_path, monkeypatch):
    append(tmp_path, large := row(0, 2 << 20))
    table, pread = selection(tmp_path), os.pread
    monkeypatch.setattr(os, "pread", lambda file, length, start: time.sleep(length / 400_000) or pread(file, length, start))
    watched = Watched(None, lambda: table.fetch(pc.scalar(True), ["body"]))
    assert watched.wait(3) and watched.future.result()["body"].to_pylist() == [large["body"]]


@pytest.mark.integration
def test_batches_have_each_row_once_and_leave_no_temporary_file(spark, tmp_path, monkeypatch):
    append(tmp_path, *(rows := [row(number, 100_000) for number in range(6)]))
    monkeypatch.setattr(scan, "BATCH_BYTES", 150_000)
    table = scan.RemoteScan(selection(tmp_path), Relation.empty(schema_of("content")), lambda _: True)
    frames = (each.frame(spark) for each in table.where(lambda column: column("at") > START).batches(spark))
    batches, files = zip(*((each.toArrow(), each.inputFiles()[0]) for each in frames), strict=True)
    assert [each.num_rows for each in batches] == [2, 2, 1] and pa.concat_tables(batches).select([*rows[0]]).to_pylist() == rows[
        1:
    ]
    assert not any(os.path.exists(each.removeprefix("file:")) for each in files)


@pytest.mark.integration
def test_hadoop_connector_reads_like_a_mount(spark, tmp_path):
    append(tmp_path, row(0, 200_000), row(1))
    files = HadoopFiles(f"file:{tmp_path}", spark)
    assert sorted(files.names("content")) == sorted(os.listdir(tmp_path / "content"))
    assert (files.names("none"), files.status("none"), files.read("none", 0, 1)) == ([], None, b"")
    first = f"content/{commit_name(0)}"
    assert files.read_expected(first) == files.read_whole(first) == (files.status(first), (tmp_path / first).read_bytes())
    assert files.read(first, 1, 1 << 20) == (tmp_path / first).read_bytes()[1:] and files.read_expected("none") == (None, b"")
    assert selection(tmp_path, files).fetch(pc.scalar(True), [*row(0)]).to_pylist() == [row(0, 200_000), row(1)]
