"""Fixtures of the mail tests."""

import pytest

from pfspark import Lake


@pytest.fixture
def lake(tmp_path):
    with Lake.create(tmp_path / "lake") as lake:
        lake.organization()
        lake.store("A", "S")
        lake.folder_create("A", "/F", ["A"])
        yield lake
