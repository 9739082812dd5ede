"""End-to-end tests of the `Lake` API: create a lake, submit edits, run rounds and query the results."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F

from pfspark.errors import NameWarning, RefusedError, UsageError, ViolationError
from pfspark.lake import Lake
from pfspark.lake.configuration.directory import set_suspended
from pfspark.spark.graph.dag import RULES
from tests.support.lakes import DAY, LakeCopier, failed_checks
from tests.support.mutation import replace_rule

MBOX = (
    b"From a@example.com Mon Jan  5 08:00:00 2026\nFrom: a@example.com\nSubject: one\n\nhello\n\n"
    b"From b@example.com Mon Jan  5 08:01:00 2026\nFrom: b@example.com\nSubject: two\n"
    b"Date: Mon, 5 Jan 2026 09:01:00 +0100\n\nhello again\n\n"
    b"From c@example.com Mon Jan  5 08:02:00 2026\nFrom: a@example.com\nSubject: one\n\nhello\n\n"
)
"""Three messages. The last has the same bytes as the first, but a different envelope."""


@pytest.fixture(scope="module")
def lake(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Lake:
    """A converged lake with two stores, whose folders, posts and imported mail were submitted before the first round."""
    directory = tmp_path_factory.mktemp("lakes")
    lake = Lake.create(directory / "lake", spark)
    lake.organization(profile="modern", start=f"{DAY}00:00:00Z")
    lake.store("PFS1", "Redmond", schedule="always")
    lake.store("PFS2", "Paris")
    lake.link("Redmond", "Paris", cost=5, delay="0m")
    lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], at=f"{DAY}00:00:00Z", size_limit="1MB")
    lake.folder_create("PFS1", "/Sales/West", at=f"{DAY}00:00:00Z")
    lake.post("PFS1", "/Sales", b"body", name="note", properties={"colour": "red"}, at=f"{DAY}00:01:00Z")
    lake.delete("PFS1", "/Sales", "note", at=f"{DAY}00:06:00Z")
    (directory / "in.mbox").write_bytes(MBOX)
    assert lake.import_mail(directory / "in.mbox", "PFS1", "/Sales", at=f"{DAY}00:02:00Z") == {
        "posted": 3,
        "known": 0,
        "unkept": 0,
    }
    assert lake.run(until_quiet=True) > 3
    lake.close()
    return lake


@pytest.mark.integration
def test_state_records_and_dataframe_show_applied_changes(lake: Lake) -> None:
    records = {(record["store"], record["folder"]): record for record in lake.lines("state")}
    assert set(records) == {("PFS1", "1-1"), ("PFS1", "/Sales"), ("PFS1", "/Sales/West"), ("PFS2", "1-1"), ("PFS2", "/Sales")}
    assert {record["applied"] for (_, folder), record in records.items() if folder == "/Sales"} == {"PFS1:1-5"}
    rows = {(row["store"], row["folder"]): row for row in lake.state().drop("at", "id").toArrow().to_pylist()}
    converted = {
        key: {**row, "kind": "state", "reported": dict(row["reported"]), "at": records[key]["at"]} for key, row in rows.items()
    }
    assert converted == records


@pytest.mark.integration
def test_items_are_queried_by_path(lake: Lake) -> None:
    seen = {(row["store"], row["name"], row["deleted"]) for row in lake.items(folder="/Sales").collect()}
    assert seen == {(store, *item) for store in ("PFS1", "PFS2") for item in (("note", True), ("one", False), ("two", False))}
    assert {row["path"] for row in lake.items("PFS2").collect()} == {"/Sales"}


@pytest.mark.integration
def test_status_reports_convergence(lake: Lake) -> None:
    status = lake.status()
    assert (status["converged"], status["missing"], status["edits"], status["in_flight"]) == (True, 0, 0, 0)
    assert list(lake.lines("gaps")) == []
    assert lake.gaps().count() == 0


@pytest.mark.data_loss
@pytest.mark.rule("R23")
def test_mail_round_trips_through_import_and_export(copy_new_lake: LakeCopier, spark: SparkSession, tmp_path: Path) -> None:
    """PFS1 imports and sends the mail in the first round, and PFS2 receives it in the second."""
    (tmp_path / "in.mbox").write_bytes(MBOX)
    with Lake.open(copy_new_lake("lake"), spark) as lake:
        lake.folder_create("PFS1", "/Mail", ["PFS1", "PFS2"], at=f"{DAY}00:00:00Z")
        lake.import_mail(tmp_path / "in.mbox", "PFS1", "/Mail", at=f"{DAY}00:00:00Z")
        assert lake.run(f"{DAY}00:05:00Z") == 2
        assert lake.export_mail("PFS2", "/Mail", tmp_path / "out.mbox") == 3
    assert (tmp_path / "out.mbox").read_bytes() == MBOX


@pytest.mark.integration
@pytest.mark.data_loss
def test_mail_is_exported_at_another_site(lake: Lake, tmp_path: Path) -> None:
    """The deleted item is left out."""
    assert lake.export_mail("PFS2", "/Sales", tmp_path / "out.mbox") == 3
    assert (tmp_path / "out.mbox").read_bytes() == MBOX
    assert lake.export_mail("PFS2", "/Sales", tmp_path / "eml", form="eml") == 3
    assert len(list((tmp_path / "eml").iterdir())) == 3


@pytest.mark.integration
def test_mail_headers_become_item_properties(lake: Lake) -> None:
    properties = {
        row["name"]: {each["name"]: each["value"] for each in row["properties"]} for row in lake.items("PFS2").collect()
    }
    assert properties["two"] == {
        "subject": "two", "from": "b@example.com", "date": "2026-01-05T08:01:00Z", "received": "2026-01-05T08:01:00Z",
        "envelope": "From b@example.com Mon Jan  5 08:01:00 2026\n\n",
    }  # fmt: skip


@pytest.mark.data_loss
@pytest.mark.integration
def test_a_second_import_adds_nothing(lake: Lake) -> None:
    before = lake.table("edits").count(), lake.table("content").count()
    mbox = Path(lake._context.where).parent / "in.mbox"
    assert lake.import_mail([mbox], "PFS1", "/Sales") == {"posted": 0, "known": 3, "unkept": 0}
    assert (lake.table("edits").count(), lake.table("content").count()) == before


@pytest.mark.integration
def test_queries_as_of_earlier_round(lake: Lake) -> None:
    rounds = [record["round"] for record in lake.lines("rounds") if record["what"] == "played"]
    early = [record for record in lake.lines("state", as_of=rounds[0]) if record["folder"] == "/Sales"]
    assert [record["store"] for record in early] == ["PFS1"]  # the folder has not reached PFS2 yet
    assert lake.items(as_of=rounds[0]).count() <= lake.items().count()
    assert [record for record in lake.lines("state", as_of=f"{DAY}00:00:00Z")] == [
        record for record in lake.lines("state", as_of=str(rounds[0]))
    ]
    assert lake.rounds(as_of=rounds[0]).count() == rounds[0]


@pytest.mark.exhaustive
@pytest.mark.integration
def test_as_of_time_uses_each_organizations_clock(spark: SparkSession, tmp_path: Path) -> None:
    """Two organizations run one after the other over the same hours. Each is shown as it was at the requested time."""
    with Lake.create(tmp_path / "lake", spark) as lake:
        for org in ("first", "second"):
            lake.organization(org, "modern", start=f"{DAY}00:00:00Z")
            lake.store("A", "S", org=org)
            lake.folder_create("A", "/F", ["A"], org=org, at=f"{DAY}00:00:00Z")
            lake.run(until_quiet=True)
            for hour in (1, 2):
                lake.post("A", "/F", b"", org=org, at=f"{DAY}0{hour}:00:00Z")
                lake.run(until_quiet=True)
        for org in ("first", "second"):
            snapshots = [lake.lines("state", f"{DAY}0{hour}:30:00Z", org=org, folder="/F") for hour in range(3)]
            held = [[record["applied"] for record in records] for records in snapshots]
            assert held == [[""], ["A:1"], ["A:1-2"]], org
            assert [lake.items(as_of=f"{DAY}0{hour}:30:00Z", org=org).count() for hour in range(3)] == [0, 1, 2]
            assert {row["round"] for row in lake.rounds(f"{DAY}01:30:00Z", org=org).collect()} < {
                row["round"] for row in lake.rounds(org=org).collect()
            }
        assert {record["org"] for record in lake.lines("state", f"{DAY}01:30:00Z", folder="/F")} == {"first"}


@pytest.mark.integration
def test_message_and_folder_records(lake: Lake) -> None:
    sent = list(lake.lines("messages"))
    assert lake.messages().count() == len(sent)
    assert {(record["from"], record["folder"]) for record in sent if record["type"] == "0x4"} == {("PFS1", "/Sales")}
    seen = {(record["store"], record["path"]): record["replicas"] for record in lake.lines("folders")}
    assert seen["PFS2", "/Sales/West"] == {"PFS1": "active"}


@pytest.mark.integration
def test_idle_round_commits_nothing(lake: Lake) -> None:
    """This also holds for a time before the last round, because no work is due on the organization's clock."""
    before = lake.rounds().count()
    assert lake.round(f"{DAY}00:00:00Z").turns == {}
    assert lake.rounds().count() == before


