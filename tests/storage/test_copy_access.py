"""The modes of backups, reports and exports, given those of the lake."""

import os
from pathlib import Path

import pytest

from pfspark.mail.staging import staged
from pfspark.mail.writing import write_eml
from pfspark.storage.backends.backend import Backend
from pfspark.storage.backup import copy_access
from tests.support.file_sync import acl, mode
from tests.support.unprivileged import IS_ROOT, NOBODY, temporary_home

AT_URL = Backend(pytest.fail, "s3a://bucket/lake")


def local(path):
    return Backend(pytest.fail, f"file:{path}")


@pytest.mark.skipif(not IS_ROOT, reason="needs root")
@pytest.mark.parametrize(
    ("restricted", "its_mode", "difference", "expected"),
    [
        ("srv/lake", 0o755, "group", 0o755), ("srv/lake", 0o750, None, 0o750), ("srv/lake", 0o750, "group", 0o700),
        ("srv/lake", 0o705, "group", 0o700), ("srv/lake", 0o750, "ACL of srv/lake", 0o700),
        ("srv/lake", 0o750, "ACL of backup", 0o700), ("srv", 0o700, None, 0o700), ("srv", 0o711, None, 0o755),
        ("srv/lake/content", 0o700, None, 0o700),
    ],
)  # fmt: skip
def test_backup_admits_nobody_whom_the_lake_keeps_out(restricted, its_mode, difference, expected, tmp_path):
    (tmp_path / "srv/lake/content/_delta_log").mkdir(parents=True)
    (backup := tmp_path / "backup").mkdir()
    if difference == "group":
        os.chown(backup, -1, NOBODY)
    elif difference:
        os.setxattr(tmp_path / difference.removeprefix("ACL of "), "system.posix_acl_access", acl(NOBODY, 0o5))
    backup.chmod(0o777)
    (tmp_path / restricted).chmod(its_mode)
    copy_access.restrict_backup(local(tmp_path / "srv/lake"), local(backup))
    assert mode(backup) == expected


@pytest.mark.parametrize(("existing", "expected"), [(0o755, 0o700), (0o2775, 0o2700), (0o2770, 0o2770)])
def test_backup_of_a_remote_lake_is_private_unless_it_is_shared_with_spark(existing, expected, tmp_path):
    tmp_path.chmod(existing)
    copy_access.restrict_backup(AT_URL, local(tmp_path))
    assert mode(tmp_path) == expected


def test_first_backup_to_a_url_warns(tmp_path, caplog):
    for is_new in (True, False):
        copy_access.restrict_backup(local(tmp_path), AT_URL, is_new=is_new)
    assert caplog.text.count("WARNING") == 1


def test_existing_report_is_restricted_to_the_users_of_the_lake(tmp_path):
    (tmp_path / "lake").mkdir(0o750)
    (report := tmp_path / "page.html").touch(0o644)
    copy_access.prepare_file(local(tmp_path / "lake"), report)
    assert mode(report) == 0o640


def test_exports_hide_their_names_or_warn(monkeypatch, caplog):
    with temporary_home() as target:
        target.chmod(0o755)
        write_eml([], target)
        assert mode(target) == 0o700
        target.chmod(0o755)
        with staged(target):
            assert mode(target) == 0o700
        target.chmod(0o755)
        monkeypatch.setattr(Path, "chmod", lambda *_: None)
        write_eml([], target)
    assert caplog.text.count("Other users may be able to read") == 1
