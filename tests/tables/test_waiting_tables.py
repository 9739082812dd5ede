"""Once a schema keeps something from a site, a new table waits until it is named."""

import shutil

import pytest

from pfspark import Lake
from pfspark.errors import RefusedError, UsageError
from pfspark.lake.syncs import Syncs
from tests.support.lake_contents import in_any_file
from tests.support.table_sync import forget_logs

pytestmark = pytest.mark.data_loss

SECRET = "s3cr3t"
PEOPLE = f"SELECT 1 AS id, 'listed' AS v, '{SECRET} mail' AS mail"
SALARIES = f"SELECT 1 AS id, '{SECRET} pay' AS pay"
PUBLIC = "SELECT 1 AS id, 'public' AS name"
LISTED = {"t": {"key": "id", "columns": ["id", "v"]}}


def assert_private(*sites):
    assert not any(in_any_file(each.sites.path(each.host), {SECRET}) for each in sites)


def waiting(site):
    return {name for name, problem in site.problems.items() if "it waits until it is named" in problem}


def rename(site, old, new):
    shutil.move(site.path / old, site.path / new)
    forget_logs(site[new].spark)


@pytest.mark.integration
def test_no_copy_of_a_local_column_or_an_excluded_table_is_sent_unasked(hosts):
    eu, _ = hosts
    eu["t"].create(PEOPLE), eu["salaries"].create(SALARIES), eu["other"].create(PUBLIC), eu["early"].create(PEOPLE)
    eu.declare(tables=LISTED, include=["fact_*"])
    assert eu.replicate(exclude="salaries").keys() == {"t", "other"} and waiting(eu) == {"early"}
    t, salaries = eu["t"].name, eu["salaries"].name
    copies = {
        "backup": f"SELECT * FROM {t}",
        "subset": f"SELECT pay FROM {salaries}",
        "renamed": f"SELECT id, mail AS contact FROM {t}",
        "joined": f"SELECT id, mail || pay AS text FROM {t} JOIN {salaries} USING (id)",
    }
    for name, query in copies.items():
        eu[name].create(query)
    eu["clone"].sql(f"CREATE TABLE $t SHALLOW CLONE {salaries}")
    eu.rebuild("early", copies["renamed"]), eu["t"].sql("ALTER TABLE $t ADD COLUMN later STRING")
    eu.drop("other"), rename(eu, "t", "other"), eu["t"].create(PEOPLE)
    shutil.copytree(eu.path / "salaries", eu.path / "fact_pay")
    eu.replicate()
    assert waiting(eu) == {*copies, "clone", "early", "other", "fact_pay"} and "waits until it is named" in eu.failed_check()
    shutil.move(eu.path, eu.path.with_name("turnover"))
    with pytest.raises(RefusedError, match="was replicated through /sales"):
        eu.lake.replicate(eu.path.with_name("turnover"))
    assert in_any_file(eu.sites.path("eu"), {"listed", SECRET}).keys() == {"listed"}


@pytest.mark.exhaustive
def test_problem_ends_when_the_table_is_named_excluded_or_dropped(hosts, mend):
    eu, _ = hosts
    eu["salaries"].create(SALARIES), eu["t"].create(PUBLIC), eu.replicate(exclude="salaries")
    for name in "by_option", "by_entry", "fact_1", "excluded", "dropped":
        eu[name].create(PUBLIC)
    assert eu.replicate() == {} and len(waiting(eu)) == 5
    mend(eu, "by_option", "keeps salaries from other sites", "--table")
    mend(eu, "excluded", "keeps salaries from other sites", "--exclude", code=1)
    eu.drop("excluded"), eu.drop("dropped"), eu.replicate(tables="t")
    reported = (each["table"].rpartition("/")[2] for each in Syncs(eu.lake).tables() if each["problems"])
    assert {*reported} == {"by_entry", "fact_1"}
    eu.declare(include=["fact_*"], tables={"by_entry": {}})
    assert eu.replicate().keys() == {"by_entry", "fact_1"} and not eu.problems and not eu.failed_check()


@pytest.mark.exhaustive
def test_exclusion_by_a_pattern_lets_new_tables_start(hosts):
    eu, _ = hosts
    eu["tmp_1"].create(PUBLIC), eu.replicate(exclude="tmp_*"), rename(eu, "tmp_1", "final")
    assert eu.replicate().keys() == {"final"} and not eu.problems


@pytest.mark.integration
def test_all_tables_wait_while_a_limited_name_matches_nothing(hosts):
    eu, _ = hosts
    eu["salaries"].create(SALARIES)
    eu.lake.apply({**eu.sites.declared, "schemas": {"payroll": {"sites": ["eu"]}}})
    assert eu.replicate() == {} and "the file limits [schemas.payroll], which no site replicates" in eu.problems["salaries"]
    eu.declare(tables={"wages": {"sites": ["eu"]}}, prune=True)
    assert eu.replicate() == {} and "the excluded or limited name wages matches no table" in eu.problems["salaries"]
    assert_private(eu)


