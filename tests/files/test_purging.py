"""A purge beside writers that need the same bodies again, on lakes without a writer lock. Each letter stands for one block."""

from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime
from string import ascii_lowercase
from types import SimpleNamespace

import pytest

from pfspark.content import body_transfer
from pfspark.lake import Lake
from pfspark.maintenance import purging
from pfspark.maintenance.rounds import fence_writers
from pfspark.model.schemas import PENDING_PURGES
from pfspark.replication.hosts import pull
from pfspark.storage.sidecars import writer_lock
from tests.support.blocks import noise, small_blocks, stored_blocks
from tests.support.documents import write_files
from tests.support.hosts import TWO, Sites, declaration
from tests.support.lakes import SimulatedCrash, registered
from tests.support.selection import only
from tests.support.shortcuts import without_shortcuts

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

EXPIRED = {"film": noise("abcd"), "note": noise("n")}
PULLED = {"remake": noise("abx"), "same note": noise("n")}
IMPORTED = {"clip": noise("cyz")}

RECORD, COPY = ("append", PENDING_PURGES), ("append", "content")
DELETE, CLEAR = ("delete_matching", "content"), ("delete_matching", PENDING_PURGES)
"""The commits of a purge, in order."""


@pytest.fixture(scope="module")
def template(spark, tmp_path_factory):
    """Paris has deleted the `EXPIRED` files, and has yet to pull the `PULLED` ones from Redmond."""
    root = tmp_path_factory.mktemp("purging")
    declared = declaration(root, TWO, {"/Shared": ["PFS1", "PFS2"], "/Own": ["PFS2"]}, deleted_item_retention="0s")
    del declared["start"]
    with small_blocks(), Sites(spark, declared, datetime.now(UTC)) as sites:
        redmond, paris = map(sites.init, TWO)
        redmond.run(flush=True)
        paris.run(flush=True)
        paris.import_files(write_files(root / "expired", EXPIRED), "PFS2", "/Own")
        paris.run(flush=True)
        before_deletion = paris._context.tables.last_round()
        for name in EXPIRED:
            paris.delete("PFS2", "/Own", name)
        paris.run(flush=True)
        redmond.import_files(write_files(root / "pulled", PULLED), "PFS1", "/Shared")
        redmond.run(flush=True)
        yield SimpleNamespace(sites=sites, before_deletion=before_deletion, imported=write_files(root / "imported", IMPORTED))


@pytest.fixture
def paris(request, template, spark, tmp_path, monkeypatch):
    """A copy of Paris: in a catalog if that is requested, or else on a file system whose locks have no effect."""
    monkeypatch.setattr(writer_lock, "try_lock", lambda *_: True)
    with template.sites.copy(tmp_path) as sites:
        path, in_catalog = sites.path("paris"), getattr(request, "param", None) == "catalog"
    location = registered(spark, path, "spark_catalog.purged") if in_catalog else nullcontext(path)
    with location as where, Lake.open(where, spark) as lake:
        yield lake


def purge(lake, before=None):
    """Run this step of `maintain` as another process would, without a grace period. `before` maps commits to actions."""
    actions = dict(before or {})

    def intercept(writer, method):
        commit = getattr(writer, method)

        def call(name, *args, **options):
            actions.pop((method, name), lambda: None)()
            return commit(name, *args, **options)

        setattr(writer, method, call)

    with Lake.open(lake._context.where, lake._context.tables.spark) as other:
        for method in ("append", "delete_matching"):
            intercept(other._context.tables.writer, method)
        now = datetime.now(UTC)
        attempt = purging.Purge(now, now, print)
        attempt.record(other._context.runner.head())
        attempt.complete(fence_writers(other._context.runner))
    assert not actions


def kill():
    raise SimulatedCrash


@contextmanager
def killed():
    with without_shortcuts(), pytest.raises(SimulatedCrash):
        yield


def letters(lake):
    return stored_blocks(lake, ascii_lowercase)


def assert_readable(lake, folder, files):
    assert {name: lake.read("PFS2", folder, name) for name in files} == files


@pytest.mark.parametrize(
    ("paris", "commit", "is_bulk"),
    [
        pytest.param("directory", RECORD, False, marks=pytest.mark.exhaustive),
        ("directory", DELETE, True),
        pytest.param("directory", DELETE, False, marks=pytest.mark.exhaustive),
        pytest.param("directory", CLEAR, False, marks=pytest.mark.exhaustive),
        pytest.param("catalog", DELETE, True, marks=pytest.mark.exhaustive),
    ],
    indirect=["paris"],
)
def test_writer_that_takes_over_keeps_its_bodies(paris, commit, is_bulk, template, monkeypatch):
    def take_over():
        with monkeypatch.context() as patch:
            for module in (body_transfer, pull) if is_bulk else ():
                patch.setattr(module, "PUSHED_KEYS", 0)
            paris.import_files(template.imported, "PFS2", "/Shared")
            paris.run(flush=True)
        paris.close()

    purge(paris, {commit: take_over})
    assert letters(paris) == "abcnxyz"
    assert_readable(paris, "/Shared", PULLED | IMPORTED)


@pytest.mark.parametrize("paris", only("directory", among=["directory", "catalog"]), indirect=True)
def test_purge_is_killed_at_each_commit_beside_an_import(paris, template):
    """The import relies on a block just before its purge is recorded. Each attempt gets one commit further."""
    with killed():
        purge(paris, {RECORD: lambda: paris.import_files(template.imported, "PFS2", "/Shared"), COPY: kill})
    assert letters(paris) == "abcdnyz"
    for commit, stored in {DELETE: "abccdnyz", CLEAR: "cyz"}.items():
        with killed():
            purge(paris, {commit: kill})
        assert letters(paris) == stored
    purge(paris)
    assert letters(paris) == "cyz" and paris.table(PENDING_PURGES).count() == 0
    paris.run(flush=True)
    assert_readable(paris, "/Shared", PULLED | IMPORTED)


@pytest.mark.exhaustive
@pytest.mark.parametrize("way", ["undelete", "restore"])
def test_items_that_return_during_a_purge_keep_their_bodies(paris, way, template):
    def bring_back():
        if way == "undelete":
            assert paris.undelete("PFS2", "/Own", since=0) == {"undeleted": 2, "unkept": 0}
            paris.run(flush=True)
        else:
            losses = paris.losses("PFS2", template.before_deletion)
            paris.restore("PFS2", template.before_deletion, accepted_losses=losses)

    purge(paris, {DELETE: bring_back})
    assert_readable(paris, "/Own", EXPIRED)
