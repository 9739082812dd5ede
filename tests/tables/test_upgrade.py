"""Today's code continues a table that the first release with a table sync has replicated, also beside that release.

In `golden_tables`, row 0 has a conflict, row 1 is deleted, and B has added a column. B's last pass has sent row 4, which A has
not pulled. That pass was killed after it had written rows 3 and 6. A has not sent its edit of row 5.
"""

import json
import shutil
import subprocess
from contextlib import contextmanager

import pytest

from pfspark.lake.syncs import Syncs
from tests.support import golden_tables, processes
from tests.support.golden_tables import RELEASE, golden_host, unpack
from tests.support.syncs import held, problems
from tests.support.table_sync import commits

pytestmark = pytest.mark.data_loss
MERGED = {0: "wins", 2: "wins", 3: "unconfirmed", 4: "not pulled", 5: "not sent", 6: "unconfirmed", 7: "old", 8: "old"}
CONFLICTS = [(0, "loses", "PFS1", False)]
EARLIER_HOST = """
import json, os, runpy, sys
from pathlib import Path

import pfspark
from pfspark.errors import RefusedError
from pfspark.spark.session import open_session

assert Path(pfspark.__file__).is_relative_to(os.getcwd())
with runpy.run_path(sys.argv[1])["golden_host"](open_session(), Path(sys.argv[2]), "paris") as copy:
    for line in sys.stdin:
        copy.sql(*json.loads(line))
        copy.lake.run(flush=True)
        try:
            result = copy.send()
        except RefusedError as error:
            result = str(error)
        print(json.dumps(result), flush=True)
"""


def rows(spark, path):
    """Return the rows as text, because Python has no such dates, and NaN differs from itself."""
    return sorted(text for (text,) in spark.sql(f"SELECT string(struct(*)) FROM delta.`{path}`").collect())


@pytest.mark.integration
def test_table_of_an_earlier_release_goes_on_and_sends_nothing_twice(spark, tmp_path):
    """Row 6 would become a conflict if B's edit were not known to follow the unconfirmed write."""
    unpack(tmp_path)
    with golden_host(spark, tmp_path, "redmond") as a, golden_host(spark, tmp_path, "paris") as b:
        b.sql("UPDATE $t SET v = 'upgraded' WHERE id = 6")
        assert b.send() == {"pulled": 1, "known": 7}
        a.lake.run(flush=True)
        assert a.send() == {"pulled": 1, "pushed": 2, "known": 5}
        b.lake.run(flush=True)
        assert b.sync(full=True) == {"pushed": 1, "known": 7}
        assert a.values() == MERGED | {6: "upgraded"} and rows(spark, a.path) == rows(spark, b.path)
        assert a.conflicts() == b.conflicts() == CONFLICTS
        before = commits(tmp_path)
        assert (a.sync(), b.sync(), commits(tmp_path)) == ({"known": 8}, {"known": 8}, before)


@pytest.fixture
def earlier_release(tmp_path_factory):
    """The directory with the code of `RELEASE`."""
    if not shutil.which("git") or subprocess.run(["git", "cat-file", "-e", RELEASE], cwd=processes.ROOT).returncode:
        pytest.skip(f"This checkout does not have the commit {RELEASE}.")
    directory = tmp_path_factory.mktemp("release")
    subprocess.run(["git", "archive", "--output", directory / "code.zip", RELEASE], cwd=processes.ROOT, check=True)
    shutil.unpack_archive(directory / "code.zip", directory)
    return directory


@contextmanager
def earlier_host(release, root):
    """Yield a function with which B runs statements, pulls, makes a pass and sends. It returns the counts or the refusal.

    B has a JVM of its own, because the Python workers of a shared one would import today's code.
    """
    launcher = ["env", "-C", str(release), f"PYTHONPATH={release}", "PFSPARK_MEMORY=2g"]
    child = processes.start_python(EARLIER_HOST, golden_tables.__file__, str(root), launcher=launcher)

    def exchange(*statements):
        print(json.dumps(statements), file=child.stdin, flush=True)
        return json.loads(child.stdout.readline())

    try:
        yield exchange
        child.stdin.close()
        assert child.wait(120) == 0
    finally:
        processes.kill(child)


@pytest.mark.exhaustive
def test_earlier_release_applies_change_sets_of_today_and_refuses_a_reseed(spark, earlier_release, tmp_path):
    unpack(tmp_path)
    table_of_b = tmp_path / "paris_table"
    with earlier_host(earlier_release, tmp_path) as b_exchanges, golden_host(spark, tmp_path, "redmond") as a:

        def a_exchanges(*statements, **options):
            a.sql(*statements)
            a.lake.run(flush=True)
            return a.send(**options)

        statements = "ALTER TABLE $t ADD COLUMN amount INT", "UPDATE $t SET amount = 7 WHERE id = 7"
        assert a_exchanges(*statements) == {"pulled": 2, "pushed": 1, "known": 5}
        assert b_exchanges("UPDATE $t SET v = 'earlier' WHERE id = 8") == {"pulled": 1, "pushed": 2, "known": 5}

        # A's next change set has no version. It only announces the held deletions.
        batches = len(a.batches())
        assert a_exchanges("DELETE FROM $t WHERE id BETWEEN 2 AND 6", max_delete=1) == {"pushed": 1, "known": 2, "unkept": 5}
        assert len(a.batches()) == batches + 2 and problems(a.lake) == {"held": 5}
        before = commits(table_of_b)
        assert (b_exchanges(), commits(table_of_b)) == ({"known": 8}, before)
        Syncs(a.lake).approve(held(a.lake, a.store)[0])
        assert a_exchanges(max_delete=1) == {"deleted": 5, "known": 3}
        assert b_exchanges() == {"expunged": 5, "known": 3}
        assert a.values() == {0: "wins", 7: "old", 8: "earlier"} and rows(spark, a.path) == rows(spark, table_of_b)
        assert a.conflicts() == CONFLICTS

        before = commits(table_of_b)
        assert a_exchanges("DELETE FROM $t WHERE id = 0", "UPDATE $t SET v = 'reseeded'", reseed=True) == {"pulled": 2}
        assert "cannot be read here. Upgrade pfspark" in b_exchanges() and commits(table_of_b) == before

    with golden_host(spark, tmp_path, "paris") as b:  # the upgrade is the remedy
        assert b.sync() == {"pushed": 2} and rows(spark, b.path) == rows(spark, a.path)