@pytest.mark.exhaustive
def test_only_the_earlier_tables_start_once_a_misspelt_option_is_lifted(hosts, mend):
    eu, _ = hosts
    eu["salaries"].create(SALARIES), eu["t"].create(PUBLIC), eu["wider"].create(f"SELECT *, 1 AS n FROM ({SALARIES})")
    assert eu.replicate(exclude="sales.salarys") == {} == eu.replicate() and waiting(eu) == {"salaries", "t", "wider"}
    eu["later"].create(PUBLIC), eu.replicate(exclude="salaries")
    mend(eu, "t", "salarys matches no table", "--table salarys")
    assert eu.replicate().keys() == {"t"} and waiting(eu) == {"later", "wider"}
    assert_private(eu)


@pytest.mark.exhaustive
def test_kept_table_stays_local_in_another_schema_and_its_schema_keeps_its_limits(hosts):
    eu, us = hosts
    eu["salaries"].create(SALARIES), eu["t"].create(PUBLIC), eu["tmp_1"].create(SALARIES)
    eu.replicate(exclude=["salaries", "tmp_*"])
    shutil.copytree(eu.path / "salaries", eu.path.with_name("hr") / "pay")
    shutil.copytree(eu.path / "tmp_1", eu.path.with_name("hr") / "backup")
    found = eu.lake.replicate(eu.path.with_name("hr"))
    assert "it is the former table salaries" in found["pay"]["problem"] and "it is new" in found["backup"]["problem"]
    eu.path = shutil.move(eu.path, eu.path.with_name("turnover"))
    assert eu.replicate(folder="/turnover").keys() == {"t"}
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_copy_waits_although_another_site_has_started_a_table_of_its_name(hosts):
    eu, us = hosts
    eu["t"].create(PEOPLE), eu.declare(tables=LISTED), us.declare(tables=LISTED), eu.replicate(), us.replicate()
    for site in hosts:
        site["backup"].create(f"SELECT * FROM {site['t'].name}")
    us.replicate(tables="backup"), eu.replicate()
    assert "it has the column mail, which the replicated table of that name lacks" in eu.problems["backup"]
    assert_private(eu, us)


@pytest.mark.integration
def test_new_field_of_a_listed_column_waits(hosts):
    eu, _ = hosts
    eu["t"].create("SELECT 1 AS id, array(named_struct('city', 'listed')) AS v"), eu.declare(tables=LISTED), eu.replicate()
    eu["t"].sql("ALTER TABLE $t ADD COLUMN v.element.street STRING")
    eu["t"].sql(f"UPDATE $t SET v = array(named_struct('city', 'listed', 'street', '{SECRET}'))")
    assert eu.replicate() == {} and "its listed column v has the new field element.street" in eu.problems["t"]
    assert_private(eu)
    assert eu.replicate(tables="t") == {"t": {"rows_sent": 1}} and not eu.problems


@pytest.mark.exhaustive
def test_neither_the_name_of_a_dropped_table_nor_a_switch_of_writers_ends_a_wait(hosts):
    eu, us = hosts
    eu["backup"].create(PUBLIC), eu["t"].create(f"SELECT 1 AS id, named_struct('city', 'listed') AS v, '{SECRET}' AS mail")
    eu.declare(tables=LISTED), eu.replicate(), eu.drop("backup"), eu.replicate(), eu.decide(backup="approve"), eu.replicate()
    eu["backup"].create(PEOPLE)
    eu["t"].sql("ALTER TABLE $t ADD COLUMN v.street STRING", f"UPDATE $t SET v.street = '{SECRET}'")
    eu.declare(tables={"t": {"writers": ["us"]}})
    assert eu.replicate() == {} and waiting(eu) == {"backup", "t"}
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_table_of_a_schema_with_fewer_sites_waits_in_another(hosts):
    eu, _ = hosts
    eu["salaries"].create(SALARIES), eu.declare(sites=["eu"]), eu.replicate()
    shutil.move(eu.path / "salaries", eu.path.with_name("public") / "pay")
    assert "it is the former table salaries" in eu.lake.replicate(eu.path.with_name("public"))["pay"]["problem"]


@pytest.mark.parametrize("pattern", ["tmp_*, hr_*", "a,b", " salaries", ""])
@pytest.mark.parametrize("option", ["exclude", "tables"])
def test_option_that_looks_like_a_list_is_refused(tmp_path, option, pattern):
    lake = Lake.create(tmp_path.as_uri(), lambda: pytest.fail("Spark is not needed"))
    with lake, pytest.raises(UsageError, match="Give each pattern separately"):
        lake.replicate("sales", **{option: [pattern]})
