"""Earlier releases of pfspark, Spark and Python, in processes and virtual environments of their own."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import processes


def find_python(*versions: str) -> str | None:
    """Return the interpreter of the first of some versions, such as `3.12`, that works on this machine."""
    for version in (each for each in versions if shutil.which(f"python{each}")):
        command = [f"python{version}", "-c", "import ensurepip, sys; print(sys.executable)"]  # Debian packages `ensurepip` apart
        # A shim of pyenv runs only a version that is selected.
        done = subprocess.run(command, env=os.environ | {"PYENV_VERSION": version}, capture_output=True, text=True)
        if done.returncode == 0:
            return done.stdout.strip()
    return None


def separate_environment() -> dict[str, str]:
    """Return this process's environment without what ties a child to its Python, its Spark or its settings.

    The sources of Delta's JARs stay, because the name of each JAR has its version.
    """
    return {name: value for name, value in os.environ.items() if not re.match("PFSPARK_(?!JARS|IVY)|PYSPARK|PYTHON|SPARK", name)}


def virtual_environment(directory: Path, base: str, *requirements: str | Path) -> Path:
    """Create a virtual environment from the interpreter `base`, pass the `requirements` to its pip, and return its Python."""
    python = directory / "bin" / "python"
    for command in [base, "-m", "venv", directory], [python, "-m", "pip", "install", "-q", "--no-compile", *requirements]:
        done = subprocess.run(command, env=separate_environment(), capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
    return python


def check_out(release: str, directory: Path) -> Path:
    """Unpack the code of a commit into a new directory, and return that. Skip the test if the checkout lacks the commit."""
    if not shutil.which("git") or subprocess.run(["git", "cat-file", "-e", release], cwd=processes.ROOT).returncode:
        pytest.skip(f"This checkout does not have the commit {release}.")
    directory.mkdir()
    subprocess.run(["git", "archive", "--output", directory / "code.zip", release], cwd=processes.ROOT, check=True)
    shutil.unpack_archive(directory / "code.zip", directory)
    return directory


@contextmanager
def earlier_host(release: Path, script: str, *arguments: str | Path, python: str | Path = sys.executable) -> Iterator[Callable]:
    """Run a script under the code of a release. Yield a function that sends it a line of JSON, and returns its answer.

    The script has a JVM of its own, because the Python workers of a shared one would import today's code.
    """
    env, pipe = separate_environment() | {"PYTHONPATH": str(release)}, subprocess.PIPE
    command = [python, "-c", script, *arguments]
    child = subprocess.Popen(command, cwd=release, env=env, stdin=pipe, stdout=pipe, text=True, start_new_session=True)

    def exchange(*statements):
        print(json.dumps(statements), file=child.stdin, flush=True)
        return json.loads(child.stdout.readline())

    try:
        yield exchange
        child.stdin.close()
        assert child.wait(120) == 0
    finally:
        processes.kill(child)
