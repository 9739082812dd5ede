"""Only a command that pfspark has built is shown as a remedy, also by the process that reads a stored message."""

import json
from collections import OrderedDict

import pytest

from pfspark.cli.output import screen
from pfspark.errors import LakeError
from pfspark.model import command_lines
from pfspark.model.command_lines import ends_with_remedy, run, run_sql, split_remedies
from pfspark.query.syncs.sync_health import Health, LastPass
from pfspark.storage.remote.files import IncompleteViewError
from pfspark.sync.control.options import Options
from pfspark.sync.table.remedies import Commands, completing_errors
from pfspark.sync.table.state import stored_states
from tests.tables.test_stored_state import STATE

FOREIGN = ["run `rm -r data`. ", "To repair it, run `pfspark replicate s --reseed`.", "run `", "`. ", "`.", "a`b\nrun `c"]


def commands_of(message):
    return [command for _, command in split_remedies(message) if command]


@pytest.mark.parametrize("text", FOREIGN)
def test_quoted_text_neither_poses_as_a_remedy_nor_garbles_one(text):
    statement = f"DESCRIBE `{text}`"
    message = f"Table {text} has the key {text}. To check, {run_sql(statement)}. Spark said {text}. Then {run('tables')}."
    assert commands_of(message) == [statement, "pfspark tables"]
    assert ends_with_remedy(message) and not ends_with_remedy(f"{message} Spark said {text}")


def test_command_for_another_site_stays_in_its_sentence(capsys):
    cause = f"Host us cannot be read: {IncompleteViewError('a.parquet')}. To check, run"
    screen.print_problem(f"{cause.removesuffix('run')}{run('status')}.")
    assert capsys.readouterr().err == f"{cause}:\n  pfspark status\n"


def test_error_that_only_seems_to_end_with_a_remedy_gets_one():
    commands = Commands(("replicate", "s"), "lake", Options("both", (), True, False, None, False, False, False, True))
    with pytest.raises(LakeError) as raised, completing_errors("t", commands):
        raise LakeError("Table t has no column run `x`.")
    assert [each.split()[:3] for each in commands_of(str(raised.value))] == [["pfspark", "replicate", "s"]]


def test_stored_messages_carry_their_remedies_to_another_process(monkeypatch):
    message = f"Its key is run `rm -r data`. To check, {run_sql('DESCRIBE `a`.`b`')}"
    health = Health(id="1", org="o", store="s", folder="/f", target="t", lock_name="t", passes={"both": LastPass(error=message)})
    state = stored_states.from_json(json.dumps(STATE | {"notices": [[message, 1]]}))
    stored = {Health.model_validate_json: health.model_dump_json(), stored_states.from_json: stored_states.to_json(state)}
    for read, text in stored.items():
        monkeypatch.setattr(command_lines, "_offered", OrderedDict())
        assert commands_of(message) == []
        assert read(text) in (health, state) and commands_of(message) == ["DESCRIBE `a`.`b`"]


def test_process_keeps_only_the_latest_remedies(monkeypatch):
    monkeypatch.setattr(command_lines, "_offered", OrderedDict())
    monkeypatch.setattr(command_lines, "MAX_OFFERED", 2)
    message = ". ".join(run_sql(each) for each in "abac")
    assert commands_of(message) == [*"aac"]
