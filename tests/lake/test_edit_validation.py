"""Invalid edits are rejected before anything is written, and refused or lost edits can be submitted again."""

from __future__ import annotations

import hashlib
import json
import time
import uuid
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession
from pyspark.sql import functions as F

from pfspark import cli
from pfspark.errors import RefusedError, UsageError
from pfspark.lake import Lake, context
from pfspark.lake.diagnostics import why_records
from pfspark.lake.editing.edits import validate_edit
from pfspark.lake.importing import mail as imports
from pfspark.lake.importing.mail_history import stable_names
from pfspark.lake.record_queries import status_records
from pfspark.lake.rounds import clocks_ahead, round_records
from pfspark.model.constants import MAX_FOLDER_DEPTH, PARENT
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.folders.folder_refs import all_paths
from pfspark.query.lookup import Lookup
from pfspark.replication.round_times import last_round_times
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.delta import delta_rs
from pfspark.storage.snapshot import Snapshot
from tests.query.test_related_folders import whole_view, without_spark
from tests.support import mail_generator
from tests.support.arrow_tables import new_rows
from tests.support.lakes import DAY, LakeCopier, in_scope

MBOX = b"From a@example.com Mon Jan  5 08:00:00 2026\nSubject: one\n\nhello\n\n"

# --- one store's view, without a lake ---


def store_view(*folders: dict[str, Any], edits: tuple[dict[str, Any], ...] = ()) -> Lookup:
    """Build the state of store P1 from folders (`id`, `name`, `parent`, `listed`) and its pending edits."""
    key = {"org": "main", "store": "P1"}
    rows: dict[str, list[dict[str, Any]]] = {"folder_properties": [], "hierarchy": [], "replica_lists": [], "replicas": []}
    for one in folders:
        at = {**key, "folder": one["id"]}
        rows["folder_properties"] += [{**at, "property": name, "value": one[name]} for name in ("name", "parent")]
        rows["hierarchy"].append({**at, "parent": one["parent"], "dead": one.get("dead", False)})
        rows["replica_lists"] += [{**at, "peer": peer, "listing": "listed"} for peer in one.get("listed", ["P1"])]
        if "P1" in one.get("listed", ["P1"]):
            rows["replicas"].append({**at, "life": 1, "standing": "active"})
    pending = [{**key, "at": datetime(2026, 1, 5, tzinfo=UTC), "place": index, **edit} for index, edit in enumerate(edits)]
    return without_spark({name: rows_of(name, records) for name, records in {**rows, "edits": pending}.items()})


def edit(action: str, folder: str | None = None, **values: str) -> dict[str, Any]:
    properties = {name.replace("replica_", "replica:"): value for name, value in values.items()}
    return {"org": "main", "store": "P1", "edit_id": uuid.uuid4().hex, "action": action, "folder": folder,
            "properties": [*properties.items()]}  # fmt: skip


SALES = {"id": "P1:1", "name": "Sales", "parent": ""}
WEST = {"id": "P1:2", "name": "West", "parent": "P1:1", "listed": ["P2"]}
GONE = {"id": "P1:3", "name": "Gone", "parent": "", "dead": True}


@pytest.mark.parametrize(
    ("row", "error"),
    [
        (edit("post", "P1:1"), None),
        (edit("post", "P1:2"), "P1 has no replica of /F; the nearest is P2"),
        (edit("post", "P1:3"), "/F is deleted at P1"),
        (edit("post", "P9:9"), "Unknown folder /F at P1"),
        (edit("create_folder", name="West", parent=""), None),
        (edit("create_folder", name="Gone", parent=""), None),  # the path of a deleted folder is free
        (edit("create_folder", name="Sales", parent=""), r"Folder 'Sales' already exists in this location at P1 \(P1:1\)"),
        (edit("create_folder", name="x", parent="P1:3"), "The parent folder is deleted"),
        (edit("create_folder", name="x", parent="@nobody"), "The parent folder is deleted or unknown at P1"),
        (edit("set_folder", "P1:2", name="Sales"), None),  # under a different parent
        (edit("set_folder", "P1:2", parent=""), None),
        (edit("set_folder", "P1:1", name="Sales"), None),  # the folder's own name
        (edit("set_folder", "P1:1", parent="P1:2"), "Cannot move folder 'Sales' into itself"),
        (edit("set_folder", "P1:1", parent="P1:1"), "Cannot move folder 'Sales' into itself"),
        (edit("set_folder", "P1:1", replica_P2="listed"), None),
        (edit("set_folder", "P1:1", replica_P2="removed"), r"P2 is not on the replica list of /F\. The list at P1 contains P1\."),
        (edit("set_folder", "P1:1", replica_P1="removed"), "P1 has the last replica of /F"),
        (edit("delete_folder", "P1:1"), None),
        (edit("delete_folder", "P1:3"), "/F is deleted at P1"),
    ],
)
def test_edit_is_validated_against_store_view(row: dict[str, Any], error: str | None) -> None:
    check(store_view(SALES, WEST, GONE), row, error)


