"""Audit, repair, retention, restore and import at a host."""

from __future__ import annotations

import hashlib
import random
from datetime import timedelta

import pytest

from pfspark.cli import run
from pfspark.errors import RefusedError
from pfspark.lake.maintenance import apply_repairs, plan_repairs
from pfspark.maintenance import compaction
from pfspark.maintenance.audit import LOCAL_SCOPE
from pfspark.storage.delta import delta_rs
from tests.support.host_mail import import_mail, write_mailbox
from tests.support.hosts import TWO, Sites, declaration, named
from tests.support.lakes import failed_checks, in_scope

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

NOISE = random.Random(1).randbytes(4_000)
"""A body that Parquet cannot compress, so that it can be found and damaged in its file."""
ITEMS = sorted([*named("a"), ("noise", NOISE)])


@pytest.fixture(scope="module")
def template(spark, tmp_path_factory):
    declared = declaration(tmp_path_factory.mktemp("hosts"), TWO, {"/Sales": ["PFS1", "PFS2"]}, deleted_item_retention="0s")
    with Sites.create(spark, declared) as sites:
        sites.post("PFS1", "/Sales", "a")
        sites["redmond"].post("PFS1", "/Sales", NOISE, name="noise", at=sites.now)
        sites.settle()
        yield sites


@pytest.fixture
def sites(template, tmp_path, monkeypatch):
    monkeypatch.setenv("PFSPARK_ENGINE", "off")
    with template.copy(tmp_path) as copy:
        yield copy


def command(sites, host, capsys, *args):
    """Run a command at a host, and return its exit code and its output on one line."""
    sites[host].close()
    code = run([*args, "--lake", str(sites.path(host))])
    return code, " ".join("".join(capsys.readouterr()).split())


def last_round(lake):
    return lake._context.tables.snapshot().row.round


def has_body(lake, body):
    return hashlib.sha256(body).hexdigest() in lake._context.tables.driver.arrow("content")["hash"].to_pylist()


def file_with_noise(sites, host):
    [path] = [path for path in delta_rs.paths(sites.path(host) / "content") if NOISE[1_000:1_100] in path.read_bytes()]
    return path


def names(sites, store, folder="/Sales"):
    return [name for name, _ in sites.bodies(store, folder)]


@pytest.mark.exhaustive
def test_audit_needs_no_peer_and_states_its_scope(sites):
    with sites.unreachable("redmond"):
        *checks, _ = sites["paris"].audit()
    assert {check["rows"] for check in checks} == {0}
    assert {check["id"] for check in checks if check["says"].endswith(LOCAL_SCOPE)} == {
        "I1",
        "I2",
        "I4",
        "I5",
        "I6",
        "I10",
        "edits",
    }


@pytest.mark.exhaustive
def test_repair_fetches_a_damaged_body_once_a_peer_is_reachable(sites, caplog):
    path, paris = file_with_noise(sites, "paris"), sites["paris"]
    path.write_bytes(path.read_bytes().replace(NOISE[1_000:1_100], bytes(100)))
    [damaged] = in_scope(paris, plan_repairs)
    assert (damaged.what, damaged.target) == ("set aside", hashlib.sha256(NOISE).hexdigest())
    with sites.unreachable("redmond"):
        in_scope(paris, apply_repairs, [damaged])
    assert "Host redmond is unreachable" in caplog.text
    [missing] = in_scope(paris, plan_repairs)
    assert (missing.what, missing.target) == ("fetch body", damaged.target)
    in_scope(paris, apply_repairs, [missing])
    assert sites.bodies("PFS2", "/Sales") == ITEMS


@pytest.mark.exhaustive
@pytest.mark.parametrize("damage", ["flipped", "truncated", "deleted"])
def test_repair_command_recovers_from_a_disk_error(sites, capsys, damage):
    path = file_with_noise(sites, "paris")
    if damage == "deleted":
        path.unlink()
        with sites.unreachable("redmond"):
            in_scope(sites["paris"], apply_repairs, in_scope(sites["paris"], plan_repairs))
        assert path in delta_rs.paths(path.parent)
    else:
        stored = path.read_bytes()
        path.write_bytes(stored[:500] if damage == "truncated" else stored.replace(NOISE[1_000:1_100], bytes(100)))
    code, output = command(sites, "paris", capsys, "audit", "--repair")
    assert code == 0, output
    assert sites.bodies("PFS2", "/Sales") == ITEMS
    assert (path.parent / "_damaged" / path.name).exists() == (damage == "truncated")


