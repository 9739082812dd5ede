"""CI runs guards against data loss in each package that has any, and cannot skip them."""

import re
import subprocess
import sys

import pytest

from tests.support.processes import ROOT, environment
from tests.support.selection import COLLECTED, WITH_DOWNLOADS


def is_in_ci(item):
    return {mark.name for mark in item.iter_markers()}.isdisjoint({"exhaustive", *WITH_DOWNLOADS})


def test_each_package_with_guards_has_one_in_ci(pytestconfig):
    """Checks the packages that are collected in full, which are all unless the command line names some."""
    named = [pytestconfig.invocation_params.dir / argument for argument in pytestconfig.args]
    guards = [item for item in pytestconfig.stash[COLLECTED] if item.get_closest_marker("data_loss")]
    packages = {item.path.parent for item in guards if any(map(item.path.parent.is_relative_to, named))}
    assert packages - {item.path.parent for item in guards if is_in_ci(item)} == set()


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