def check(lookup: Lookup, row: dict[str, Any], error: str | None) -> None:
    def validate() -> None:
        validate_edit(lookup, row, "/F", lambda: "; the nearest is P2")

    if error is None:
        validate()
    else:
        with pytest.raises(RefusedError, match=error):
            validate()


def test_validation_includes_pending_edits() -> None:
    creation = edit("create_folder", name="New", parent="", replica_P1="listed")
    new = f"@{creation['edit_id']}"
    check(store_view(SALES, edits=(creation,)), edit("post", new), None)
    check(store_view(SALES, edits=(creation,)), edit("create_folder", name="New", parent=""), "Folder 'New' already exists")
    elsewhere = edit("create_folder", name="New", parent="", replica_P2="listed")
    check(store_view(SALES, edits=(elsewhere,)), edit("post", f"@{elsewhere['edit_id']}"), "P1 has no replica of /F")
    moved = edit("set_folder", "P1:1", name="Trade")
    check(store_view(SALES, edits=(moved,)), edit("create_folder", name="Sales", parent=""), None)
    check(store_view(SALES, edits=(moved,)), edit("create_folder", name="Trade", parent=""), "Folder 'Trade' already exists")
    swapped = (edit("set_folder", "P1:1", replica_P2="listed"), edit("set_folder", "P1:1", replica_P1="removed"))
    check(store_view(SALES, edits=swapped[:1]), edit("set_folder", "P1:1", replica_P1="removed"), None)
    check(store_view(SALES, edits=swapped), edit("post", "P1:1"), "P1 has no replica of /F")
    check(store_view(SALES, edits=swapped), edit("set_folder", "P1:1", replica_P2="removed"), "P2 has the last replica")
    dropped = edit("delete_folder", "P1:1")
    check(store_view(SALES, WEST, edits=(dropped,)), edit("post", "P1:2"), "/F is deleted at P1")


def test_folders_in_a_cycle_appear_at_top_level() -> None:
    """Concurrent moves can create a cycle. Records and organization files must then show the same paths."""
    cycle = ({"id": "P1:4", "name": "a", "parent": "P1:5"}, {"id": "P1:5", "name": "b", "parent": "P1:4"})
    orphan = {"id": "P1:6", "name": "c", "parent": "P2:9"}
    lookup = store_view(SALES, WEST, *cycle, orphan)
    paths = whole_view(lookup).paths()
    assert paths == {"/Sales": ["P1:1"], "/Sales/West": ["P1:2"], "/a": ["P1:4"], "/b": ["P1:5"], "/c": ["P1:6"]}
    stores = FolderNames(lookup.state, "main")
    assert [stores.path("P1", folder) for [folder] in paths.values()] == [*paths]


def test_pending_rename_allows_old_and_new_path() -> None:
    """This includes descendants. If another folder currently has the new path, the path refers to that folder."""
    moved = edit("set_folder", "P1:1", name="Trade")
    creation = edit("create_folder", name="New", parent="P1:1")
    paths = all_paths(store_view(SALES, WEST, GONE, edits=(moved, creation)), "main", "P1")
    new = f"@{creation['edit_id']}"
    assert paths == {
        "/Sales": ["P1:1"], "/Sales/West": ["P1:2"], "/Trade": ["P1:1"], "/Trade/West": ["P1:2"], "/Trade/New": [new],
    }  # fmt: skip
    existing = {"id": "P1:4", "name": "Trade", "parent": ""}
    assert all_paths(store_view(SALES, existing, edits=(moved,)), "main", "P1") == {"/Sales": ["P1:1"], "/Trade": ["P1:4"]}
    twice = [{"id": f"P1:{number}", "name": "Two", "parent": ""} for number in (10, 9)]
    assert all_paths(store_view(*twice), "main", "P1") == {"/Two": ["P1:9", "P1:10"]}


