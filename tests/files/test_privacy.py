"""What others cannot read at its source is created without access for them, and what a site already has keeps its access."""

import os
import shutil

import pytest

from pfspark.lake.configuration.organizations import export_declaration
from pfspark.sync.files.access import Restriction
from pfspark.sync.files.disk import Content, Disk
from tests.support.file_sync import acl, contents, mode, put, umask
from tests.support.syncs import exchange, lake_with_stores, sync
from tests.support.unprivileged import NOBODY

SOURCE = {"public": 0o644, "team": 0o660, "own": 0o600, "script": 0o700, "hr": 0o700, "hr/pay": 0o644, "empty": 0o750}
COPY = SOURCE | {"team": 0o640, "acl": 0o600}


@pytest.fixture(autouse=True)
def usual_umask():
    with umask(0o022):
        yield


def modes(root):
    return {name: mode(root / name) for name in contents(root)}


def fill(root):
    put(root, {name: name for name in ("public", "team", "own", "script", "hr/pay", "acl")})
    (root / "empty").mkdir()
    os.setxattr(root / "acl", "system.posix_acl_access", acl(NOBODY, 0o6))  # its mode is 660, but its group has no access
    for name, each in SOURCE.items():
        (root / name).chmod(each)
    return root


@pytest.mark.integration
@pytest.mark.data_loss
def test_private_files_and_directories_arrive_private(spark, tmp_path):
    (b := tmp_path / "b").mkdir()
    with lake_with_stores(tmp_path / "lake", spark) as lake:
        sync(lake, fill(tmp_path / "a"), "A")
        lake.run(flush=True)
        sync(lake, b, "B")
        assert all(each.keys() == {"replicas"} for each in export_declaration(lake._context)["folders"].values())
    assert modes(b) == COPY


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_imported_files_arrive_private(spark, tmp_path):
    (b := tmp_path / "b").mkdir()
    with lake_with_stores(tmp_path / "lake", spark) as lake:
        lake.import_files(fill(tmp_path / "a"), "A", "/Shared")
        lake.run(flush=True)
        sync(lake, b, "B")
    assert modes(b) == COPY


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_private_root_protects_what_arrives_below_an_open_one(spark, tmp_path):
    roots = {store: tmp_path / store for store in "ABC"}
    for root, each in zip(roots.values(), (0o700, 0o755, 0o700), strict=True):
        root.mkdir(each)
    put(roots["A"], {"f": "f", "d/g": "g"})
    with lake_with_stores(tmp_path / "lake", spark, "ABC") as lake:
        exchange(lake, roots)
    assert modes(roots["B"]) == {"f": 0o600, "d": 0o700, "d/g": 0o644}
    assert modes(roots["C"]) == modes(roots["A"])


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_only_what_is_new_to_a_site_is_restricted(spark, tmp_path):
    a, b, c = (tmp_path / store for store in "ABC")
    names = ("edited", "moved", "reused", "closed/old", "drafts/f", "team/f", "conflict", "early/old/f")
    put(a, {name: f"first {name}" for name in names})
    (a / "early/new").mkdir(0o750)
    for name, each in {"moved": 0o600, "team": 0o700, "early/old": 0o750}.items():
        (a / name).chmod(each)
    b.mkdir()
    c.mkdir()
    with lake_with_stores(tmp_path / "lake", spark, "ABC") as lake:
        exchange(lake, {"A": a, "B": b})
        for name, each in {"moved": 0o660, "team": 0o770, "early/old": 0o770}.items():
            (b / name).chmod(each)
        (a / "reused").unlink()
        exchange(lake, {"A": a, "B": b})

        put(b, {"conflict": "public", "clash": "public clash"})
        put(a, {name: f"secret {name}" for name in ("edited", "reused", "closed/new", "conflict", "clash")})
        for name in ("edited", "reused", "conflict", "clash"):
            (a / name).chmod(0o600)
        (a / "closed").chmod(0o700)
        (a / "drafts").chmod(0o700)
        for old, new in {"moved": "there", "drafts": "hidden", "team": "staff", "early/old/f": "early/new/f"}.items():
            (a / old).rename(a / new)
        shutil.rmtree(a / "early/old")
        exchange(lake, {"A": a, "B": b})
        exchange(lake, {"C": c})
    by_text = {text: mode(b / name) for name, text in contents(b).items()}
    assert {by_text[f"secret {name}"] for name in ("reused", "closed/new", "conflict", "clash")} == {0o600}
    assert by_text["public clash"] == by_text["public"] == 0o644
    kept = {"edited": 0o644, "closed": 0o755, "there": 0o660, "staff": 0o770, "early/new": 0o770}
    assert modes(b).items() >= (kept | {"hidden": 0o700}).items()
    assert modes(c).items() >= {"edited": 0o600, "closed": 0o700}.items()


def test_private_entry_is_not_written_where_modes_have_no_effect(tmp_path):
    """With nothing denied, the new entries have the mode that such a mount would force on them."""
    disk, restriction = Disk(bytes(tmp_path)), Restriction(harmful=0o007)
    with disk.changing(".") as directory, pytest.raises(OSError, match="it is private at its source"):
        disk.write(directory, b"f", Content(b"secret", None, None), None, None, restriction)
    with pytest.raises(OSError, match="it is private at its source"):
        disk.make_directory("./d", None, restriction._replace(denied=0o002))
    assert not os.listdir(tmp_path)
