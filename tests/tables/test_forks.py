"""Which change sets of one writer disagree. A chain is written as the number and the token of each link, such as `0a 1b`."""

import pytest

from pfspark.rules import change_sets
from pfspark.sync.table.change_sets import forks
from pfspark.sync.table.change_sets.manifests import Link, Manifest
from pfspark.sync.table.delta.history import Commit
from tests.support.frames import frame_of


def change_set(chain):
    links = tuple(Link(int(each[0]), each[1:]) for each in chain.split())
    return Manifest(
        id=chain, writer="A~1", previous=links[0].number, number=links[-1].number, versions=1, key=(), source="", chain=links,
        columns={"type": "struct", "fields": []}, commit=Commit(version=0, micros=0),
    )  # fmt: skip


def in_order(spark, manifests, cursor=0):
    batches = [
        ("F", each.id, each.writer, f"A:{cn}", each.id, 1, each.model_dump_json(), None, 8) for cn, each in enumerate(manifests)
    ]
    cursors = frame_of(spark, [("F", "A~1", cursor)], change_sets.CURSORS)
    rows = change_sets.in_order(frame_of(spark, batches, change_sets.BATCHES), cursors=cursors).collect()
    return [(Manifest.model_validate_json(row.manifest), row) for row in rows]


@pytest.mark.parametrize(
    ("chains", "number", "branches"),
    [
        (["0a 1b", "1b 2c", "2c 3d"], None, []),
        (["0a 1b 2c 3d", "1b 2c", "2c 3d 4e"], None, []),
        (["0a 1b", "1 2c"], None, []),
        (["0a 1b", "1b 2c", "1b 2x"], 1, [["1b 2c"], ["1b 2x"]]),
        (["0a 1b 2c", "2c 5d", "1b 3x", "3x 4y"], 1, [["0a 1b 2c", "2c 5d"], ["1b 3x", "3x 4y"]]),
        (["1b 2c", "2x 3y"], 1, [["1b 2c"], ["2x 3y"]]),
    ],
)
def test_change_sets_fork_only_where_their_chains_disagree(spark, chains, number, branches):
    rows = in_order(spark, [*map(change_set, chains)])
    beyond = [each for each, row in rows if row.fork is not None]
    assert {row.fork for _, row in rows} - {None} == {number} - {None}
    assert sorted([each.id for each in branch] for branch in forks.Fork("A~1", number, beyond).branches) == branches
    assert not any(row.is_reached or row.is_ready for _, row in rows if row.fork is not None)


@pytest.mark.parametrize(("cursor", "is_ready"), [(1, True), (3, False)])
def test_cursor_on_a_withdrawn_branch_waits_for_all_of_the_other(spark, cursor, is_ready):
    closing = change_set("1b 9z").model_copy(update={"withdrawn": ((1, 9),)})
    [(_, row)] = in_order(spark, [closing], cursor)
    assert (row.is_reached, row.is_linked, row.is_ready) == (True, False, is_ready)


def test_rewritten_change_set_keeps_the_links_that_follow_any_unknown_part():
    first, second, third = map(change_set, ("0a 1b", "1 2c", "2c 3d"))
    assert forks.joined_chain([first, second, third]) == change_set("0a 1b 2c 3d").chain
    assert forks.joined_chain([first, second.model_copy(update={"chain": ()}), third]) == third.chain