def test_folder_depth_is_limited() -> None:
    levels = range(1, MAX_FOLDER_DEPTH + 1)
    chain = [{"id": f"P1:{level}", "name": str(level), "parent": f"P1:{level - 1}" if level > 1 else ""} for level in levels]
    above, lowest = f"P1:{MAX_FOLDER_DEPTH - 1}", f"P1:{MAX_FOLDER_DEPTH}"
    check(store_view(*chain[:-1]), edit("create_folder", name="x", parent=above), None)
    check(
        store_view(*chain),
        edit("create_folder", name="x", parent=lowest),
        f"{MAX_FOLDER_DEPTH + 1} levels deep, but the limit is {MAX_FOLDER_DEPTH}",
    )
    two = [{"id": "P2:1", "name": "a", "parent": ""}, {"id": "P2:2", "name": "b", "parent": "P2:1"}]
    check(store_view(*chain[:-1], *two), edit("set_folder", "P2:1", **{PARENT: f"P1:{MAX_FOLDER_DEPTH - 2}"}), None)
    check(store_view(*chain[:-1], *two), edit("set_folder", "P2:1", **{PARENT: above}), f"{MAX_FOLDER_DEPTH + 1} levels deep")


# --- on a lake ---


def post_externally(lake: Lake, store: str, folder: str, edit_id: str) -> None:
    """Append a post to `edits` without validation, as an external writer would."""
    now = datetime(2026, 1, 5, tzinfo=UTC)
    row = {"org": "main", "edit_id": edit_id, "store": store, "at": now, "place": 1, "action": "post", "folder": folder,
           "name": "one", "size": 0, "written": now}  # fmt: skip
    lake._context.tables.writer.append("edits", rows_of("edits", [row]))


