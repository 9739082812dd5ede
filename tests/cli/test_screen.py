"""Long tables and item bodies on the screen."""

from __future__ import annotations

import sys

import pytest
from rich.cells import cell_len

from pfspark.cli.output import screen


def test_long_tables_look_like_short_ones(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "100")
    rows = [(f"PFS1:{number}", ("会議 [red]\x1b[2J\nx", "yellow"), "") for number in range(60)]
    printed = []
    for threshold in (0, 100):
        monkeypatch.setattr(screen, "LONG_TABLE_ROWS", threshold)
        screen.print_table(("item", "name", ""), rows, "items")
        printed.append([line.rstrip() for line in capsys.readouterr().out.splitlines()])
    assert printed[0] == printed[1]


@pytest.mark.parametrize("width", [12, 41, 80])
def test_long_tables_fold_cells_without_losing_text(width, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", str(width))
    screen.print_table(("item", "name"), [("x" * 90, "会会会 " * 20)] * 60)
    out = capsys.readouterr().out
    assert (out.count("x"), out.count("会")) == (90 * 60, 60 * 60)
    assert max(map(cell_len, out.splitlines())) <= width


def test_a_body_cannot_control_the_terminal(capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    screen.print_body([b"a\tb\r\n\x1b[2J\xff\n"])
    out, err = capsys.readouterr()
    assert out == "a\tb\n[2J\ufffd\n"
    assert "Redirect the output" in err
