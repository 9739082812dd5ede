"""Holds, verdicts, rebuilds and definitions, as stories that share their calls. `tests.support.shared_calls` has the steps."""

from datetime import date

import pytest

from tests.support.schemas import schemas
from tests.support.selection import only
from tests.support.shared_calls import both_have, copied, eu, play, us
from tests.support.table_sync import FEED, session_setting
from tests.support.thresholds import lowered_thresholds
from tests.tables import declared_stories
from tests.tables.test_rebuilds import KEYED, letters, numbered
from tests.tables.test_time_zones import DATED, insert
from tests.tables.test_unasked_writes import lose_a_file, rows
from tests.tables.test_unfit_definitions import NIGHT, NOON, define, has_part

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]


def old(first, last):
    return dict.fromkeys(range(first, last), "old")


def overwrite(query):
    return f"INSERT OVERWRITE $t {query}"


def overwrite_dynamically(table, text):
    with session_setting(table.spark, "spark.sql.sources.partitionOverwriteMode", "dynamic"):
        table.spark.sql(letters(text)).write.format("delta").mode("overwrite").save(str(table.path))


def retentions(days):
    return {f"delta.{each}RetentionDuration": f"interval {days} days" for each in ("deletedFile", "log")}


def deletions_held_at_us(properties):
    """Each of EU's deletions is within the limit, but US sees both at once."""
    return [
        *copied(numbered(0, 10), properties),
        eu.runs("DELETE FROM $t WHERE id < 4"), eu.calls(),
        eu.runs("DELETE FROM $t WHERE id < 7"), eu.calls(),
        us.calls(), us.holds(),
    ]  # fmt: skip


def rejected_overwrite_of_unsent_edits(properties, statement):
    return [
        *copied(numbered(0, 10), properties),
        eu.runs("INSERT INTO $t VALUES (10, 'new')", "UPDATE $t SET v = 'new' WHERE id = 0", "DELETE FROM $t WHERE id = 9"),
        eu.runs(f"{statement} SELECT 0 AS id, 'bad' AS v"), eu.calls(),
        eu.decides("reject"), eu.calls(), us.calls(),
        *both_have(old(1, 9) | {0: "new", 10: "new"}),
    ]  # fmt: skip


def rejected_later_overwrite(result):
    """Each site sends an overwrite while the other is unreachable, and US rejects its own, which is the later one."""
    return [
        eu.runs(overwrite(letters("cdefghi"))), eu.calls(is_cut_off=True),
        us.runs(overwrite(letters("xy"))), us.calls(is_cut_off=True),
        eu.calls(), us.calls(),
        us.decides("reject"), *[us.calls(), eu.calls()] * 2,
        *both_have(result), eu.fails_check(None), us.fails_check(None),
    ]  # fmt: skip


def superseded_loser(*steps):
    """Both sites insert order 50, and EU wins. The `steps` supersede the loser, which US has in version 2 of its table."""

    def listed(table):
        return table.conflicts("id", "v", "_table_version") == [(50, None, 2, "us", False)]

    return [
        *copied("SELECT 1 AS id, 'old' AS v, 0 AS n", KEYED),
        us.runs("INSERT INTO $t VALUES (50, 'us', 0)"), eu.runs("INSERT INTO $t VALUES (50, 'eu', 0)"),
        eu.calls(), us.calls(), eu.calls(), *steps, us.calls(),
        us.reports(None), eu.fails_check("1 unsettled conflict"), us.fails_check("1 unsettled conflict"), us.sees(listed),
    ]  # fmt: skip


def reserved_by_merge(column, properties):
    """Delta's MERGE fails on a column with this name. Each site then changes rows beside those that the other has written."""
    rows = {0: "us", 2: "eu", 3: "old", 8: "us", 9: "new"}
    return [
        *copied(f"SELECT int(id), 'old' AS {column} FROM range(0, 4, 1, 1)", properties),
        eu.runs("DELETE FROM $t WHERE id = 1", f"UPDATE $t SET {column} = 'eu' WHERE id = 2", "INSERT INTO $t VALUES (9, 'new')"),
        eu.calls(), us.runs(f"UPDATE $t SET {column} = 'us' WHERE id = 0"), us.calls(), us.reports(None),
        us.runs("INSERT INTO $t VALUES (8, 'us')"), us.calls(), us.counts(rows_sent=1),
        eu.calls(), *both_have(rows), eu.calls(), eu.counts(),
    ]  # fmt: skip


