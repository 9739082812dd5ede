"""Erasure covers all that a lake has of a table, and its check passes only on evidence. As in `test_erasure`, no file ages."""

import os
import shutil
import time
from datetime import timedelta
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from pfspark.errors import LakeError
from pfspark.maintenance import steps  # noqa: F401 - only loaded modules get the clock
from pfspark.maintenance.rounds import run_maintenance_round
from pfspark.storage.backends.local.compactor import LocalCompactor
from pfspark.storage.backends.spark.writer import SparkWriter
from pfspark.storage.delta import delta_rs
from pfspark.storage.recovery import content_files, log_files
from pfspark.sync.table.rows.row_identity import RowIdentity
from tests.support.lake_contents import in_any_file, in_bodies, without_history
from tests.support.schemas import settle
from tests.support.selection import only
from tests.tables.test_erasure import PEOPLE, day, lake_of, start_erasing

KEYS = {"t": "id", "mistake": "id"}


def create_during_outage(eu, us, **options):
    """Both sites create `t`. The table of US has another row, so its first pass over the folder of EU is held."""
    eu["t"].create(PEOPLE), us["t"].create(f"{PEOPLE} UNION ALL SELECT 100, 'only-us'")
    with eu.sites.unreachable("us"):
        eu.replicate(keys=KEYS)
    with eu.sites.unreachable("eu"):
        us.replicate(keys=KEYS)
    us.replicate(**options), eu.replicate(**options)


def pass_days(sites, *numbers, maintains=True, **options):
    for number in numbers:
        with day(number):
            for each in sites:
                each.replicate(**options)
            for each in sites if maintains else ():
                each.lake.maintain()


def stored_states(site):
    files = DeltaTable(lake_of(site) / "table_records").file_uris()
    return " ".join(each for file in files for each in pq.read_table(file)["state"].drop_null().to_pylist())


@pytest.mark.integration
@pytest.mark.data_loss
def test_rows_leave_a_superseded_folder_despite_a_wrong_clock_and_those_of_an_excluded_table_are_reported(hosts, mend):
    eu, us = hosts
    eu["mistake"].create("SELECT 1 AS id, 'secret' AS v")
    create_during_outage(eu, us, exclude="mistake")
    with day(365):
        eu.replicate(exclude="mistake")
    for each in hosts:
        each["t"].sql("DELETE FROM $t WHERE id = 3")
    pass_days(hosts, 12, maintains=False, exclude="mistake")
    with day(12):
        assert "no site replicates it" in eu.failed_check() and "mistake" not in us.failed_check()  # US has left its list
        mend(eu, "mistake", "no site replicates it", "delete")
    pass_days(hosts, 12, maintains=False, exclude="mistake")
    with day(13.1):
        eu.lake.maintain(), us.lake.maintain()
        assert [in_bodies(lake_of(each), {"name-003", "name-004", "secret"}) for each in hosts] == [{"name-004"}] * 2
        assert not eu.problems and not eu.failed_check() and us.problems.keys() == {"t"}


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_held_table_is_merged_after_a_sweep_has_deleted_its_superseded_folder(hosts):
    eu, us = hosts
    create_during_outage(eu, us)
    pass_days([us, eu], 12, maintains=False), pass_days([us], 13.1)
    assert not in_bodies(lake_of(us), {"only-us"})
    with day(13.1):
        us.decide(t="approve"), settle(us, eu)
    assert eu["t"].rows() == us["t"].rows() and len(eu["t"].rows()) == 41 and not eu.problems | us.problems


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_superseded_folder_with_the_last_copy_of_a_table_is_reported_and_stays(hosts, mend):
    eu, us = hosts
    create_during_outage(eu, us, exclude="t")
    us.drop("t")
    with day(61):
        eu.replicate(tables="t"), us.replicate(exclude="t"), eu.replicate()
        assert "no site replicates it" not in us.problems["t"]
        mend(eu, "t", "that a site has sent before", "delete")
        eu.replicate(), us.replicate(exclude="t"), eu.lake.maintain(), eu.replicate()
        assert "pfspark maintain" in eu.problems["t"]
    maintain_on(eu, 62.1, 93), pass_days([eu], 93, maintains=False)
    assert not in_bodies(lake_of(eu), {"only-us"}) and not eu.problems


