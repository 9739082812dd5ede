"""Records forget withdrawn versions, and edits are repeated only where nothing has changed their rows since."""

import pytest

from pfspark.rules import row_recovery, row_versions
from pfspark.rules.row_decisions import DISCARDED, REPEATED, ROWS, Wait
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from tests.rules.test_row_versions import CURRENT, version

pytestmark = pytest.mark.data_loss


def test_own_withdrawn_edits_are_unsent_again_and_those_of_others_give_way(spark):
    """Z is this table, and A another. Both have forked after number 1."""
    winners = {
        "before the fork": version("Z", 1, 0, 10), "updated": version("Z", 2, 0, 20), "deleted": version("Z", 2, 0, None),
        "inserted": version("Z", 2, 0, 20), "replaced by another site": version("Z", 2, 0, 20),
        "received": version("A", 2, 0, 20), "received update": version("A", 2, 0, 20),
    }  # fmt: skip
    staying = dict.fromkeys(("before the fork", "updated", "deleted", "received update"), version("Z", 1, 0, 10))
    staying["replaced by another site"] = version("B", 1, 0, 30, Z=2)
    withdrawn = [{"origin": each, "above": 1, "is_own": each == "Z"} for each in "AZ"]
    corrected = row_recovery.without_withdrawn(
        Relation.of([{"key": key, "hash": each["hash"], "winner": each} for key, each in winners.items()], CURRENT).node,
        withdrawn=Relation.of(withdrawn, row_recovery.WITHDRAWN).node, has_key=True,
        versions=Relation.of([{"key": key, **each} for key, each in staying.items()], row_versions.VERSIONS).node,
    )  # fmt: skip
    rows = Evaluator(spark).collect(corrected).to_pylist()
    assert {row["key"]: (row["hash"], row["waits_for"]) for row in rows} == {
        "before the fork": (10, None), "updated": (10, Wait.SEND), "deleted": (10, REPEATED), "inserted": (0, Wait.SEND),
        "replaced by another site": (20, None), "received": (20, DISCARDED), "received update": (20, None),
    }  # fmt: skip
    assert [row["key"] for row in rows if row["winner"]] == ["before the fork"]


def test_edit_is_missing_unless_the_table_shows_it_and_overtaken_if_the_row_is_another(spark):
    """Each key has its hash before the edit, after it, and now."""
    hashes = {
        "inserted": (None, 2, None),
        "deleted": (1, None, 1),
        "kept": (1, 2, 2),
        "changed": (1, 2, 3),
        "unedited": (1, 1, 3),
    }
    before, after, present = (
        Relation.of([{"key": key, "hash": each[index]} for key, each in hashes.items() if each[index]], ROWS).node
        for index in range(3)
    )
    missing = Evaluator(spark).collect(row_recovery.missing_edits(before, after, present=present, has_key=True)).to_pylist()
    assert {row["key"]: row["is_overtaken"] for row in missing} == {"inserted": False, "deleted": False, "changed": True}
