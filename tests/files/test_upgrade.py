"""A lake and two directories that the first release with a directory sync has synchronized.

They have a conflict, a deleted file, both spellings of one name, and a directory `.snapshot`, which that release did not exclude.
The last pass at B was killed after it had recorded that it would write `new.txt`.
"""

import shutil

import pytest

from pfspark import Lake
from tests.support.file_sync import contents, put
from tests.support.processes import ROOT
from tests.support.syncs import items, sync

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]


def test_pairs_of_an_earlier_release_cause_no_duplicate_and_no_deletion(spark, tmp_path):
    shutil.unpack_archive(ROOT / "tests/golden/synchronized_directories.zip", tmp_path)
    a, b = tmp_path / "a", tmp_path / "b"
    with Lake.open(tmp_path / "lake", spark) as lake:
        names, files = items(lake), contents(a)
        put(a, {"docs/plan.txt": "edited"})
        assert sync(lake, a, delete=True) == {"pulled": 1, "known": 5}
        lake.run(flush=True)
        assert sync(lake, b, "B", delete=True) == {"pushed": 2, "known": 4}
        assert items(lake, "B") == names
    assert contents(a) == contents(b) == files | {"docs/plan.txt": "edited"}
