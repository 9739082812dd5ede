"""The API refuses what the commands refuse or ask about."""

import pytest

from pfspark.errors import RefusedError
from pfspark.lake import Lake
from tests.support.lakes import DAY

pytestmark = pytest.mark.data_loss


@pytest.mark.integration
def test_api_neither_discards_the_only_copy_nor_exports_a_part_unasked(lake, tmp_path):
    lake.folder_create("PFS1", "/Sales/away", ["PFS2"], at=f"{DAY}01:10:00Z")
    lake.round(f"{DAY}01:10:00Z", disconnected=["PFS1"])
    with pytest.raises(RefusedError, match="of which no other copy is known"):
        lake.restore("PFS1", f"{DAY}00:30:00Z", now=f"{DAY}01:15:00Z")
    for export in (lake.export_mail, lake.export_files):
        with pytest.raises(RefusedError, match="The export would be incomplete: /Sales/away"):
            export("PFS1", "/Sales", tmp_path / "out", recursive=True)
    assert not (tmp_path / "out").exists()


@pytest.mark.exhaustive
def test_backup_is_maintained_only_once_it_is_used_as_a_lake(lake, spark, tmp_path, caplog):
    backed_up = lake.backup(tmp_path / "backup", verify=False)["round"]
    with Lake.open(tmp_path / "backup", spark) as backup:
        assert backup.maintain() == {} and backup._context.tables.last_round() == backed_up
        assert "is a backup" in caplog.text
        lake.backup(tmp_path / "backup", verify=False)
        backup.post("PFS1", "/Sales", b"new", at=f"{DAY}01:10:00Z")
        used = backup.round(f"{DAY}01:10:00Z").round
        backup.maintain(f"{DAY}01:15:00Z")
        assert backup._context.tables.last_round() > used