@pytest.mark.integration
def test_errors_suggest_closest_name_and_write_nothing(lake: Lake) -> None:
    mistakes = {
        "Unknown store 'PFS' in organization 'main'. Did you mean 'PFS": lambda: lake.post("PFS", "/Sales", b""),
        "Unknown folder '/Sale' at PFS1. Did you mean '/Sales'": lambda: lake.post("PFS1", "/Sale", b""),
        "Unknown organization 'mein'. Did you mean 'main'": lambda: lake.lines("state", org="mein"),
        "Unknown record kind 'stat'. Valid values: state, .* Did you mean 'state'": lambda: lake.lines("stat"),
        "Unknown site 'Pari'. Did you mean 'Paris'": lambda: lake.link("Pari", "Redmond"),
        "Cannot link site 'Paris' to itself": lambda: lake.link("Paris", "Paris"),
        "Unknown folder property 'colour'": lambda: lake.folder_set("PFS1", "/Sales", colour="red"),
        "Invalid store name": lambda: lake.store("a b", "Paris"),
        "New store 'PFS3' has no site": lambda: lake.store("PFS3"),
        "Invalid value 'a/b'. Use a folder name without /": lambda: lake.folder_rename("PFS1", "/Sales", "a/b"),
        r"Invalid value '.x9b2J'. Use a folder name without /": lambda: lake.folder_rename("PFS1", "/Sales", "\x9b2J"),
        r"Invalid value '.udcff'. Use valid UTF-8 text": lambda: lake.folder_rename("PFS1", "/Sales", "\udcff"),
        "Use valid UTF-8 text": lambda: lake.post("PFS1", "/Sales", b"", name="\udcff"),
        "Use a time such as": lambda: lake.round("noon"),
    }
    refusals = {
        "Unknown item 'on' in this folder at PFS1. Did you mean 'one'": lambda: lake.modify("PFS1", "/Sales", "on", b""),
        "Unknown item 'PFS1:99' in this folder at PFS1": lambda: lake.delete("PFS1", "/Sales", "PFS1:99"),
        "PFS2 has no active replica of '/Sales/West'": lambda: lake.export_mail("PFS2", "/Sales/West", "never-made"),
        "Item PFS1:1 is deleted at PFS1": lambda: lake.modify("PFS1", "/Sales", "PFS1:1", b""),
        r"2 items are named 'one'. Specify one by its ID \(PFS1:2, PFS1:4\)": lambda: lake.modify("PFS1", "/Sales", "one", b""),
    }
    before = lake.table("edits").count(), lake.table("content").count()
    for message, refusal in refusals.items():
        with pytest.raises(RefusedError, match=message):
            refusal()
    for message, mistake in mistakes.items():
        with pytest.raises(UsageError, match=message):
            mistake()
    assert (lake.table("edits").count(), lake.table("content").count()) == before


