"""Run the README's first command verbatim, in a fresh copy of the project with an empty home directory.

`.ci/run` runs the second command, also with an empty home directory.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
WHEEL = ("README.md", "conf", "pfspark", "pyproject.toml")


@pytest.mark.exhaustive
def test_install_and_demo_work_in_empty_home(tmp_path: Path) -> None:
    """Only the pip cache is reused. The Delta JARs and pfspark's own caches are absent."""
    [command] = re.findall(r"^<!-- command: demo -->\n```bash\n(.+?)\n```$", (ROOT / "README.md").read_text(), re.M | re.S)
    copy, home = tmp_path / "copy", tmp_path / "home"
    home.mkdir()
    shutil.copytree(
        ROOT, copy, ignore=lambda directory, names: {*names} - {*WHEEL} if Path(directory) == ROOT else {"__pycache__"}
    )
    pip_cache = subprocess.run([sys.executable, "-m", "pip", "cache", "dir"], capture_output=True, text=True, check=True)
    env = {name: value for name, value in os.environ.items() if not re.match("PFSPARK|PYSPARK|PYTHON|SPARK|XDG", name)}
    started = time.monotonic()
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", command],
        cwd=copy,
        env=env | {"HOME": str(home), "PIP_CACHE_DIR": pip_cache.stdout.strip()},
        capture_output=True,
        text=True,
    )
    print(f"installed and shown in {time.monotonic() - started:.0f} s")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "4. Reconnect and detect the gap" in done.stdout
    assert "WARN" not in done.stdout + done.stderr and "Traceback" not in done.stderr
    assert {*os.listdir(copy)} - {*WHEEL} == {".venv", "demo-lake"}
