"""Every command prints each warning of the `pfspark` logger once."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from pfspark.cli import application, options
from pfspark.model.command_lines import run_sql
from pfspark.storage import tables


def test_each_command_prints_a_logged_warning_once(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def storage_risk(where: str, session: object) -> str:
        logging.getLogger("pfspark.storage").info("Only a detail.")
        logging.getLogger("other").warning("Not from pfspark.")
        return "The location is unsafe."

    monkeypatch.setattr(tables, "storage_risk", storage_risk)
    file = tmp_path / "org.toml"
    file.write_text('[stores.PFS1]\nsite = "Redmond"\n')
    for name, arguments in (("plain", []), ("declared", ["--from", str(file)])):
        assert application.run(["init", "--lake", str(tmp_path / name), *arguments]) == 0
        printed = [line for line in capsys.readouterr().err.splitlines() if line.startswith("Warning")]
        assert printed == ["Warning: The location is unsafe."]
    assert not logging.getLogger("pfspark").handlers


def test_statement_with_quoted_names_gets_a_line_of_its_own(capsys):
    with options.printing_warnings():
        logging.getLogger("pfspark").warning("It has changed. To check, %s.", run_sql("DESCRIBE DETAIL `sales`.`products`"))
    assert capsys.readouterr().err == "Warning: It has changed. To check, run:\n  DESCRIBE DETAIL `sales`.`products`\n"
