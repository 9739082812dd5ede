"""Only `sync.table.delta` knows what a user's table declares. A contract in `pyproject.toml` guards its modules."""

import ast
from pathlib import Path

from pfspark import sync

PHYSICAL = {"declared_rows", "projection", "projection_of", "logged_schema", "column_metadata"}
ROOT = Path(sync.__file__).parent


def physical_names(file):
    return {node.attr for node in ast.walk(ast.parse(file.read_text())) if isinstance(node, ast.Attribute)} & PHYSICAL


def test_pass_sees_only_the_replicated_columns():
    inside = {*(ROOT / "table" / "delta").glob("*.py")}
    assert set().union(*map(physical_names, inside)) == PHYSICAL
    assert not {file.name: names for file in {*ROOT.rglob("*.py")} - inside if (names := physical_names(file))}