@pytest.mark.exhaustive
def test_table_is_reported_only_while_no_site_is_known_to_replicate_it(hosts):
    eu, us = hosts
    start_erasing(eu, us)
    eu.replicate(exclude="t"), pass_days([eu], 4, maintains=False, exclude="t")
    assert not eu.problems
    with day(4):
        us.replicate(exclude="t")
    with day(8), eu.sites.unreachable("us"):
        eu.replicate(exclude="t")
        assert not eu.problems
    pass_days(hosts, 12, maintains=False, exclude="t")
    assert all("no site replicates it" in each.problems["t"] for each in hosts)
    with day(12):
        us.replicate(tables="t"), eu.replicate(exclude="t")
    assert not eu.problems | us.problems


@pytest.mark.exhaustive
def test_rows_that_were_written_and_deleted_under_a_wrong_clock_are_erased(hosts):
    eu, us = hosts
    start_erasing(eu, us)
    eu["t"].sql("INSERT INTO $t VALUES (100, 'misdated')")
    with day(365):
        eu.replicate()
    eu["t"].sql("DELETE FROM $t WHERE id IN (3, 100)")
    with day(369):
        eu.replicate()
    pass_days([us, eu], 0, 1.1, 2.2)
    assert [in_bodies(lake_of(each), {"misdated", "name-003", "name-004"}) for each in hosts] == [{"name-004"}] * 2
    assert "pfspark maintain" in eu.problems["t"]
    pass_days([us, eu], 10), pass_days([eu], 10, maintains=False)
    assert not eu.problems


@pytest.mark.integration
@pytest.mark.data_loss
def test_stored_problems_quote_no_row_of_a_table_without_a_key(copies):
    a, b = copies[0].in_new_folder("notes", "AB")
    a.create("SELECT '1' AS v").send(key=False), b.sync()
    b.sql("INSERT INTO $t VALUES ('quoted')")
    a.sql(*(f"ALTER TABLE $t ADD CONSTRAINT {each}" for each in ("brief CHECK (length(v) < 3)", "number CHECK (int(v) > 0)")))
    a.send(), b.sync(direction="push")
    assert "violates the constraint brief" in str(b.notices) and "CAST_INVALID_INPUT" in str(b.notices)
    assert b.sync(verify=True, direction="push")["differing"] == 1 and "v=quoted" in b.notices[0]
    assert in_any_file(a.path.with_name("lake"), ["quoted"]) == {}


@pytest.mark.exhaustive
def test_sweep_removes_the_quotes_that_an_earlier_release_has_stored(hosts, monkeypatch):
    eu, us = hosts
    start_erasing(eu, us, key=False, query="SELECT '1' AS v")
    us["t"].sql("INSERT INTO $t VALUES ('quoted')"), eu["t"].sql("ALTER TABLE $t ADD CONSTRAINT brief CHECK (length(v) < 3)")
    with monkeypatch.context() as patch:
        patch.setattr(RowIdentity, "description", "concat('a row that starts with ', v)")
        eu.replicate(), us.replicate()
    us["t"].sql("DELETE FROM $t WHERE v = 'quoted'"), us.replicate()
    assert "quoted" in stored_states(us)
    pass_days([us], 4, maintains=False)
    assert "quoted" not in stored_states(us) and us.replicate(verify=True)["t"].keys() == {"checksum"} and not us.problems


@pytest.fixture
def swept(copies):
    """A's table, whose deleted row a sweep has removed from the folder on day 12. The history is 30 days, and the limit 60."""
    a, _, _ = copies
    a.send(key="id"), a.sql("DELETE FROM $t WHERE id = 3"), a.send()
    with day(12):
        a.send()
    return a


def maintain_on(site, *numbers):
    for number in numbers:
        with day(number):
            site.lake.maintain()


def overdue_on(table, number):
    with day(number):
        table.sync()
        return "".join(each for each in table.lake.overdue(timedelta(0)) if "overdue for" in each)


@pytest.mark.integration
@pytest.mark.data_loss
def test_erasure_is_overdue_while_a_repair_has_set_a_file_aside(swept):
    content = swept.path.with_name("lake") / "content"
    first_copy = min(DeltaTable(content).file_uris(), key=os.path.getmtime)
    content_files.remove(swept.lake._context.tables, [os.path.basename(first_copy)], lambda _: None)
    maintain_on(swept, 14, 45)
    assert not overdue_on(swept, 59)
    assert f"{content}/_damaged" in overdue_on(swept, 61)
    shutil.rmtree(content / "_damaged")
    assert not overdue_on(swept, 61)


