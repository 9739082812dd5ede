"""The manual and the systemd unit agree with the code."""

import configparser
import shlex
from pathlib import Path

import typer

from pfspark import cli
from pfspark.sync.files.paths import EXCLUDED

ROOT = Path(__file__).parents[2]


def test_manual_lists_the_excluded_names():
    assert [name for name in EXCLUDED if f"`{name}`" not in (ROOT / "pfspark/docs/directories.md").read_text()] == []


def test_service_runs_a_valid_command():
    unit = configparser.ConfigParser()
    unit.read(ROOT / "conf/schedules/pfspark-sync.service")
    _, command, *args = shlex.split(unit["Service"]["ExecStart"])
    assert typer.main.get_command(cli.app()).commands[command].make_context(command, args).params["watch"]
