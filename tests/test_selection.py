"""CI runs the guard that the manual names for each way to lose data, and cannot skip it."""

import re
import subprocess
import sys

import pytest

from tests.support.processes import ROOT, environment
from tests.support.selection import COLLECTED, WITH_DOWNLOADS

TABLE = (ROOT / "pfspark/docs/testing.md").read_text().partition("| Cause | Guard")[2].partition("\n\n")[0].splitlines()[2:]


def is_guard_in_ci(item):
    markers = {mark.name for mark in item.iter_markers()}
    return "data_loss" in markers and markers.isdisjoint({"exhaustive", *WITH_DOWNLOADS})


def test_each_way_to_lose_data_has_its_guard_in_ci(pytestconfig):
    """Checks the markers of the collected tests, which are all tests unless the command line names some."""
    items = pytestconfig.stash[COLLECTED]
    collected = {(item.path, item.originalname) for item in items}
    in_ci = {(item.path, item.originalname) for item in items if is_guard_in_ci(item)}
    assert TABLE
    for row in TABLE:
        [(file, name)] = re.findall(r"`(\S+\.py)::(\w+)`", row)
        path = ROOT / "tests" / file
        assert f"def {name}(" in path.read_text(), row
        assert (path, name) not in collected or (path, name) in in_ci, row


def test_ci_requires_the_guards():
    assert re.search("PYTEST_ADDOPTS=.*--integration --require-guards", (ROOT / ".ci/run").read_text())


SKIPPED = """
import pytest

@pytest.fixture
def server():
    pytest.skip("no server")

@pytest.mark.data_loss
def test_guard_without_its_server(server): ...

@pytest.mark.data_loss
@pytest.mark.xfail
def test_guard_that_is_expected_to_fail():
    assert False

def test_other(server): ...
"""


@pytest.mark.integration
def test_skipped_guard_fails_the_run(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = data_loss")
    (tmp_path / "test_functions.py").write_text(SKIPPED)
    (tmp_path / "test_module.py").write_text("import pytest; pytest.skip(allow_module_level=True)")
    script = "import pytest, tests.support.selection as s; raise SystemExit(pytest.main(plugins=[s.RequiredGuards()]))"
    command = [sys.executable, "-c", script, "-q", "--continue-on-collection-errors"]
    done = subprocess.run(command, cwd=tmp_path, env=environment(PYTEST_ADDOPTS=""), capture_output=True, text=True)
    assert done.returncode == 1 and "1 failed, 1 skipped, 2 errors" in done.stdout, done.stdout + done.stderr
