"""What pfspark creates for a lake or for tables admits no other users, and what the user has prepared keeps its access."""

import os
import re
import shlex
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from pfspark import Lake
from pfspark.errors import RefusedError
from pfspark.storage.delta import table_creation
from tests.support import units
from tests.support.file_sync import acl, assert_private_tables, mode, umask
from tests.support.lakes import failed_checks
from tests.support.processes import environment
from tests.support.syncs import lake_with_stores
from tests.support.unprivileged import IS_ROOT, NOBODY, temporary_home
from tests.test_docs import blocks

needs_root = pytest.mark.skipif(not IS_ROOT, reason="needs root")


def can_read(path: Path, user: int = NOBODY, group: int = NOBODY) -> bool:
    """Return whether an account can read all files below a directory."""
    command = ["find", path, "-type", "f", "-exec", "cat", "{}", "+"]
    return not subprocess.run(command, user=user, group=group, extra_groups=[], cwd="/", capture_output=True).returncode


@pytest.mark.integration
@pytest.mark.data_loss
@needs_root
@pytest.mark.parametrize("mask", [0o022, 0o000])
def test_new_lake_and_its_backup_admit_no_other_users(mask):
    with temporary_home() as home, umask(mask):
        home.chmod(0o2775)
        os.setxattr(home, "system.posix_acl_default", acl(NOBODY, 0o7))
        with Lake.create(f"file:{home}/new/lake", pytest.fail) as lake:
            assert not can_read(home / "new/lake")
            (home / "new/lake").chmod(0o755)
            assert can_read(home / "new/lake")
            lake.backup(f"file:{home}/backup", verify=False)
        assert not can_read(home / "backup")


@needs_root
@pytest.mark.parametrize(
    ("before", "choice", "after"),
    [
        (0o755, None, 0o700), (0o777, None, 0o700), (0o750, None, 0o750), (0o2770, None, 0o2770), (0o2775, None, 0o2770),
        (0o775, "group", 0o770), (0o755, "ACL", 0o750),
    ],
)  # fmt: skip
def test_empty_directory_keeps_only_the_access_that_was_chosen(before, choice, after, tmp_path):
    if choice == "group":
        os.chown(tmp_path, -1, NOBODY)
    elif choice == "ACL":
        os.setxattr(tmp_path, "system.posix_acl_access", acl(NOBODY, 0o5))
    tmp_path.chmod(before)
    Lake.create(f"file:{tmp_path}", pytest.fail).close()
    assert mode(tmp_path) == after
    tmp_path.chmod(0o755)
    with Lake.open(f"file:{tmp_path}", pytest.fail) as lake:
        lake.organization()
    assert mode(tmp_path) == 0o755


def test_directory_that_cannot_be_closed_is_refused(monkeypatch):
    with temporary_home() as mount:
        mount.chmod(0o755)
        monkeypatch.setattr(Path, "chmod", lambda *_: None)
        with pytest.raises(RefusedError, match="admits other users, and its mode cannot be changed"):
            Lake.create(f"file:{mount}", pytest.fail)
        assert not os.listdir(mount)


@pytest.mark.integration
@needs_root
def test_peer_of_the_guide_reads_the_lake_that_its_service_creates():
    """The peer logs in with another account, whose group is that of the service."""
    guide = "\n".join(block.text for block in blocks("two-machines"))
    [preparation] = re.findall(r"^install .* /srv/pfspark/lake", guide, re.MULTILINE)
    with temporary_home() as root:
        units.install(root)
        (lake := root / units.LAKE).rmdir()
        options = preparation.removesuffix(f"/{units.LAKE}").replace("pfspark", str(units.ACCOUNT))
        subprocess.run([*shlex.split(options), lake], check=True)
        command = [*units.launcher(units.settings("pfspark-sync.service"), root), sys.executable, "-B", "-m", "pfspark", "init"]
        subprocess.run([*command, "--lake", lake], env=environment(PFSPARK_ENGINE="off"), check=True)
        assert (lake / "rounds").is_dir() and can_read(lake, group=units.ACCOUNT) and not can_read(lake)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_lake_in_a_local_catalog_is_private(spark, tmp_path):
    new, existing = (f"spark_catalog.private_{uuid.uuid4().hex}" for _ in range(2))
    tmp_path.chmod(0o755)
    spark.sql(f"CREATE SCHEMA {existing} LOCATION '{tmp_path}'")
    Lake.create(new, spark).close()
    warehouse = Path(spark.conf.get("spark.sql.warehouse.dir").removeprefix("file:"))
    assert mode(warehouse / f"{new.partition('.')[2]}.db") == 0o700
    with Lake.create(existing, spark) as lake:
        table_creation.add_tables(lake._context.tables, ["imap_mapping"])
        assert not failed_checks(lake)
    assert mode(tmp_path) == 0o755
    assert_private_tables(tmp_path)
    for schema in (new, existing):
        spark.sql(f"DROP SCHEMA {schema} CASCADE")


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_created_schemas_tables_and_publications_are_private(spark, tmp_path):
    spark.sql(f"CREATE TABLE delta.`{tmp_path}/sales/t` USING delta AS SELECT 1 AS id")
    (shared := tmp_path / "shared").mkdir()
    shared.chmod(0o2770)
    (prepared := tmp_path / "prepared").mkdir()
    schema = f"private_{uuid.uuid4().hex}"
    with lake_with_stores(tmp_path / "lake", spark, "ABCD") as lake:
        targets = {"A": tmp_path / "sales", "B": tmp_path / "new/sales", "C": prepared, "D": f"spark_catalog.{schema}"}
        for store, target in targets.items():
            assert lake.replicate(target, keys={"t": "id"}, store=store, folder="/sales")["t"]["problem"] is None
        lake.sync_table(tmp_path / "sales/t", "A", "/Shared", key="id")
        lake.run(flush=True)
        lake.sync_table(tmp_path / "unwritten", "B", "/Shared", direction="push", dry_run=True)
        for store, table in (("B", tmp_path / "copy"), ("C", shared / "copy")):
            assert lake.sync_table(table, store, "/Shared", direction="push")["/Shared"]["pushed"] == 1
        lake.publish(tmp_path / "published")
    warehouse = Path(spark.conf.get("spark.sql.warehouse.dir").removeprefix("file:"))
    assert {mode(each) for each in (targets["B"], warehouse / f"{schema}.db", tmp_path / "copy", tmp_path / "published")} == {
        0o700
    }
    assert {mode(each) for each in (targets["B"] / "t", prepared, prepared / "t")} == {0o755} and mode(shared / "copy") == 0o2750
    assert not (tmp_path / "unwritten").exists()
    spark.sql(f"DROP SCHEMA {schema} CASCADE")
