"""The text and JSON output of `pfspark rules`, without Java."""

from __future__ import annotations

import json
import re
import subprocess
import sys

import pytest

from pfspark.query.explain import hops, reasons
from tests.support.output_validation import assert_declared
from tests.support.processes import NO_JAVA, PFSPARK, ROOT

BOOK = [json.loads(line) for line in (ROOT / "conf" / "rules.jsonl").read_text().splitlines()]


def rules(*args: str, code: int = 0) -> str:
    """Run `pfspark rules` without Java, and return stdout, or stderr if it fails."""
    argv = [sys.executable, "-c", PFSPARK, "rules", *args]
    done = subprocess.run(argv, capture_output=True, text=True, env=NO_JAVA | {"COLUMNS": "160"}, timeout=60)
    assert done.returncode == code
    return done.stderr if code else done.stdout


def test_json_output_matches_rule_book() -> None:
    records = [json.loads(line) for line in rules("--json").splitlines()]
    assert records == [{"kind": "rule", **row} for row in BOOK]
    assert [json.loads(line)["rule"] for line in rules("r96", "R95", "--json").splitlines()] == ["R96", "R95"]
    untested = [json.loads(line) for line in rules("--untested", "--json").splitlines()]
    assert untested == [line for line in records if not line["tests"]]
    for line in records:
        assert_declared(line)


def test_text_output_is_a_table() -> None:
    lines = rules().splitlines()
    assert ["rule", "description", "code", "tests"] in [line.split() for line in lines]
    assert re.findall(r"^ ?(R\d+) ", "\n".join(lines), re.MULTILINE) == [row["rule"] for row in BOOK]


def test_named_rules_are_shown_in_detail() -> None:
    lines = rules("R95", "R39").splitlines()
    tested, untested = BOOK[94], BOOK[38]
    assert lines == [
        f"R95  {tested['says']}",
        *(f"  code:      {location}" for location in tested["where"]),
        *(f"  test:      {test}" for test in tested["tests"]),
        f"R39  {untested['says']}",
        f"  no test:   {untested['untestable']}",
    ]
    assert len(lines) > 4


def test_every_rule_cited_by_why_is_available() -> None:
    cited = {reason.rule for reason in reasons.CAUSE_TEXTS.values()} | {"R91", "Q10", "R85", *hops._RULES.values()}
    records = [json.loads(line) for line in rules(*sorted(cited), "--json").splitlines()]
    assert {line["rule"] for line in records if line["says"]} == cited
    assert reasons.CITED_RULES.keys() == cited - {row["rule"] for row in BOOK}


@pytest.mark.parametrize("name", ["R153", "R0", "95", "F1"])
def test_unknown_rule_is_rejected(name: str) -> None:
    assert rules(name, code=2) == f"pfspark: Unknown rule {name!r}. Use a rule from R1 to R152.\n"