@pytest.mark.integration
def test_latest_directory_update_wins(lake: Lake) -> None:
    lake.store("PFS2", preferred=True)
    set_suspended(lake._context)
    stores = {row["store"]: row for row in lake._context.directory("stores").values()}
    assert (stores["PFS2"]["site"], stores["PFS2"]["preferred"]) == ("Paris", True)
    assert lake._context.organization_entry(None)["suspended"] is True
    set_suspended(lake._context, suspended=False)
    assert lake._context.organization_entry(None)["suspended"] is False
    assert lake._context.organization_entry(None)["start"].isoformat() == f"{DAY}00:00:00+00:00"


@pytest.mark.data_loss
@pytest.mark.integration
@pytest.mark.rule("R142")
def test_replica_move_removes_source_after_target_catches_up(lake: Lake) -> None:
    """The `wait` callback is given the name of the store that is still behind."""
    awaited: list[str] = []
    cycles = (f"{DAY}12:{minute:02}:00Z" for minute in range(0, 60, 5))

    def wait(reason: str) -> None:
        awaited.append(reason)
        lake.round(next(cycles))

    at = f"{DAY}12:00:00Z"
    lake.post("PFS1", "/Sales/West", b"moves along", name="along", at=at)
    lake.replica_move("PFS2", "/Sales/West", "PFS1", "PFS2", wait, at=at)
    lake.run(timedelta(minutes=30))
    assert any("PFS2 to get" in reason for reason in awaited)
    seen = {(record["store"], record["path"]): record["replicas"] for record in lake.lines("folders")}
    assert seen["PFS1", "/Sales/West"] == seen["PFS2", "/Sales/West"] == {"PFS2": "active"}
    held = {record["store"]: record["applied"] for record in lake.lines("state") if record["folder"] == "/Sales/West"}
    assert held.get("PFS2") == "PFS1:1"
    lake.close()


