"""The command that runs the release set resumes where it has stopped, and counts every test once."""

import shutil
import subprocess
import sys

import pytest

from tests.release import split
from tests.support.processes import ROOT, environment

CONFTEST = """
from pathlib import Path
from tests.support.journal import Journal

def pytest_addoption(parser):
    for flag in "--exhaustive", "--s3", "--older-spark", "--require-guards", "--timeline":
        parser.addoption(flag, action="store_true")
    for option in "--only", "--journal":
        parser.addoption(option, type=Path)

def pytest_configure(config):
    if config.option.journal and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Journal(config.option.journal))

def pytest_collection_modifyitems(config, items):
    if config.option.only:
        items[:] = [each for each in items if each.nodeid in config.option.only.read_text().splitlines()]
"""
FIRST = """
import os, pathlib, pytest

def test_passes():
    with open("runs.log", "a") as log:
        log.write("x")

def test_crashes_until_mended():
    if not pathlib.Path("mended.log").exists():
        os._exit(1)
"""
SECOND = """
import pathlib, pytest

@pytest.fixture
def untidy():
    yield
    assert pathlib.Path("mended.log").exists()

def test_fails_in_its_teardown(untidy): ...

def test_is_skipped():
    pytest.skip("no server")
"""


def test_each_test_is_in_one_shard_with_the_others_of_its_file():
    files = ["tests/test_cnset.py", "tests/test_cntext.py", "tests/test_docs.py"]
    tests = [f"{file}::test[{case}]" for file in files for case in ("a", "b::c")]
    assert split(tests, 2) == [[*tests[:2], *tests[4:]], tests[2:4]]


@pytest.mark.exhaustive
def test_run_is_resumed_and_counted(tmp_path):
    for name in "release.py", "support/journal.py", "support/scheduling.py":
        (tmp_path / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / "tests" / name, tmp_path / "tests" / name)
    files = {"conftest.py": CONFTEST, "test_a.py": FIRST, "test_b.py": SECOND, ".gitignore": "*.log\n.*\n__pycache__"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    for command in "init -q", "add -A", "-c user.name=test -c user.email=test@example.com commit -q -m Start":
        subprocess.run(["git", *command.split()], cwd=tmp_path, check=True)

    def release(*options):
        command = [sys.executable, "-m", "tests.release", "--shards=2", "--workers=1", *options]
        env = environment(PYTEST_ADDOPTS="", PYTHONPATH="")
        done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)
        return done.returncode, (done.stdout + done.stderr).splitlines()[-1].partition(", ")[2].partition(". ")[0]

    assert release("--shard=1") == (1, "2 tests: 1 passed, 1 failed, 0 skipped, 0 not run")
    assert release("--count") == (1, "4 tests: 1 passed, 1 failed, 0 skipped, 2 not run")
    assert release("--shard=2") == (1, "2 tests: 0 passed, 1 failed, 1 skipped, 0 not run")
    (tmp_path / "mended.log").touch()
    assert release() == (0, "4 tests: 3 passed, 0 failed, 1 skipped, 0 not run")
    assert (tmp_path / "runs.log").read_text() == "x"
    (tmp_path / "test_b.py").write_text("")
    assert release("--count") == (1, "")