@pytest.fixture(params=["driver", "executors"])
def each_importer(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test with the import on the driver, and with the import on the executors."""
    if request.param == "executors":
        monkeypatch.setattr(imports, "_import_locally", imports._import_with_spark)


def reject_persist(frame: object) -> object:
    raise PySparkException("[NOT_SUPPORTED_WITH_SERVERLESS] PERSIST TABLE is not supported on serverless compute.")


@pytest.mark.data_loss
@pytest.mark.integration
@pytest.mark.usefixtures("each_importer")
def test_refused_import_can_be_repeated_at_a_replica(
    copy_new_lake: LakeCopier, spark: SparkSession, run: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only messages that were not refused count as known. An import at a store without a replica writes nothing."""
    (tmp_path / "b.mbox").write_bytes(MBOX)
    with Lake.open(path := copy_new_lake("lake"), spark) as lake:
        lake.folder_create("PFS1", "/F", at=f"{DAY}00:00:00Z")
        lake.run(f"{DAY}00:05:00Z")
        before = lake.table("edits").count(), lake.table("content").count()
        with pytest.raises(RefusedError, match=r"PFS2 has no replica of /F\. Use the nearest replica, at PFS1"):
            lake.modify("PFS2", "/F", "anything", b"else")
        with pytest.raises(RefusedError, match=r"PFS2 has no replica of /F\. Use the nearest replica, at PFS1"):
            lake.import_mail(tmp_path / "b.mbox", "PFS2", "/F")
        with pytest.raises(RefusedError, match="PFS2 has no replica of /F"):
            lake.post("PFS2", "/F", b"lost")
        assert (lake.table("edits").count(), lake.table("content").count()) == before
        [stable_name] = stable_names(lake._context, "main", [lake._context.resolve_folder("main", "PFS1", "/F")]).values()
        body = b"Subject: one\n\nhello\n"
        edit_id = f"mail:{stable_name}:{hashlib.sha256(body).hexdigest()}:1"
        post_externally(lake, "PFS2", lake._context.resolve_folder("main", "PFS1", "/F"), edit_id)
        refused = [
            record for record in in_scope(lake, round_records, lake.round(f"{DAY}00:10:00Z")) if record["kind"] == "refused"
        ]
        assert [(record["edit"], record["reason"], record["type"], record["folder"], record["item"]) for record in refused] == [
            (edit_id, "no_replica_here", "post", "/F", "one")
        ]
        [logged] = map(json.loads, run("log", "edits", "--refused", "--json", "--lake", str(path)).splitlines())
        assert (logged["edit"], logged["store"], logged["outcome"], logged["reason"]) == (
            edit_id,
            "PFS2",
            "refused",
            "no_replica_here",
        )
        assert (logged["folder"], logged["name"], logged["number"]) == ("/F", "one", None)
        at = f"{DAY}00:10:00Z"
        assert lake.import_mail(tmp_path / "b.mbox", "PFS1", "/F", at=at) == {"posted": 1, "known": 0, "unkept": 0}
        with monkeypatch.context() as serverless:  # serverless compute cannot persist DataFrames
            serverless.setattr(type(lake.table("edits")), "persist", reject_persist)
            assert lake.import_mail(tmp_path / "b.mbox", "PFS1", "/F", at=at) == {"posted": 0, "known": 1, "unkept": 0}
        lake.run(f"{DAY}00:15:00Z")
        assert lake.export_mail("PFS1", "/F", tmp_path / "out.mbox") == 1
        assert (tmp_path / "out.mbox").read_bytes() == MBOX
        assert lake.import_mail(tmp_path / "b.mbox", "PFS1", "/F") == {"posted": 0, "known": 1, "unkept": 0}


@pytest.mark.data_loss
@pytest.mark.integration
@pytest.mark.usefixtures("each_importer")
def test_duplicate_message_writes_its_body_again(copy_new_lake: LakeCopier, spark: SparkSession, tmp_path: Path) -> None:
    """Maintenance may have removed the body of an earlier, deleted copy. Identical bodies in one import are stored once."""
    box, sha256 = tmp_path / "b.mbox", hashlib.sha256(b"Subject: one\n\nhello\n").hexdigest()
    with Lake.open(copy_new_lake("lake"), spark) as lake:
        for times, posted in ((1, 1), (2, 1), (4, 2)):
            box.write_bytes(MBOX * times)
            counts = lake.import_mail(box, "PFS1", "/Sales", at=f"{DAY}00:15:00Z")
            assert counts == {"posted": posted, "known": times - posted, "unkept": 0}
            assert lake.table("content").where(f"hash = '{sha256}'").count() == 1
            lake._context.tables.writer.delete("content", f"hash = '{sha256}'")


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_driver_and_executor_imports_write_same_rows(
    copy_new_lake: LakeCopier, spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For generated messages of all kinds, some duplicated, bodies and edits differ only in their write times."""
    raws = [mail_generator.in_mbox(message.raw) for message in mail_generator.sample_mails(120)]
    mail_generator.write_mbox(tmp_path / "box", raws + raws[:7])
    results = []
    for is_local in (True, False):
        monkeypatch.setattr(delta_rs, "IS_INSTALLED", is_local)
        with Lake.open(copy_new_lake(f"lake{is_local}"), spark) as lake:
            before = lake.table("edits").count()
            counts = lake.import_mail(tmp_path / "box", "PFS1", "/Sales", at=f"{DAY}00:15:00Z")
            assert counts == {"posted": 127, "known": 0, "unkept": 0}
            assert lake.import_mail(tmp_path / "box", "PFS1", "/Sales") == {"posted": 0, "known": 127, "unkept": 0}
            edits = lake.table("edits").orderBy("place").toArrow().to_pylist()[before:]
            first = edits[0]["place"]
            content = lake.table("content").drop("at").orderBy("hash").toArrow().to_pylist()
            results.append(([{**edit, "written": None, "place": edit["place"] - first} for edit in edits], content))
    assert results[0] == results[1]
    assert len({edit["edit_id"] for edit in results[0][0]}) == 127


@pytest.mark.data_loss
@pytest.mark.integration
def test_import_lost_in_restore_can_be_repeated(copy_new_lake: LakeCopier, spark: SparkSession, tmp_path: Path) -> None:
    (tmp_path / "b.mbox").write_bytes(MBOX)
    with Lake.open(copy_new_lake("lake"), spark) as lake:
        lake.run(f"{DAY}00:10:00Z")
        number = lake._context.tables.snapshot().row.round
        at = f"{DAY}00:15:00Z"
        lake.import_mail(tmp_path / "b.mbox", "PFS1", "/Sales", at=at)
        first = lake.post("PFS1", "/Sales", b"mine", at=at, edit_id="mine")
        lake.round(at, disconnected=["PFS1"])
        assert lake.import_mail(tmp_path / "b.mbox", "PFS1", "/Sales")["known"] == 1
        assert [record["changes"] for record in lake.losses("PFS1", number)] == [2]
        lake.restore("PFS1", number, now=f"{DAY}00:20:00Z", accepted_losses=lake.losses("PFS1", number))
        at = f"{DAY}00:25:00Z"
        assert lake.import_mail(tmp_path / "b.mbox", "PFS1", "/Sales", at=at) == {"posted": 1, "known": 0, "unkept": 0}
        assert (first, lake.post("PFS1", "/Sales", b"mine", at=at, edit_id="mine")) == ("mine", "mine~2")
        lake.run(f"{DAY}02:00:00Z")
        assert lake.import_mail(tmp_path / "b.mbox", "PFS1", "/Sales")["known"] == 1
        assert lake.post("PFS1", "/Sales", b"mine", at=at, edit_id="mine") == "mine"  # repeating it is idempotent
        assert {row["name"] for row in lake.items("PFS2").collect()} == {"first", "one", None} - {None} | {
            row["name"] for row in lake.items("PFS1").collect()
        }
        assert lake.items("PFS2", "/Sales").where("name = 'one'").count() == 1


@pytest.mark.exhaustive
@pytest.mark.integration
def test_folders_with_same_path_are_distinguished_by_id(
    copy_new_lake: LakeCopier, spark: SparkSession, run: Any, tmp_path: Path
) -> None:
    """A store refuses a duplicate path, but two stores can create the same path concurrently. Both are shown with IDs."""
    path = copy_new_lake("lake")
    with Lake.open(path, spark) as lake:
        lake.run(f"{DAY}00:05:00Z")
        at = f"{DAY}00:10:00Z"
        with pytest.raises(RefusedError, match="Folder 'Sales' already exists in this location at PFS1"):
            lake.folder_create("PFS1", "/Sales", at=at)
        for store in ("PFS1", "PFS2"):
            lake.folder_create(store, "/New", ["PFS1", "PFS2"], at=at)
        lake.run(f"{DAY}00:15:00Z")
        ids = sorted(record["id"] for record in lake.lines("folders") if record["path"] == "/New" and record["store"] == "PFS1")
        assert len(ids) == 2
        for operation in (lambda: lake.folder_delete("PFS1", "/New"), lambda: lake.post("PFS1", "/New", b"x"),
                     lambda: lake.items("PFS1", "/New")):  # fmt: skip
            with pytest.raises(
                RefusedError, match=rf"Path '/New' matches 2 folders at PFS1\. Specify one by ID: {' or '.join(ids)}"
            ):
                operation()
        lake.post("PFS1", ids[1], b"x", name="x", at=f"{DAY}00:20:00Z")
        lake.run(f"{DAY}00:25:00Z")
        # each folder is in sync, although the two differ
        assert [(record["equal"], record["waiting"]) for record in status_records(lake._context)] == [(True, 0)]
        lake.post("PFS2", ids[0], b"12:30", name="12:30", at=f"{DAY}00:30:00Z")
        [waiting] = status_records(lake._context)
        assert (waiting["waiting"], waiting["due"]) == (1, f"{DAY}00:30:00Z")
        lake.run(f"{DAY}00:35:00Z")
        # the name looks like a change number
        assert [record["item"] for record in in_scope(lake, why_records, "12:30", folder=ids[0], store="PFS1")] == ["PFS2:1"]
        lake.delete("PFS2", ids[0], "12:30", at=f"{DAY}00:40:00Z")
        lake.run(f"{DAY}00:40:00Z")
        folders = [(record["folder"], record.get("id")) for record in lake.lines("state") if record["store"] == "PFS2"]
        assert sorted(folders, key=str) == sorted([("1-1", None), ("/Sales", None), ("/New", ids[0]), ("/New", ids[1])], key=str)
        items = (record for record in lake.lines("items") if record["store"] == "PFS2" and not record["deleted"])
        assert [(record["name"], record.get("id")) for record in items] == [("x", ids[1]), ("first", None)]
    output = run("state", "--lake", str(path), "--store", "PFS2")
    assert f"/New ({ids[0]})" in output and f"/New ({ids[1]})" in output
    ambiguous = f"Path '/New' matches 2 folders at PFS2: {' and '.join(ids)}. Rename all but one first"
    run("show", "--lake", str(path), "--store", "PFS2", code=1, stderr=ambiguous)  # a file cannot describe both folders
    run("folder", "rename", ids[1], "Other", "--lake", str(path), "--store", "PFS2", "--now", f"{DAY}00:45:00Z")
    run("run", "--lake", str(path), "--until", f"{DAY}00:50:00Z", stderr="rounds completed")
    declaration = run("show", "--lake", str(path), "--store", "PFS2")
    assert '"/New"' in declaration and '"/Other"' in declaration


@pytest.mark.data_loss
@pytest.mark.integration
def test_pending_edits_follow_a_folder_after_it_gets_an_id(copy_new_lake: LakeCopier, spark: SparkSession) -> None:
    """After a round creates a folder, later pending edits still refer to it by the ID of the creating edit."""
    with Lake.open(copy_new_lake("lake"), spark) as lake:
        lake.folder_create("PFS1", "/New", ["PFS1"], at=f"{DAY}00:00:00Z")
        lake.folder_rename("PFS1", "/New", "Newer", at=f"{DAY}01:00:00Z")
        lake.post("PFS1", "/Newer", b"first", name="a", at=f"{DAY}01:00:00Z")
        lake.round(f"{DAY}00:00:00Z")
        with pytest.raises(RefusedError, match="Folder 'Newer' already exists"):
            lake.folder_create("PFS1", "/Newer", ["PFS1"], at=f"{DAY}00:30:00Z")
        lake.modify("PFS1", "/Newer", "a", b"second", at=f"{DAY}01:01:00Z")
        lake.run(f"{DAY}01:10:00Z")
        assert {record["name"] for record in lake.lines("items", folder="/Newer")} == {"a"}
        sizes = lake.table("changes").where("name = 'a'").orderBy("cn").select("size").collect()
        assert [row["size"] for row in sizes] == [len(b"first"), len(b"second")]
        assert not lake.table("receipts").where("outcome = 'refused'").count()


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_replica_move_validates_source_and_completes(copy_new_lake: LakeCopier, spark: SparkSession, run: Any) -> None:
    with Lake.open(copy_new_lake("lake"), spark) as lake:
        lake.store("PFS3", "Redmond")
        lake.run(f"{DAY}00:10:00Z")
        before = lake.table("edits").count()
        with pytest.raises(UsageError, match="Source and target are both PFS1"):
            lake.replica_move("PFS1", "/Sales", "PFS1", "PFS1", print)
        with pytest.raises(RefusedError, match=r"PFS3 is not on the replica list of '/Sales'\. .* at PFS1: PFS1, PFS2\."):
            lake.replica_move("PFS1", "/Sales", "PFS3", "PFS2", print)
        assert lake.table("edits").count() == before
        where = lake._context.where
    output = run("replica", "move", "/Sales", "--from", "PFS1", "--to", "PFS3", "--store", "PFS2", "--play", "--lake", where,
                "--now", f"{DAY}00:12", stderr="running rounds, waiting for the replica list to reach")  # fmt: skip
    assert output.startswith("edit ")
    with Lake.open(where, spark) as lake:
        held = {record["store"]: record["standing"] for record in lake.lines("state") if record["folder"] == "/Sales"}
        assert held["PFS3"] == held["PFS2"] == "active" and held.get("PFS1") != "active"


# --- time ---


@pytest.mark.exhaustive
def test_far_future_time_requires_ahead(new_lake_path: Path, spark: SparkSession, capsys: pytest.CaptureFixture[str]) -> None:
    future = f"{datetime.now(UTC) + timedelta(days=40):%Y-%m-%dT%H:%M}"
    args = ("post", "--store", "PFS1", "--folder", "/Sales", "--text", "x", "--lake", str(new_lake_path))
    assert cli.run([*args, "--now", future]) == 2
    assert "39d ahead of the system time. Pass --ahead to allow it" in capsys.readouterr().err
    assert cli.run([*args, "--now", "9999-12-31", "--ahead"]) == 2
    assert "from 1900-01-01 to 8999-12-31" in capsys.readouterr().err
    with Lake.open(new_lake_path, spark) as lake:
        with pytest.raises(UsageError, match="39d ahead of the system time"):
            lake.round(future)
        assert lake.table("edits").count() == 2


@pytest.mark.data_loss
@pytest.mark.integration
def test_dependent_edits_stay_ordered_when_clock_is_set_back(
    copy_new_lake: LakeCopier, spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A folder, its post and the post's modification are ingested in order, without waiting for a future-dated edit."""

    class Clock(datetime):
        hour_of = iter((14, 13, 13, 13, 13))

        @classmethod
        def now(cls, tz: Any = None) -> datetime:
            return datetime(2026, 1, 5, next(cls.hour_of), tzinfo=tz)

    with Lake.open(copy_new_lake("lake"), spark) as lake:
        lake.round(f"{DAY}12:00:00Z")
        monkeypatch.setattr(context, "datetime", Clock)
        lake.folder_create("PFS1", "/New", ["PFS1"])
        lake.post("PFS1", "/New", b"one", name="one")
        lake.modify("PFS1", "/New", "one", b"two")
        lake.folder_create("PFS1", "/New/Child", ["PFS1"])
        lake.folder_set("PFS1", "/Sales", note="later", at=f"{DAY}15:00:00Z")
        lake.post("PFS1", "/Sales", b"now, whatever is said of the folder later")
        outputs = new_rows(lake.round(f"{DAY}14:00:01Z"))
        done = sorted(row["type"] for row in outputs["receipts"].to_pylist() if row["edit_id"])
        assert done == ["create_folder", "create_folder", "modify", "post", "post"]
        assert set(outputs["receipts"]["reason"].to_pylist()) == {None}


@pytest.mark.exhaustive
def test_far_future_edit_stays_pending_without_blocking(spark: SparkSession, tmp_path: Path) -> None:
    """The edit does not advance the organization's clock. An external edit with an out-of-range time is refused."""
    with Lake.create(tmp_path / "lake", spark, ahead=True) as lake:
        lake.organization(profile="modern", start=f"{DAY}00:00:00Z")
        lake.store("PFS1", "Redmond")  # without a peer, the lake is idle right after each edit
        lake.folder_create("PFS1", "/Sales", ["PFS1"], at=f"{DAY}00:00:00Z")
        lake.post("PFS1", "/Sales", b"later", at="8999-12-30")
        late = datetime(9999, 12, 31, 23, 59, tzinfo=UTC)
        row = {"org": "main", "edit_id": "last", "store": "PFS1", "at": late, "place": 1, "action": "post", "folder": "@nothing"}
        lake._context.tables.writer.append("edits", rows_of("edits", [{**row, "size": 0, "written": late}]))
        lake.run(until_quiet=True)
        assert lake.status()["edits"] == 1
        refused = lake.table("receipts").where("outcome = 'refused'").collect()
        assert [(row["edit_id"], row["reason"]) for row in refused] == [("last", "bad_value")]
        assert max(last_round_times(lake._context.tables.snapshot()).values()) < datetime.now(UTC) + timedelta(days=91)
        lake.post("PFS1", "/Sales", b"there", at="8999-12-01")
        lake.round("8999-12-01")  # allowed by `ahead`, and close enough to the remaining edit
        assert lake.run(until_quiet=True) > 0
        assert lake.status()["edits"] == 0


@pytest.mark.exhaustive
def test_organization_ahead_of_system_time_runs_its_next_cycle(copy_new_lake: LakeCopier, spark: SparkSession, run: Any) -> None:
    path, now = copy_new_lake("lake"), datetime.now(UTC)
    with Lake.open(path, spark, ahead=True) as lake:
        lake.organization(profile="modern", start=now.replace(hour=0, minute=0, second=0, microsecond=0) - timedelta(days=1))
        far = now.replace(minute=0, second=0, microsecond=0) + timedelta(hours=30)
        lake.round(far)
        lake.post("PFS1", "/Sales", b"today", name="today")
        assert clocks_ahead(lake._context)["main"] > timedelta(hours=28)
        assert lake.run("now") == 1  # only the work that is due now
        assert last_round_times(lake._context.tables.snapshot()) == {"main": far + timedelta(minutes=5)}
        assert lake.status()["edits"] == 0
        assert [record["name"] for record in lake.lines("items") if record["store"] == "PFS2"] == ["first"]
        result = lake.round()  # the next cycle on the organization's clock
        assert result.turns == {"main": far + timedelta(minutes=10)}
    run("round", "--lake", str(path), stderr="main's clock is 1d")
    assert "clock is 1d" in run("status", "--lake", str(path))


@pytest.mark.exhaustive
def test_run_until_now_runs_only_due_work(copy_new_lake: LakeCopier, spark: SparkSession) -> None:
    with Lake.open(copy_new_lake("lake"), spark) as lake:
        lake.run("now")
        assert not clocks_ahead(lake._context) and lake.status()["edits"] == 0
        lake.post("PFS1", "/Sales", b"just now", name="just now")
        assert lake.run("now") == 1
        assert lake.status()["edits"] == 0 and not clocks_ahead(lake._context)
        assert lake.run("now") == 0


@pytest.mark.exhaustive
def test_status_shows_organization_without_rounds(new_lake_path: Path, spark: SparkSession, run: Any) -> None:
    with Lake.open(new_lake_path, spark) as lake:
        status = lake.status()
        assert (status["converged"], status["edits"]) == (False, 2)
    assert "main: 0 replicas, no rounds yet; 2 edits waiting" in run("status", "--lake", str(new_lake_path))
    run("wait", "--lake", str(new_lake_path), "--at-most", "0m", code=1, stderr="not in sync after 0m")


@pytest.mark.exhaustive
def test_consecutive_edits_load_hierarchy_once(
    idle_lake_path: Path, spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """New edits and stores are seen without reloading, and a duplicate of an ingested edit is ignored."""
    read: list[str] = []
    relation = Snapshot.relation

    def record_read(snapshot, name, *columns, **options):
        read.append(name)
        return relation(snapshot, name, *columns, **options)

    monkeypatch.setattr(Snapshot, "relation", record_read)
    with Lake.open(idle_lake_path, spark) as lake:
        lake.folder_create("PFS1", "/New", ["PFS1"])
        lake.folder_create("PFS1", "/New/Child", ["PFS1"])
        lake.folder_rename("PFS1", "/New", "Newer")
        lake.post("PFS1", "/Newer/Child", b"there", name="there")
        lake.modify("PFS1", "/Newer/Child", "there", b"better")
        [creation] = [row for row in lake.table("edits").toArrow().to_pylist() if ("name", "Sales") in (row["properties"] or ())]
        lake._context.tables.writer.append(
            "edits", rows_of("edits", [{**creation, "properties": [("name", "Again"), ("parent", "")]}])
        )
        with pytest.raises(RefusedError, match="Folder 'Newer' already exists"):
            lake.folder_create("PFS1", "/Newer", ["PFS1"])
        with pytest.raises(UsageError, match="Unknown folder '/Again'"):
            lake.post("PFS1", "/Again", b"nowhere")
        lake.store("PFS3", "Lyon")
        lake.replica_add("PFS1", "/Newer/Child", "PFS3")
        assert read.count("folder_properties") == 1


@pytest.mark.data_loss
@pytest.mark.integration
def test_last_edit_wins_when_clock_is_set_back(
    idle_lake_path: Path, spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds for items and folders. The round corrects the times of the wrong clock, and keeps an explicit one."""
    ahead = timedelta(hours=1)

    class Clock(datetime):
        @classmethod
        def now(cls, tz: Any = None) -> datetime:
            return datetime.now(tz) + ahead

    with Lake.open(idle_lake_path, spark, ahead=True) as lake:
        monkeypatch.setattr(context, "datetime", Clock)
        monkeypatch.setattr(time, "time_ns", lambda: int(Clock.now(UTC).timestamp() * 1e9) + 10_000_000)
        lake.modify("PFS1", "/Sales", "first", b"AA")
        lake.folder_set("PFS1", "/Sales", description="one")
        ahead = timedelta(0)
        lake.modify("PFS1", "/Sales", "first", b"BBBB")
        lake.folder_set("PFS1", "/Sales", description="two")
        lake.post("PFS1", "/Sales", b"at once", name="other")
        now = datetime.now(UTC)
        lake.folder_set("PFS1", "/Sales", note="later", at=now + timedelta(hours=5))
        ahead = timedelta(days=3)
        lake.folder_set("PFS1", "/Sales", description="far")
        ahead = timedelta(0)
        lake.folder_set("PFS1", "/Sales", description="three")
        waiting = lake.table("edits").where(F.col("at") > F.lit(now - timedelta(hours=1))).toArrow().to_pylist()
        dates = [row["at"] - now for row in sorted(waiting, key=lambda row: row["written"])]
        hours = [round(each / timedelta(hours=1)) for each in dates]
        assert hours == [1, 1, 1, 1, 0, 5, 72, 72]
        lake.round(now + timedelta(hours=2))
        [item] = lake.items("PFS1", "/Sales").where("name = 'first'").collect()
        assert item["size"] == 4 and not item["conflict"]
        tree = lake._context.current().table("folder_properties", store="PFS1", property="description")
        assert tree["value"].to_pylist() == ["three"]
        [scheduled] = lake._context.current().records("edits")
        assert dict(scheduled["properties"]) == {"note": "later"}