@pytest.fixture
def maintained(sites, monkeypatch):
    """Redmond has deleted "a", which Paris has pulled, and "brief", which it has not. Then it has run `maintain`."""
    monkeypatch.setattr(compaction, "BODY_GRACE", timedelta(0))
    redmond = sites["redmond"]
    sites.post("PFS1", "/Sales", "brief")
    sites.step("redmond")
    for name in ("a", "brief"):
        redmond.delete("PFS1", "/Sales", name, at=sites.now)
    sites.step("redmond")
    redmond.maintain(sites.now + timedelta(minutes=1))
    return sites


def test_maintenance_keeps_a_body_until_the_peer_has_pulled_it(maintained):
    redmond = maintained["redmond"]
    assert (has_body(redmond, b"a"), has_body(redmond, b"brief")) == (False, True)


@pytest.mark.exhaustive
def test_later_maintenance_removes_the_body_that_it_kept(maintained):
    sites, redmond = maintained, maintained["redmond"]
    sites.step("paris")
    sites.post("PFS1", "/Sales", "later")
    sites.step("redmond")
    redmond.maintain(sites.now)
    assert not has_body(redmond, b"brief")


def test_losses_count_the_copies_at_peers_and_in_the_outbox(sites, capsys):
    redmond = sites["redmond"]
    point = last_round(redmond)
    sites.post("PFS1", "/Sales", "pulled")
    sites.step("redmond", "paris")
    sites.post("PFS1", "/Sales", "unpulled")
    sites.step("redmond")
    assert redmond.losses("PFS1", point) == []
    with sites.unreachable("paris"):
        lost = redmond.losses("PFS1", point)
        assert ([record["numbers"] for record in lost], lost.unread_hosts) == (["PFS1:3-4"], ("paris",))
        before = last_round(redmond)
        code, output = command(sites, "redmond", capsys, "restore", "--store", "PFS1", "--to", str(point))
        assert code and "Restore canceled: host paris cannot be read, so the loss is unknown" in output
        assert last_round(redmond) == before
        with pytest.raises(RefusedError, match="Cannot resubmit lost changes while host paris cannot be read"):
            redmond.restore("PFS1", point, resubmit_lost=True, now=sites.now)


def test_restore_and_import_resubmit_only_what_no_peer_has(sites, tmp_path, caplog):
    redmond = sites["redmond"]
    redmond.folder_create("PFS1", "/Own", ["PFS1"], at=sites.now)
    sites.step("redmond", "paris")
    point, mail = last_round(redmond), write_mailbox(tmp_path / "mail.mbox", "mail")
    for folder in ("/Sales", "/Own"):
        assert import_mail(sites, "PFS1", folder, mail) == (1, 0)
    sites.step("redmond")
    assert [record["folder"] for record in redmond.losses("PFS1", point)] == ["/Own"]
    with sites.copy(tmp_path / "again") as other:
        other["redmond"].restore("PFS1", point, resubmit_lost=True, now=other.now)
        other.settle()
        assert names(other, "PFS1") == names(other, "PFS2") == ["a", "mail", "noise"]
        assert names(other, "PFS1", "/Own") == ["mail"]
        assert failed_checks(other["redmond"]) == set()
    redmond.restore("PFS1", point, now=sites.now, accepted_losses=redmond.losses("PFS1", point))
    assert import_mail(sites, "PFS1", "/Sales", mail) == (0, 1)
    with sites.unreachable("paris"):
        assert import_mail(sites, "PFS1", "/Own", mail) == (0, 1)
    assert "They are skipped, because host paris cannot be read" in caplog.text
    assert import_mail(sites, "PFS1", "/Own", mail) == (1, 0)


def test_import_knows_the_mail_that_a_peer_imported(sites, tmp_path):
    assert import_mail(sites, "PFS1", "/Sales", write_mailbox(tmp_path / "mail.mbox", "one")) == (1, 0)
    sites.step("redmond", "paris")
    assert import_mail(sites, "PFS2", "/Sales", write_mailbox(tmp_path / "mail.mbox", "two")) == (1, 1)


@pytest.mark.exhaustive
def test_last_copy_is_safe_at_a_peer_and_its_edits_cannot_be_resubmitted_there(sites):
    redmond, paris = sites["redmond"], sites["paris"]
    point = last_round(paris)
    sites.post("PFS1", "/Sales", "late")
    for store, host in (("PFS1", redmond), ("PFS2", paris)):
        host.post(store, "/Sales", store, name=store, edit_id="same", at=sites.now)
    sites.step("paris", "redmond")
    redmond.replica_remove("PFS1", "/Sales", "PFS1", at=sites.now)
    for _ in range(4):
        sites.step()
    assert [record["standing"] for record in redmond.lines("state") if record["folder"] == "/Sales"] == ["delete now"]
    assert failed_checks(redmond) == failed_checks(paris) == set()
    with pytest.raises(RefusedError, match=r"Cannot resubmit PFS1:3\S* of /Sales: the edits were made in another lake"):
        paris.restore("PFS2", point, resubmit_lost=True, now=sites.now)
