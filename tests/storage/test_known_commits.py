"""A process takes a commit for its own append only if no other writer can have made it."""

import pyarrow as pa
import pytest

from pfspark.storage.delta.known_commits import KnownCommits

pytestmark = pytest.mark.data_loss

ROWS = pa.table({"n": [1]})


@pytest.fixture
def known():
    commits = KnownCommits()
    commits.observing(lambda: {"edits": 4})
    return commits


def append(known, rows=ROWS):
    with known.appending("edits", rows):
        pass


def test_only_new_commit_is_the_append(known):
    append(known)
    assert known.appended("edits", 4, 5) is None
    known.observing(lambda: {"edits": 5})
    assert [known.appended("edits", *versions) for versions in ((4, 5), (3, 5), (4, 6), (5, 6))] == [ROWS, None, None, None]


def test_either_of_two_new_commits_may_be_the_append(known):
    append(known)
    known.observing(lambda: {"edits": 6})
    assert [known.appended("edits", *versions) for versions in ((4, 5), (4, 6), (5, 6))] == [None] * 3


def test_lookup_that_overlaps_the_append_may_have_seen_another_writer(known):
    known.observing(lambda: append(known) or {"edits": 5})
    assert known.appended("edits", 4, 5) is None


def test_failed_or_empty_append_may_have_no_commit(known):
    append(known, ROWS.slice(0, 0))
    with pytest.raises(OSError, match="full"), known.appending("edits", ROWS):
        raise OSError("full")
    known.observing(lambda: {"edits": 5})
    assert known.appended("edits", 4, 5) is None