def ignoring_deletion_of(file, monkeypatch):
    """Put a file back after each VACUUM. That of Spark ends in the same way if the storage refuses to delete it."""
    copy, vacuum = shutil.copy2(file, file.parent.parent.with_name("undeletable")), LocalCompactor._vacuum

    def vacuum_and_put_back(self, name):
        has_run = vacuum(self, name)
        shutil.copy2(copy, file)
        return has_run

    monkeypatch.setattr(LocalCompactor, "_vacuum", vacuum_and_put_back)
    monkeypatch.setattr(LocalCompactor, "_fits_in_one_row_group", lambda _, name: name != "content")


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.parametrize("cause", only("undeletable", among=["undeletable", "undeletable, listed by Spark", "dated ahead"]))
def test_erasure_is_overdue_while_a_listing_shows_an_expired_file(swept, monkeypatch, caplog, cause):
    content = swept.path.with_name("lake") / "content"
    first_copy = Path(min(DeltaTable(content).file_uris(), key=os.path.getmtime))
    without_history(monkeypatch, swept.lake)
    with monkeypatch.context() as patch:
        if cause == "dated ahead":
            os.utime(first_copy, (time.time() + 86_400,) * 2)
        else:
            ignoring_deletion_of(first_copy, patch)
        if "Spark" in cause:
            patch.setattr(delta_rs, "expired_files", lambda _: None)
            patch.setattr(log_files, "expired_data_files", lambda *_: set())
        maintain_on(swept, 14, 15)
    assert first_copy.exists() and f"still has 1 expired file, such as {first_copy.name}" in caplog.text
    assert "VACUUM has not deleted" in overdue_on(swept, 61)
    if cause == "dated ahead":
        first_copy.unlink()
    maintain_on(swept, 61)
    assert not first_copy.exists() and not overdue_on(swept, 61)


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.parametrize("limit", only("exclude", among=["exclude", "sites"]))
def test_rows_of_a_table_that_was_only_passing_through_are_watched_until_they_are_erased(hosts, limit):
    """US pulls the rows together with the end of its replica, so none of its calls sees the table."""
    eu, us = hosts
    eu["t"].create(PEOPLE), eu.replicate()
    for each in hosts:
        each.declare(**{"exclude": ["t"]} if limit == "exclude" else {"tables": {"t": {"sites": ["eu"]}}})
    eu.replicate(), us.replicate()
    assert in_bodies(lake_of(us), {"name-003"}) and not us.failed_check()
    if limit == "sites":
        pass_days(hosts, 1, 12, maintains=False)
    with day(61):
        eu.replicate(), us.replicate()
        assert "pfspark maintain" in us.failed_check()
    if limit == "sites":
        maintain_on(us, 62, 93), pass_days(hosts, 93, maintains=False)
        assert not in_bodies(lake_of(us), {"name-003"}) and not us.failed_check()


@pytest.mark.exhaustive
@pytest.mark.parametrize("refused", ["VACUUM", "REORG"])
def test_erasure_is_overdue_while_a_catalog_refuses_a_statement(swept, spark, monkeypatch, refused):
    """A catalog-managed table needs a Unity Catalog server, so the statement fails here with the error that Delta has for it."""
    content, modify, vacuum = f"delta.`{swept.path.with_name('lake')}/content`", SparkWriter.modify, LocalCompactor._with_delta_rs

    def refuse(self, name, session, statement):
        if name == "content" and statement.startswith(refused):
            refusal = spark._jvm.org.apache.spark.sql.delta.DeltaErrors.operationBlockedOnCatalogManagedTable(refused)
            raise LakeError("refused") from Exception(refusal.getMessage())
        return modify(self, name, session, statement)

    monkeypatch.setattr(SparkWriter, "modify", refuse)
    if refused == "REORG":
        spark.sql(f"ALTER TABLE {content} SET TBLPROPERTIES (delta.enableDeletionVectors = true)")
    else:
        monkeypatch.setattr(
            LocalCompactor, "_with_delta_rs", lambda *given, **named: given[1] != "content" and vacuum(*given, **named)
        )
    maintain_on(swept, 14, 45)
    assert refused in overdue_on(swept, 61)
    if refused == "VACUUM":
        spark.sql(f"VACUUM {content}"), maintain_on(swept, 61)
        assert not overdue_on(swept, 61)


@pytest.mark.exhaustive
def test_other_rounds_of_maintenance_are_no_evidence(swept):
    """A repair, a large file and a change of the history each take such a round."""
    maintain_on(swept, 14)
    with day(45):
        run_maintenance_round(swept.lake._context.runner, lambda _: (None, {}))
    assert "pfspark maintain" in overdue_on(swept, 61)
    maintain_on(swept, 61)
    assert not overdue_on(swept, 61)


@pytest.mark.exhaustive
def test_erasure_is_overdue_after_maintenance_under_a_wrong_clock(swept):
    """Delta keeps the files that this maintenance has replaced until its date has come."""
    maintain_on(swept, 365, 14, 45)
    assert "clock" in overdue_on(swept, 61)