# fmt: off
UNASKED_WRITES = {
    "loser stays listed after a later update": superseded_loser(eu.runs("UPDATE $t SET n = 1"), eu.calls()),
    "first pass with differing rows is held": [
        eu.creates(rows(0, 4), KEYED), us.creates(rows(1, 5, "us")), eu.calls(), us.calls(),
        us.reports("overwrite 3 rows here, remove 0, add 1, and send 1"),
        eu.calls(), us.calls(),
        eu.holds(0), us.holds(), us.has(dict.fromkeys(range(1, 5), "us")),
    ],
    "deletions of a repair are held, and a rejection brings the rows back": [
        *copied(rows(0, 8, "old", files=4), KEYED),
        eu.does(lose_a_file), eu.calls(), us.calls(),
        eu.holds(), us.holds(0), us.has(old(0, 8)),
        eu.decides("reject"), eu.calls(),
        eu.counts(rows_written=2), eu.reports(None),
    ],
    "rival updates without a key are held": [
        *copied(rows(0, 2)),
        eu.runs("UPDATE $t SET v = 'by eu' WHERE id = 1"), us.runs("UPDATE $t SET v = 'by us' WHERE id = 1"),
        eu.calls(), us.calls(),
        eu.holds(0), us.holds(), us.has({0: "eu", 1: "by us"}),
    ],
}

OVERTAKEN_HOLDS = {
    "updates of another site wait while their deletion is held": [
        *copied(numbered(0, 8), KEYED),
        eu.runs("DELETE FROM $t WHERE id < 6"), us.runs("UPDATE $t SET v = 'us' WHERE id < 3"), us.calls(), eu.calls(),
        us.runs("INSERT INTO $t VALUES (8, 'us')"), us.calls(), eu.calls(), us.calls(),
        us.has(old(3, 8) | dict.fromkeys([0, 1, 2, 8], "us")), eu.holds(6), eu.reports("held", without="not overwritten"),
        eu.decides("approve"), eu.calls(), us.calls(),
        *both_have(old(6, 8) | dict.fromkeys([0, 1, 2, 8], "us")),
    ],
    "updates of another site release no overwrite": [
        *copied(numbered(0, 8), KEYED),
        eu.runs(overwrite(numbered(9, 10, "new"))), us.runs("UPDATE $t SET v = 'us'"), us.calls(), eu.calls(),
        eu.runs("INSERT INTO $t VALUES (20, 'eu')"), eu.calls(), us.calls(),
        us.has(dict.fromkeys(range(8), "us")), eu.holds(8),
        eu.decides("reject"), eu.calls(), us.calls(),
        *both_have(dict.fromkeys(range(8), "us") | {20: "eu"}),
    ],
    "rows without a key that return end the hold of their deletion": [
        *deletions_held_at_us(FEED),
        eu.runs("INSERT INTO $t SELECT * FROM $t VERSION AS OF 0 WHERE id < 6"), eu.calls(),
        us.decides("reject"), us.calls(), eu.calls(),
        *both_have(old(0, 10)),
    ],
    "replacement with another column keeps the rows whose deletion is held": [
        *deletions_held_at_us(KEYED),
        eu.rebuilds(f"SELECT *, 1 AS n FROM ({numbered(7, 10)})", KEYED), eu.calls(), us.calls(),
        us.holds(7), us.sees(lambda table: table.values().keys() >= {*range(10)}),
    ],
    "reload keeps the rows whose deletion is held": [
        *deletions_held_at_us(KEYED),
        eu.rebuilds(numbered(7, 20), KEYED), eu.calls(), us.calls(),
        us.holds(7), us.sees(lambda table: table.values().keys() >= {*range(10)}),
    ],
}

