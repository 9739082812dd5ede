"""Conflict resolution and recovery of deleted folders under a new ID (R141, R149)."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.errors import UsageError
from pfspark.lake import Lake
from pfspark.lake.configuration.organizations import update_options
from pfspark.lake.diagnostics import why_records
from pfspark.lake.editing import copying
from tests.support.lakes import DAY, LakeCopier, in_scope

NOW = datetime(2026, 1, 5, tzinfo=UTC)


def version(origin: str, cn: int, action: str = "modify", digest: str = "h") -> dict[str, Any]:
    headers = [{"name": "subject", "value": digest, "stamp": None}]
    named = {"object": "PFS1:1", "name": "it"}
    return {**named, "origin": origin, "cn": cn, "action": action, "properties": headers, "size": 1, "hash": digest}


WINNER, LOSER = version("PFS2", 4, digest="winner"), version("PFS1", 3, digest="loser")
DELETION = version("PFS3", 1, "delete")


def resolve(keep: str, *versions: dict[str, Any]) -> list[tuple[Any, ...]]:
    rows = copying.resolution_edits(versions, keep, "resolve", org="main", store="PFS1", folder="PFS1:1", item="PFS1:2", at=NOW)
    assert all(row["folder"] == "PFS1:1" and row["store"] == "PFS1" for row in rows)
    assert [row["place"] for row in rows] == sorted({row["place"] for row in rows})
    return [(row["action"], row["item"], row["hash"]) for row in rows]


@pytest.mark.data_loss
def test_resolution_keeps_the_chosen_version() -> None:
    assert resolve("PFS1:3", WINNER, LOSER) == [("modify", "PFS1:2", "loser")]
    assert resolve("PFS2:4", WINNER, LOSER) == [("modify", "PFS1:2", "winner")]
    assert resolve("PFS3:1", WINNER, DELETION) == [("delete", "PFS1:2", None)]


@pytest.mark.data_loss
def test_keep_all_posts_losers_and_skips_deletions() -> None:
    assert resolve("all", WINNER, LOSER, DELETION) == [("modify", "PFS1:2", "winner"), ("post", None, "loser")]


@pytest.mark.data_loss
def test_resolution_id_is_deterministic() -> None:
    """The ID ignores the order of the versions, but depends on the choice, the versions and the store."""

    def id_for(keep: str, *versions: dict[str, Any], store: str = "PFS1") -> str:
        return copying.resolution_id(versions, keep, store=store, folder="PFS1:1", item="PFS1:2")

    edit = id_for("all", WINNER, LOSER)
    assert edit == id_for("all", LOSER, WINNER) and edit.startswith("resolve:PFS1:PFS1:1:PFS1:2:")
    others = {id_for("PFS1:3", WINNER, LOSER), id_for("all", WINNER, DELETION), id_for("all", WINNER, LOSER, store="PFS2")}
    assert len(others) == 3 and edit not in others


def test_resolution_requires_a_conflict_and_a_known_version() -> None:
    with pytest.raises(UsageError, match="has no conflict at PFS1"):
        resolve("all", WINNER)
    with pytest.raises(UsageError, match=r"no conflicting version 'PFS9:1'\. Use PFS2:4, PFS1:3, or `all`"):
        resolve("PFS9:1", WINNER, LOSER)


@pytest.mark.data_loss
def test_recovery_creates_a_folder_and_posts_its_items() -> None:
    folder, first, second = copying.recovery_edits(
        [WINNER, LOSER], org="main", store="PFS2", name="Sales recovered", parent="", at=NOW
    )
    assert (folder["action"], dict(folder["properties"])["replica:PFS2"]) == ("create_folder", "listed")
    assert {row["folder"] for row in (first, second)} == {f"@{folder['edit_id']}"}
    assert [(row["name"], row["hash"], row["properties"]) for row in (first, second)] == [
        ("it", "winner", [("subject", "winner")]),
        ("it", "loser", [("subject", "loser")]),
    ]


def test_recovered_copy_of_unnamed_item_has_no_name() -> None:
    """An unnamed item uses its ID as its name, which could identify another item in the new folder."""
    _, row = copying.recovery_edits(
        [WINNER | {"name": "PFS1:1"}], org="main", store="PFS2", name="Sales recovered", parent="", at=NOW
    )
    assert row["name"] is None


@pytest.mark.data_loss
@pytest.mark.integration
def test_resolve_conflict_then_recover_deleted_folder(
    copy_one_round_lake: LakeCopier, spark: SparkSession, tmp_path: Path
) -> None:
    with Lake.open(copy_one_round_lake("lake"), spark) as lake:
        lake.run(f"{DAY}00:05:00Z")
        lake.modify("PFS1", "/Sales", "first", b"mine", at=f"{DAY}00:06:00Z")
        lake.modify("PFS2", "/Sales", "first", b"yours", at=f"{DAY}00:07:00Z")
        lake.run(f"{DAY}00:15:00Z")
        [item] = lake.items("PFS1", "/Sales").collect()
        assert (item["version"], item["conflict"], list(item["losers"])) == ("PFS2:1", True, ["PFS1:2"])
        left_out = []
        lake.export_mail("PFS1", "/Sales", tmp_path / "won", left_out=lambda *which: left_out.append(which))
        assert left_out == [("PFS1:1", "conflicting versions other than the winner, PFS2:1")]
        update_options(lake._context, {"conflict": 1})  # the last writer wins, so neither rows nor records show a conflict
        assert [row["conflict"] for row in lake.items("PFS1", "/Sales").collect()] == [False]
        assert [record["conflict"] for record in lake.lines("items", store="PFS1", folder="/Sales")] == [False]
        update_options(lake._context, {"conflict": 0})
        edits = lake.resolve("PFS1", "/Sales", "first", "PFS1:2", at=f"{DAY}00:16:00Z")
        assert lake.resolve("PFS1", "/Sales", "first", "PFS1:2", at=f"{DAY}00:16:00Z") == edits  # repeating it is idempotent
        lake.run(f"{DAY}00:25:00Z")
        bodies = {row["hash"]: bytes(row["body"]) for row in lake.table("content").collect()}
        for store in ("PFS1", "PFS2"):
            [item] = lake.items(store, "/Sales").collect()
            assert (item["conflict"], bodies[item["hash"]]) == (False, b"mine"), store
        lake.folder_delete("PFS1", "/Sales", at=f"{DAY}00:30:00Z")
        lake.run(f"{DAY}00:45:00Z")
        for query in (lambda: lake.items("PFS2", "/Sales"), lambda: lake.lines("gaps", folder="/Sales")):
            with pytest.raises(
                UsageError,
                match=r"Unknown folder '/Sales'.*\. A folder with this name was deleted and can be queried by its ID, PFS1:1\.$",
            ):
                query()
        causes = {
            record["store"]: (record["cause"], record["says"])
            for record in in_scope(lake, why_records, "PFS1:1", folder="PFS1:1")
        }
        assert causes == {
            store: ("no_replica", f"{store} no longer has a replica because the folder was deleted.")
            for store in ("PFS1", "PFS2")
        }
        with pytest.raises(UsageError, match=r"'/Buys'\. No deleted folder ever had that name\. Run `pfspark log edits`"):
            lake.folder_recover("PFS2", "/Buys")
        with pytest.raises(
            UsageError, match=r"'/Sale'\. No deleted folder ever had that name\. Did you mean 'Sales' \(ID PFS1:1\)"
        ):
            lake.folder_recover("PFS2", "/Sale")
        with pytest.raises(
            UsageError, match=r"No deleted folder has the path or ID '/Old/Sales'\. Did you mean 'Sales' \(ID PFS1:1\)"
        ):
            lake.folder_recover("PFS2", "/Old/Sales")
        lake.maintain("2026-03-05T00:00:00Z")  # removes the bodies from the table, but not from its history
        lake.folder_recover("PFS2", "/Sales", at=f"{DAY}00:50:00Z")
        lake.run(f"{DAY}00:50:00Z")
        [copy] = lake.items("PFS2", "/Sales recovered").collect()
        assert (copy["item"], copy["name"]) != ("PFS1:1", "first") and copy["name"] == "first"
        assert lake.export_mail("PFS2", "/Sales recovered", tmp_path / "out", "eml") == 1
        assert next((tmp_path / "out").iterdir()).read_bytes() == b"mine"


CONFLICT_METHODS = {"keep both": 0, "last writer wins": 1}


@pytest.fixture(scope="module")
def recovered(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lake]:
    """A lake with one organization per conflict method, each of which deleted /Sales during edits and then recovered it."""
    with Lake.create(tmp_path_factory.mktemp("recovered") / "lake", spark) as lake:
        for org, method in CONFLICT_METHODS.items():
            lake.organization(org, "modern", options={"conflict": method}, start=NOW)
            for store in ("PFS1", "PFS2"):
                lake.store(store, "Redmond", org=org)
            lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], org=org, at=NOW)
            lake.post("PFS1", "/Sales", b"first", name="it", org=org, at=NOW)
        lake.run(f"{DAY}00:05:00Z")
        for org in CONFLICT_METHODS:
            lake.post("PFS1", "/Sales", b"mine", name="near", org=org, at=f"{DAY}00:06:00Z")
            lake.post("PFS2", "/Sales", b"yours", name="far", org=org, at=f"{DAY}00:06:00Z")
        lake.run(f"{DAY}00:15:00Z")
        for org in CONFLICT_METHODS:
            lake.delete("PFS2", "/Sales", "it", org=org, at=f"{DAY}00:16:00Z")
            lake.post("PFS1", "/Sales", b"late", name="late", org=org, at=f"{DAY}00:16:00Z")
            lake.post("PFS1", "/Sales", b"nameless", org=org, at=f"{DAY}00:16:00Z")
            lake.modify("PFS1", "/Sales", "near", b"near", org=org, at=f"{DAY}00:16:00Z")
            lake.modify("PFS2", "/Sales", "near", b"there", org=org, at=f"{DAY}00:16:30Z")
            lake.folder_delete("PFS1", "/Sales", org=org, at=f"{DAY}00:17:00Z")
        lake.round(f"{DAY}00:17:00Z", disconnected=["PFS2"])
        for org in CONFLICT_METHODS:
            assert [record["store"] for record in lake.lines("folders", org=org)] == ["PFS2"]
            lake.folder_recover("PFS1", "/Sales", "early", org=org, at=f"{DAY}00:17:00Z")
        lake.run(f"{DAY}00:25:00Z")
        for org in CONFLICT_METHODS:
            lake.folder_recover("PFS2", "/Sales", org=org, at=f"{DAY}00:26:00Z")
            lake.folder_recover("PFS2", "/Sales", "of then", f"{DAY}00:05:00Z", org=org, at=f"{DAY}00:26:00Z")
        lake.run(f"{DAY}00:30:00Z")
        yield lake


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize("org, copies", [("keep both", {b"near", b"there"}), ("last writer wins", {b"there"})])
def test_recovery_includes_items_from_every_store(recovered: Lake, org: str, copies: set[bytes]) -> None:
    """No store has all items: `late` was ingested with the deletion, and `far` at a store that had not received it.

    `near` was modified at both stores. Both versions are kept unless the last writer wins.
    """
    rows = recovered.items("PFS2", org=org).collect()
    seen = {(row["path"], row["name"]) for row in rows if row["name"] != row["item"]}
    assert seen == {*(("/Sales recovered", name) for name in ("far", "late", "near")), ("/of then", "it")}
    bodies = {row["hash"]: row["body"] for row in recovered.table("content").toArrow().to_pylist()}
    assert {bodies[row["hash"]] for row in rows if row["name"] == "near"} == copies
    assert [bodies[row["hash"]] for row in rows if row["name"] == row["item"]] == [b"nameless"]


@pytest.mark.exhaustive
@pytest.mark.parametrize("org", CONFLICT_METHODS)
def test_folder_is_recovered_by_path_before_every_store_has_the_deletion(recovered: Lake, org: str) -> None:
    names = {row["name"] for row in recovered.items("PFS1", "/early", org=org).collect() if row["name"] != row["item"]}
    assert names == {"far", "late", "near"}
