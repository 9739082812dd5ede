"""The manual's procedures for returning files to an earlier time."""

import shlex
import subprocess
from pathlib import Path

import pytest

from tests.support.file_sync import access, contents, mode, put
from tests.support.syncs import exchange, lake_with_stores
from tests.test_docs import blocks

pytestmark = pytest.mark.exhaustive


def test_file_and_share_return_to_an_earlier_time(spark, tmp_path, run, monkeypatch):
    monkeypatch.chdir(tmp_path)
    share, other = (roots := {store: tmp_path / store for store in ("PFS1", "PFS2")}).values()
    one_file, whole_share = (block.text for block in blocks("recovery") if "$WHEN" in block.text)
    put(share, {"Sales/plan.txt": "plan", "Sales/prices.txt": "prices", "Old/notes.txt": "notes"})
    (share / "Sales/prices.txt").chmod(0o640)
    other.mkdir()

    def follow(procedure):
        """Run the commands, and return the output of the last."""
        for line in procedure.replace("$WHEN", str(when)).replace("/srv/share", str(share)).splitlines():
            command, _, file = line.partition(" > ")
            if command.startswith("pfspark"):
                output = run(*shlex.split(command)[1:], "--lake", lake._context.where)
            else:
                output = subprocess.check_output(command, shell=True, text=True)
            if file:
                Path(file).write_text(output)
        return output

    with lake_with_stores(tmp_path / "lake", spark, roots) as lake:
        exchange(lake, roots)
        when, before = lake._context.tables.last_round(), contents(share)
        accesses = {name: access(share / name) for name in before}
        put(other, {"Sales/plan.txt": "encrypted", "Sales/prices.txt": "encrypted", "Old/notes.locked": "encrypted"})
        (other / "Old/notes.txt").unlink()
        exchange(lake, roots)
        follow(one_file)
        assert contents(share / "Sales") == {"plan.txt": "plan", "prices.txt": "encrypted"}
        assert follow(whole_share) == f"Only in {share}/Old: notes.locked\n"
        (share / "Old/notes.locked").unlink()
        exchange(lake, roots)
    assert contents(share) == contents(other) == before
    assert access(other / "Old/notes.txt") == accesses.pop("Old/notes.txt") and mode(share / "Old/notes.txt") == 0o600
    assert {name: access(share / name) for name in accesses} == accesses