VERDICTS = {
    "approval of a rebuild covers no later duplicates": [
        *copied(numbered(0, 6), KEYED),
        eu.rebuilds(numbered(0, 2), KEYED), eu.calls(), eu.decides("approve"),
        eu.runs(f"INSERT INTO $t {numbered(0, 2)}"), eu.calls(), us.calls(),
        eu.holds(), us.has(old(0, 6)),
    ],
    "approval of an overwrite covers no later one": [
        *copied(numbered(0, 6), KEYED),
        eu.runs(overwrite(numbered(0, 2))), eu.calls(), eu.decides("approve"),
        eu.runs(overwrite(numbered(0, 1, "bad"))), eu.calls(), us.calls(),
        eu.holds(), us.has(old(0, 6)),
    ],
    "rejection of a rebuild discards no later row, even in a call that only receives": [
        *copied(numbered(0, 6), KEYED),
        eu.rebuilds(numbered(0, 1), KEYED, keeps_log=True), eu.calls(), eu.decides("reject"),
        eu.runs("INSERT INTO $t VALUES (9, 'later')"), eu.calls(direction="receive"), eu.calls(), us.calls(),
        eu.holds(), eu.has({0: "old", 9: "later"}), us.has(old(0, 6)),
    ],
    "rejected overwrite is not sent, but a later row is": [
        *copied(numbered(0, 6), KEYED),
        eu.runs(overwrite(numbered(5, 7, "bad"))), eu.calls(), eu.decides("reject"),
        eu.runs("INSERT INTO $t VALUES (9, 'later')"), eu.calls(), us.calls(),
        eu.holds(0), *both_have(old(0, 6) | {9: "later"}),
    ],
    "rejected overwrite gives back the unsent edits": rejected_overwrite_of_unsent_edits(KEYED, "INSERT OVERWRITE $t"),
    "rejection of the later of two overwrites leaves the earlier": [*copied(letters("ab")), *rejected_later_overwrite("cdefghi")],
    "rejection of the later of two overwrites brings back only the row that the earlier has not seen": [
        *copied(letters("ab")),
        us.runs(f"INSERT INTO $t {letters('q')}"), us.calls(), eu.calls(),
        us.runs(f"INSERT INTO $t {letters('z')}"),
        *rejected_later_overwrite("cdefghiz"),
    ],
}

REBUILDS = {
    "rebuild with each key twice is held, and a rejection undoes it": [
        *copied(numbered(0, 4), KEYED),
        eu.rebuilds(f"{numbered(0, 4)} UNION ALL {numbered(0, 4, 'new')}", KEYED), eu.calls(), us.calls(),
        eu.counts(), eu.reports("lost 4 of 4 rows, because the key (id) of 8 rows is null or not unique"), us.has(old(0, 4)),
        eu.decides("reject"), eu.calls(),
        eu.counts(rows_written=4, rows_removed=4), *both_have(old(0, 4)),
    ],
    "replacement of rows that the rebuild has not seen is held": [
        *copied(letters("c")),
        us.runs(f"INSERT INTO $t {letters('ccc')}"), eu.rebuilds(letters("cv")), eu.calls(), us.calls(),
        eu.counts(rows_sent=1), us.counts(), us.holds(3), us.fails_check("its replacement with the table of eu"), us.has("cccc"),
    ],
    "two rebuilds are not added together": [
        *copied(letters("ab")),
        eu.rebuilds(letters("axy"), keeps_log=True), us.rebuilds(letters("axz"), keeps_log=True), eu.calls(), us.calls(),
        eu.counts(rows_sent=2, deletions_sent=1), us.counts(rows_sent=3), us.holds(0), us.has("axz"),
        eu.calls(), eu.holds(), eu.has("axy"),
    ],
    "overwrites in turn are no rivals": [
        *copied(letters("ab")),
        eu.runs(overwrite(letters("cd"))), eu.calls(), us.calls(),
        us.runs(overwrite(letters("ef"))), us.calls(),
        eu.runs(f"INSERT INTO $t {letters('g')}"), eu.calls(), us.calls(), eu.calls(),
        *both_have("efg"),
    ],
    "dynamic overwrites without partitions are rivals": [
        *copied(letters("ab")),
        eu.does(overwrite_dynamically, "ax"), us.does(overwrite_dynamically, "ax"), *[eu.calls(), us.calls()] * 2,
        *both_have("ax"),
    ],
    "rival overwrite is held if the other has become much larger": [
        *copied(letters("ab")),
        eu.runs(overwrite(letters("cdefghi"))), us.runs(overwrite(letters("xy"))), *[eu.calls(), us.calls()] * 2,
        eu.has("cdefghi"), eu.holds(0), us.has("xy"), us.holds(),
    ],
    "rebuild stays a rival after a call that only receives": [
        *copied(letters("ab")),
        us.rebuilds(letters("ax"), keeps_log=True), us.calls(direction="receive"),
        eu.rebuilds(letters("ax"), keeps_log=True), *[eu.calls(), us.calls()] * 2,
        *both_have("ax"),
    ],
}

