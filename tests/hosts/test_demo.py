"""`pfspark demo --sites` loses a lake and no mail, and deletes nothing that it did not create."""

from __future__ import annotations

import shlex

import pytest

from pfspark import cli
from pfspark.config.resources import conf_folder


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_demo_rebuilds_the_deleted_lake(spark, tmp_path, capsys):
    existing = tmp_path / "my sites" / "redmond" / "keep"
    existing.parent.mkdir(parents=True)
    existing.write_text("mine")

    assert cli.run(["demo", "--sites", "--lake", str(tmp_path / "my sites")]) == 0
    captured, directory = capsys.readouterr(), tmp_path / "my sites-2"
    lines = [" ".join(line.split()) for line in captured.out.splitlines()]

    assert existing.read_text() == "mine"
    imported = (conf_folder() / "demo.mbox").read_bytes()
    assert (directory / "tokyo.mbox").read_bytes() == (directory / "redmond.mbox").read_bytes() == imported
    assert lines.count(f"All {len(imported):,} bytes equal the imported file.") == 2
    for replica in ("PFS1 Redmond", "PFS2 Paris", "PFS3 Tokyo"):
        assert lines.count(f"{replica} PFS1:1-24 24 emails") == 2
    after_loss = "\n".join(lines[lines.index(f"Deleted {directory / 'redmond'}") :])
    assert "PFS2 → PFS1 0x80000004 content response /Launch carries PFS1:1-24" in after_loss
    assert "Its replicas start incarnation 2" in captured.err
    for command in (line for line in lines[-3:] if "--lake" in line):
        assert cli.run(shlex.split(command)[1:]) == 0


@pytest.mark.parametrize(
    ("lake", "code", "message"), [("nofs://a/b", 2, "a local directory"), ("file/sites", 1, "a new directory")]
)
def test_unusable_location_is_refused(lake, code, message, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").touch()
    assert cli.run(["demo", "--sites", "--lake", lake]) == code
    assert f"Pass {message} as --lake." in capsys.readouterr().err
    assert [each.name for each in tmp_path.iterdir()] == ["file"]
