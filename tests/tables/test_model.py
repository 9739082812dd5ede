"""Random statements at three hosts, whose passes and rounds run in any order, with lost messages, kills and added columns.

Every value is unique. The tables must end equal, and each value must have won, be listed as a conflict, or have been replaced by
a user who could see it. With one writer, a copy must always be a state that the source has had.
"""

import itertools
import random
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from deltalake import DeltaTable

from pfspark.sync.table import compaction, encoding, records
from tests.support.hosts import THREE, Sites, declaration
from tests.support.selection import only
from tests.support.shortcuts import without_shortcuts
from tests.support.syncs import Killed, killing
from tests.support.table_sync import FEED, FOLDER, Copy

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]
KEYS = 24


def rows_of(copy):
    """Return the values by key. A column that is null counts as absent, because a site may not have it yet."""
    rows = copy.read_by_delta_rs().to_pylist() if copy.path.exists() else []
    assert len({row["id"] for row in rows}) == len(rows)
    return {row.pop("id"): frozenset(each for each in row.items() if each[1] is not None) for row in rows}


def values_of(rows):
    return {(key, dict(row)["v"]) for key, row in rows.items()}


class Users:
    """`committed` has every key and value, `replaced` those that a user has knowingly replaced, and `states` every table."""

    def __init__(self, rng):
        self.rng, self.numbers = rng, itertools.count()
        self.committed, self.replaced, self.states = set(), set(), [{}]

    def statement(self, copy, columns):
        rng, value = self.rng, f"'{copy.store} {next(self.numbers)}'"
        some = f"id IN ({', '.join(map(str, rng.sample(range(KEYS), rng.choice([2, KEYS // 3, KEYS - 2]))))})"
        selected = ", ".join(f"{value} AS {each}" for each in columns)
        new_rows = f"SELECT int(id) AS id, {selected} FROM range(0, {KEYS}, 1, 1) WHERE {some}"
        merge = "WHEN MATCHED AND t.id % 4 = 0 THEN DELETE WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
        return rng.choice(
            [
                *[f"UPDATE $t SET {', '.join(f'{each} = {value}' for each in columns)} WHERE {some}"] * 2,
                *[f"MERGE INTO $t AS t USING ({new_rows}) AS s ON t.id = s.id {merge}"] * 3,
                f"DELETE FROM $t WHERE {some} AND id % 3 = {rng.randrange(3)}",
                f"INSERT OVERWRITE $t {new_rows}",
            ]
        )

    def change(self, copy, *, adds_column, has_rivals):
        if adds_column:
            copy.sql(f"ALTER TABLE $t ADD COLUMN added_{next(self.numbers)} STRING")
        before, listed = rows_of(copy), {row[:2] for row in copy.conflicts()} if has_rivals else set()
        copy.sql(self.statement(copy, [each.name for each in DeltaTable(copy.path).schema().fields][1:]))
        self.note(after := rows_of(copy))
        changed = {key for key in {*before, *after} if before.get(key) != after.get(key)}
        self.replaced |= {each for each in values_of(before) | listed if each[0] in changed}

    def note(self, rows):
        self.committed |= values_of(rows)
        self.states.append(rows)


def killed_pass(copy, commits):
    with without_shortcuts(), pytest.MonkeyPatch.context() as patch, suppress(Killed):
        patch.setattr(copy.lake._context.tables, "hook", killing(commits))
        copy.sync()


@pytest.mark.parametrize(
    "case", only((1, 3, 2), among=[(1, 3, 2), (2, 3, 4), (3, 3, 4), (4, 1, 4)]), ids="seed {0[0]}, {0[1]} writers".format
)
def test_tables_converge_and_account_for_every_value(case, spark, tmp_path, monkeypatch):
    """In each turn, each site has one statement, one pass and one round. The second writer's table has no change feed."""
    seed, writer_count, turns = case
    users, events = Users(rng := random.Random(seed)), Counter()
    for module, name, value in (
        (encoding, "BATCH_BYTES", 400),
        (compaction, "MAX_CHANGE_SETS", 2),
        (records, "MIN_SUPERSEDED", 50),
    ):
        monkeypatch.setattr(module, name, value)
    declared = declaration(tmp_path, THREE, {FOLDER: ["PFS1", "PFS2", "PFS3"]}, backfill_timeouts_remote=["1s", "5s", "5s"])
    del declared["start"]
    with Sites(spark, declared, datetime.now(UTC)) as sites:
        copies = [Copy(sites.init(host), store, tmp_path / store) for host, [store] in THREE.items()]
        writers = copies[:writer_count]

        def checked(copy):
            assert writer_count > 1 or rows_of(copy) in users.states

        def exchange(copy):
            """Let a site pull, pass and send. Return whether its pass found nothing to do."""
            copy.lake.run(flush=True)
            counts = copy.send(key="id")
            checked(copy)
            return counts.keys() <= {"known"}

        for copy, properties in zip(writers[:2], (FEED, {}), strict=False):
            copy.create(f"SELECT int(id), 'first' AS v FROM range(0, {KEYS}, 1, 1)", properties)
        users.note(rows_of(copies[0]))
        assert [exchange(each) for each in copies] == [False, writer_count > 1, False]

        for turn in range(turns):
            actions = [*itertools.product(writers, ["statement"]), *itertools.product(copies, ["pass", "round"])]
            for copy, action in sorted(actions, key=lambda each: rng.random() - 0.4 * (each[1] == "statement")):
                # A single writer has too few statements to leave an added column to chance.
                is_fault = rng.random() < 1 / 3 or (writer_count, action, turn) == (1, "statement", 1)
                events[action, is_fault] += 1
                if action == "statement":
                    users.change(copy, adds_column=is_fault, has_rivals=writer_count > 1 and turn > 0)
                elif action == "pass":
                    killed_pass(copy, rng.randrange(2, 8)) if is_fault else copy.sync()
                    checked(copy)
                else:
                    is_fault and copy.lake.round(disconnected=[copy.store])
                    copy.lake.run(flush=True)

        for copy in writers:  # a later change reveals a lost one sooner than a status message does
            copy.lake.post(copy.store, FOLDER, b"")
        quiet = 0
        for copy in copies * 10:
            quiet = quiet + 1 if exchange(copy) else 0
            if quiet >= len(copies) and all(each["equal_everywhere"] for each in copy.lake.status_lines()):
                break
        assert all(exchange(each) for each in copies), "The sites do not come to rest."
        final, listed = rows_of(copies[0]), copies[0].conflicts()
        assert [rows_of(each) for each in copies] == [final] * 3 and copies[2].conflicts() == listed
        events["compacted"] = copies[0].lake.items("PFS1", FOLDER).where("deleted").count()
    assert users.committed - values_of(final) - users.replaced - {row[:2] for row in listed} == set()
    assert values_of(final) <= users.committed and (bool(listed) if writer_count > 1 else final == users.states[-1])
    assert events["compacted"] and all(events[action, True] for action in ("statement", "pass", "round")), events
