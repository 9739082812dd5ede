"""Which change sets of one writer disagree. A chain is written as the number and the token of each link, such as `0a 1b`."""

import pytest

from pfspark.sync.table.change_sets import forks
from pfspark.sync.table.change_sets.manifests import Link, Manifest
from pfspark.sync.table.delta.history import Commit


def change_set(chain):
    links = tuple(Link(int(each[0]), each[1:]) for each in chain.split())
    return Manifest(
        id=chain, writer="A~1", previous=links[0].number, number=links[-1].number, versions=1, key=(), source="", chain=links,
        columns={"type": "struct", "fields": []}, commit=Commit(version=0, micros=0),
    )  # fmt: skip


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
def test_change_sets_fork_only_where_their_chains_disagree(chains, number, branches):
    found = forks.find_forks(map(change_set, chains))
    assert [each.number for each in found] == ([] if number is None else [number])
    assert sorted([each.id for each in branch] for fork in found for branch in fork.branches) == branches


def test_rewritten_change_set_keeps_the_links_that_follow_any_unknown_part():
    first, second, third = map(change_set, ("0a 1b", "1 2c", "2c 3d"))
    assert forks.joined_chain([first, second, third]) == change_set("0a 1b 2c 3d").chain
    assert forks.joined_chain([first, second.model_copy(update={"chain": ()}), third]) == third.chain
