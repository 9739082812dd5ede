"""Fixtures of the IMAP tests."""

import pytest

from pfspark import Lake
from tests.support import imap_server


@pytest.fixture(autouse=True)
def password(monkeypatch):
    monkeypatch.setenv("PFSPARK_IMAP_PASSWORD", imap_server.PASSWORD)
    monkeypatch.delenv("PFSPARK_IMAP_TOKEN", raising=False)
    monkeypatch.setattr("pfspark.sync.imap.connection.SETTLE_S", 0.1)


@pytest.fixture
def server():
    with imap_server.running() as running:
        yield running


@pytest.fixture
def other():
    with imap_server.running() as running:
        yield running


@pytest.fixture
def lake(request, tmp_path):
    """A lake with the store A and its folder `/Shared`. Spark starts when it is needed."""
    with Lake.create(tmp_path / "lake", lambda: request.getfixturevalue("spark"), ahead=True) as lake:
        lake.organization(profile="modern")
        lake.store("A", "S")
        lake.folder_create("A", "/Shared", ["A"])
        yield lake