@pytest.mark.data_loss
@pytest.mark.usefixtures("as_shipped")
@pytest.mark.integration
def test_round_that_violates_invariant_is_not_committed(lake: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    """Duplicate change numbers stop the round before its ledger row. A correct round then ingests the same edits."""
    at = f"{DAY}14:00:00Z"
    before = {record["store"]: record["applied"] for record in lake.lines("state") if record["folder"] == "/Sales"}
    lake.post("PFS1", "/Sales", b"once", name="once", at=at)

    def wrong(validated: DataFrame, *, last_numbers: DataFrame, **others: DataFrame) -> DataFrame:
        return right(validated, last_numbers=last_numbers.withColumn("last_cn", F.col("last_cn") - 1), **others)

    right = RULES["item_edits.number"].body
    with monkeypatch.context() as patched:
        replace_rule(patched, "item_edits.number", wrong)
        with pytest.raises(ViolationError, match="violates invariant I5") as refused:
            lake.round(now=at)
    assert refused.value.exit_code == 3
    assert before == {record["store"]: record["applied"] for record in lake.lines("state") if record["folder"] == "/Sales"}
    assert lake.round(now=at).round
    assert lake.items("PFS1", "/Sales").where("name = 'once'").count() == 1
    lake.close()


@pytest.mark.exhaustive
def test_lake_passes_the_audit(lake: Lake) -> None:
    """By now, the lake has moved a replica and refused a round."""
    assert failed_checks(lake) == set()
    lake.close()


NAMES = [
    "'; DROP TABLE edits", "`", "$x ${y} %s {z}", "..", "CON", " a ", "é", "e\u0301", "X", "x",
    "👩\u200d🚀", "\u202etxt", "😀" * 255, "=1+1",
]  # fmt: skip


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_special_characters_in_names_are_preserved(lake: Lake, tmp_path: Path) -> None:
    """Folder and item names replicate unchanged, and are never interpreted as SQL or file paths."""
    at = f"{DAY}20:00:00Z"
    lake.folder_create("PFS1", "/Names", ["PFS1", "PFS2"], at=at)
    with pytest.warns(NameWarning, match="only by case"):
        for name in NAMES:
            lake.folder_create("PFS1", f"/Names/{name}", ["PFS1"], at=at)
    for name in NAMES:
        lake.post("PFS1", "/Names", name.encode(), name=name, at=at)
        lake.post("PFS1", f"/Names/{name}", b"below", name="below", at=at)
    lake.round(at)
    lake.round(f"{DAY}20:05:00Z")
    seen = {record["path"] for record in lake.lines("folders") if record["store"] == "PFS2"}
    assert {f"/Names/{name}" for name in NAMES} <= seen
    assert {row["name"] for row in lake.items("PFS2", "/Names").collect()} == set(NAMES)
    assert all(lake.items("PFS1", f"/Names/{name}").count() == 1 for name in ("..", "X", "`", "'; DROP TABLE edits"))
    (tmp_path / "out").mkdir()
    assert lake.export_mail("PFS2", "/Names", tmp_path / "out" / "eml", form="eml") == len(NAMES)
    files = list(tmp_path.rglob("*.eml"))
    assert sorted(file.read_bytes() for file in files) == sorted(name.encode() for name in NAMES)
    assert len({file.name.lower() for file in files}) == len(NAMES) and {file.parent.name for file in files} == {"eml"}
    lake.close()
