"""A path that cannot be reached is not taken for absent."""

import errno

import pytest

from pfspark.config import presence
from pfspark.storage.backends.local.files import _clear_half_created

QUESTIONS = (presence.exists, presence.is_dir, presence.is_file)


def test_kinds_of_path(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    (tmp_path / "link").symlink_to("file")
    answers = {name: [ask(tmp_path / name) for ask in QUESTIONS] for name in (".", "link")}
    assert answers == {".": [True, True, False], "link": [True, False, True]}
    assert not any(ask(tmp_path / name) for ask in QUESTIONS for name in ("none", "file/below", "loop", "no\0name"))


@pytest.mark.data_loss
@pytest.mark.parametrize("ask", QUESTIONS)
def test_failure_is_not_absence(ask, tmp_path):
    with pytest.raises(OSError) as error:
        ask(tmp_path / ("x" * 300))
    assert error.value.errno == errno.ENAMETOOLONG


@pytest.mark.data_loss
def test_table_that_cannot_be_listed_is_not_removed_as_empty(tmp_path, monkeypatch):
    (tmp_path / "_delta_log").mkdir(), (tmp_path / "rows.parquet").touch()
    assert [*presence.files_below(tmp_path)] == [tmp_path / "rows.parquet"]

    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch, pytest.raises(OSError, match="Input/output"):
        patch.setattr("os.scandir", fail), patch.setattr("os.listdir", fail), patch.setattr("shutil.rmtree", pytest.fail)
        _clear_half_created(tmp_path)