DEFINITIONS = {
    "column with a name that MERGE reserves": reserved_by_merge("_row_dropped_", KEYED),
    "rebuild shortens no retention, and a reserved name gets no feed": [
        *copied("SELECT 1 AS id, 'old' AS __is_cdc", {"pfspark.key": "id"} | retentions(60)),
        eu.rebuilds("SELECT 1 AS id, 'old' AS __is_cdc", {"pfspark.key": "id"} | retentions(90)), eu.calls(),
        eu.runs("UPDATE $t SET __is_cdc = 'new'"), eu.calls(), us.calls(),
        us.has({1: "new"}),
        us.sees(lambda table: table.detail().properties.items() >= retentions(90).items()),
        us.sees(lambda table: "delta.enableChangeDataFeed" not in table.detail().properties),
    ],
    "later row that a generated column refuses arrives": [
        eu.does(define, DATED), eu.does(insert, 1, NOON), eu.calls(), us.calls(),
        us.sees(lambda table: has_part(table, "generationExpression")),
        eu.does(insert, 2, NIGHT), eu.calls(), us.calls(),
        us.reports(None), us.sees(lambda table: not has_part(table, "generationExpression")),
        eu.does(insert, 3, NIGHT), eu.calls(), us.calls(),
        eu.counts(rows_sent=1), us.counts(rows_written=1),
        us.sees(lambda table: table.values("day") == dict.fromkeys([1, 2, 3], date(2026, 1, 5))),
    ],
}

FURTHER_CASES = {
    "loser stays listed after a reseed without a column": superseded_loser(
        eu.runs("CREATE OR REPLACE TABLE $t USING delta AS SELECT id, v FROM $t"), eu.calls(reseed=True)
    ),
    "reserved column without a key": reserved_by_merge("_source_row_present_", FEED),
    "reserved column without a feed": reserved_by_merge("_Target_Row_Present_", {"pfspark.key": "id"}),
    "rejected overwrite gives back the unsent edits without a key": rejected_overwrite_of_unsent_edits({}, "INSERT OVERWRITE $t"),
    "rejected rebuild gives back the unsent edits":
        rejected_overwrite_of_unsent_edits(KEYED, "CREATE OR REPLACE TABLE $t USING delta AS"),
}
# fmt: on

GUARDS = UNASKED_WRITES | OVERTAKEN_HOLDS | VERDICTS | REBUILDS | DEFINITIONS | declared_stories.GUARDS
STORIES = GUARDS | FURTHER_CASES | declared_stories.FURTHER_CASES


@pytest.fixture(scope="module", params=only("small", among=["small", "large"]))
def failures(request, spark, tmp_path_factory):
    """The outcome of each selected story. The release set repeats them with thresholds under which their tables are large."""
    selected = (item.callspec.params for item in request.session.items if item.path == request.path)
    stories = {each["story"]: STORIES[each["story"]] for each in selected if each["failures"] == request.param}
    with pytest.MonkeyPatch.context() as patch, schemas(spark, tmp_path_factory.mktemp("stories"), "eu", "us") as sites:
        if request.param == "large":
            lowered_thresholds(patch, request.config)
        return play(stories, sites)


@pytest.mark.parametrize("story", only(*GUARDS, among=STORIES))
def test_story(failures, story):
    assert failures[story] is None, failures[story]
