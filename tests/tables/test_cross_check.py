"""The sites find that their tables have parted without being asked, and raise no false alarm."""

import pytest

from pfspark.sync.table.planning.plan import Plan
from tests.support.failures import arrivals
from tests.support.schemas import assert_equal_without_problems
from tests.support.table_sync import checksums, commits
from tests.tables.test_recovery import KEYED, numbered

pytestmark = pytest.mark.data_loss

WITHOUT_FEED = {"pfspark.key": "id"}


def differing(site):
    """Return the tables that differ according to the last call, which must agree with the lake's status."""
    found = {name for name, each in site.status().items() if any(one["problem"] == "differs" for one in each["problems"])}
    assert found == {name for name, each in site.problems.items() if "differs from the table of site" in each}
    return found


@pytest.mark.integration
def test_damage_that_a_pass_reads_is_not_sent_and_both_sites_report_it(hosts, tmp_path):
    eu, us = hosts
    eu["t"].create(numbered(4), WITHOUT_FEED), eu.replicate(), us.replicate()
    eu["t"].alter_file("v", "bad")
    eu["t"].sql("UPDATE $t SET v = 'new' WHERE id = 3")
    assert eu.replicate() == {"t": {"rows_sent": 1}} and "id '0'" in eu.problems["t"]
    assert us.replicate() == {"t": {"rows_written": 1}} and differing(us) == {"t"} and us["t"].values()[0] == "old"
    assert eu.replicate() == {} and differing(eu) == {"t"} and "differs" in arrivals(us)["t", "eu"]
    before = commits(tmp_path)
    assert (us.replicate(), differing(us), commits(tmp_path)) == ({}, {"t"}, before)
    eu.replicate(tables="t", refill=True), us.replicate()
    assert eu.problems == us.problems == {} and eu.contents() == us.contents()


@pytest.mark.exhaustive
@pytest.mark.parametrize("properties", [KEYED, {}], ids=["key", "no key"])
def test_pass_that_skips_a_change_is_found_and_stays_a_problem_while_the_tables_go_on(
    low_thresholds, hosts, properties, monkeypatch, mend
):
    """A planted fault moves the cursor of the copy past a change set that it has not read."""
    eu, us = hosts
    low_thresholds(MAX_CHANGE_SETS=32)  # a compaction would merge the two
    eu["t"].create(numbered(20), properties), eu.replicate(), us.replicate()
    eu["t"].sql("UPDATE $t SET v = 'skipped' WHERE id = 0"), eu.replicate()
    eu["t"].sql("INSERT INTO $t VALUES (20, 'new')"), eu.replicate()
    with monkeypatch.context() as patch:
        patch.setattr(Plan, "incoming", property(lambda plan, original=Plan.incoming.fget: original(plan)[-1:]))
        us.replicate()
    eu.replicate()
    assert differing(eu) == differing(us) == {"t"} and arrivals(eu)["t", "us"] and arrivals(us)["t", "eu"]
    eu["t"].sql("INSERT INTO $t VALUES (21, 'new')")
    assert eu.replicate() == {"t": {"rows_sent": 1}} and differing(eu) == {"t"}
    assert us.replicate() == {"t": {"rows_written": 1}} and differing(us) == {"t"}
    assert "--refill" in mend(us, "t", "differs", code=3).err
    us.replicate(tables="t", refill=True), us.replicate(verify=True)
    assert_equal_without_problems(eu, us)


@pytest.mark.exhaustive
def test_held_and_left_out_rows_and_a_new_column_raise_no_alarm(hosts):
    eu, us = hosts
    for name in "held", "spared", "invalid", "widened":
        eu[name].create(numbered(8), KEYED)
    eu.replicate(), us.replicate()
    eu["held"].sql("DELETE FROM $t WHERE id > 1"), eu["spared"].sql("DELETE FROM $t WHERE id = 0")
    eu["invalid"].sql("INSERT INTO $t VALUES (1, 'twice'), (NULL, 'null')")
    eu["widened"].sql("ALTER TABLE $t ADD COLUMN note STRING", "UPDATE $t SET note = 'eu' WHERE id = 1")
    us["widened"].sql("UPDATE $t SET v = 'us' WHERE id = 1")
    us.replicate(direction="send"), eu.replicate()
    for _ in range(2):
        (
            us.replicate(exclude="spared", max_delete=1, direction="both"),
            us.replicate(tables="spared", delete=False, direction="both"),
            eu.replicate(),
        )
        assert "differs" not in eu.failed_check() + us.failed_check()
    assert us.held().keys() == {"held"} and len(us["spared"].rows()) == 8
    ours, theirs = (checksums(each.lake) for each in hosts)
    assert len(ours) == 4 and all(each.is_comparable(theirs[folder]) for folder, each in ours.items())


@pytest.mark.exhaustive
def test_one_damaged_value_in_a_million_rows_is_reported_by_the_call_that_reads_it(hosts):
    """An append reads only its own file. An update of a table without a feed compares all rows."""
    eu, us = hosts
    eu["t"].create("SELECT id, md5(string(id)) AS v FROM range(0, 1000000, 1, 8)", WITHOUT_FEED), eu.replicate(), us.replicate()
    eu["t"].alter_file("v", "damaged", compression="zstd")
    eu["t"].sql("INSERT INTO $t VALUES (-1, 'new')")
    assert (eu.replicate(), us.replicate()) == ({"t": {"rows_sent": 1}}, {"t": {"rows_written": 1}})
    assert eu.problems == us.problems == {}
    eu["t"].sql("UPDATE $t SET v = 'newer' WHERE id = -1")
    assert eu.replicate() == {"t": {"rows_sent": 1}} and "1 row stored with other values" in eu.problems["t"]
    assert us.replicate() == {"t": {"rows_written": 1}} and differing(us) == {"t"}
    assert eu.replicate() == {} and differing(eu) == {"t"} and arrivals(eu)["t", "us"]
    assert us["t"].spark.table(us["t"].name).where("v = 'damaged'").isEmpty()
