"""Every way of rebuilding a table has the same result, and none loses or doubles rows unasked."""

import logging
import os
import shutil

import pytest

from pfspark.sync.table.life import reseeding
from tests.support.schemas import schemas, settle
from tests.support.syncs import Killed
from tests.support.table_sync import FEED, MAPPING, forget_logs, kill, session_setting

pytestmark = pytest.mark.data_loss

KEYED = FEED | {"pfspark.key": "id"}
LIMIT = {"max_delete": 2}


def numbered(first, last, value="old"):
    return f"SELECT int(id), '{value}' AS v FROM range({first}, {last}, 1, 1)"


def letters(text):
    return f"SELECT explode(split('{text}', '')) AS v"


def text_of(table):
    return "".join(v for (v,) in table.rows("v"))


def copy_all(eu, us):
    eu.replicate(), us.replicate()
    assert eu.contents() == us.contents() and not (eu.problems or us.problems)


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING and each.name.startswith("pfspark")]


@pytest.mark.exhaustive
@pytest.mark.parametrize("has_key", [True, False])
def test_each_way_sends_only_the_difference_and_prints_no_warning(hosts, has_key, caplog):
    eu, us = hosts
    properties, ways = KEYED if has_key else FEED, ("recreated", "replaced", "renamed", "overwritten", "reloaded")
    for name in ways:
        eu[name].create(numbered(0, 10), properties)
    copy_all(eu, us)
    for night in 1, 2:
        rows = f"{numbered(night, 10)} UNION ALL {numbered(10 * night, 10 * night + 1, 'new')}"
        caplog.clear()
        eu.rebuild("recreated", rows, properties), eu.rebuild("replaced", rows, properties, keeps_log=True)
        (
            eu["tmp"].create(rows, properties),
            eu.drop("renamed"),
            eu["tmp"].path.rename(eu["renamed"].path),
            forget_logs(eu["tmp"].spark),
        )
        eu["overwritten"].sql(f"INSERT OVERWRITE $t {rows}"), eu["reloaded"].sql("TRUNCATE TABLE $t", f"INSERT INTO $t {rows}")
        assert eu.replicate() == {name: {"rows_sent": 1, "deletions_sent": night} for name in ways}
        assert us.replicate() == {name: {"rows_written": 1, "rows_removed": night} for name in ways}
        assert eu.contents() == us.contents() and not (eu.problems or us.problems or warnings(caplog))
    assert all(not each["problem"] for site in hosts for each in site.lake.replicate(site.path, verify=True).values())


@pytest.mark.exhaustive
def test_chain_of_differences_serves_a_late_site_and_survives_a_kill(spark, tmp_path, monkeypatch, as_shipped):
    monkeypatch.setattr(reseeding, "MAX_INHERITED_WRITERS", 2)
    with schemas(spark, tmp_path, "eu", "us", "asia") as (eu, us, asia):
        eu["t"].create(numbered(0, 5), KEYED)
        copy_all(eu, us)
        eu.rebuild("t", numbered(1, 6), KEYED)
        with monkeypatch.context() as patch, pytest.raises(Killed):
            patch.setattr("pfspark.sync.table.applying.exchange.write", lambda *_: kill())
            eu.replicate()
        eu["t"].sql("DELETE FROM $t WHERE id = 1")
        assert eu.replicate() == {"t": {"deletions_sent": 1}}
        eu.rebuild("t", numbered(2, 7), KEYED)
        assert eu.replicate() == {"t": {"rows_sent": 1}}
        assert (us.replicate(), asia.replicate()) == ({"t": {"rows_written": 2, "rows_removed": 2}}, {"t": {"rows_written": 5}})
        asia["t"].sql("UPDATE $t SET v = 'asia' WHERE id = 2")
        eu.rebuild("t", numbered(2, 8), KEYED)
        assert eu.replicate() == {"t": {"rows_sent": 6}}
        assert (us.replicate(), asia.replicate(), asia.held()) == ({"t": {"rows_written": 6}}, {}, {"t": ["id=2"]})
        asia.decide(t="approve"), asia.replicate()
        assert eu.contents() == us.contents() == asia.contents()


@pytest.mark.exhaustive
def test_guard_counts_the_rows_that_the_copies_would_have(hosts):
    """New keys are no loss, whether or not a call sees the table while it is empty."""
    eu, us = hosts
    names = "new_keys", "reloaded", "rekeyed", "bad_join", "shrunk", "emptied"
    for name in names:
        eu[name].create(numbered(0, 6), KEYED)
    copy_all(eu, us)
    eu.rebuild("new_keys", numbered(10, 16), KEYED, keeps_log=True)
    eu["reloaded"].sql("TRUNCATE TABLE $t"), eu["shrunk"].sql(f"INSERT OVERWRITE $t {numbered(0, 1, 'bad')}")
    eu.rebuild("rekeyed", "SELECT int(id) % 2 AS id, 'old' AS v, id AS line FROM range(6)", {"pfspark.key": "id,line"})
    (
        eu.rebuild("bad_join", numbered(0, 1, "bad"), KEYED, keeps_log=True),
        eu.rebuild("emptied", f"{numbered(0, 1)} LIMIT 0", KEYED),
    )
    assert eu.replicate(**LIMIT) == {"new_keys": {"rows_sent": 6, "deletions_sent": 6}, "rekeyed": {"rows_sent": 6}}
    assert {name: len(each) for name, each in eu.held().items()} == {"reloaded": 6, "shrunk": 5, "bad_join": 1, "emptied": 1}
    assert us.replicate(**LIMIT).keys() == {"new_keys", "rekeyed"} and us["rekeyed"].rows() == eu["rekeyed"].rows()
    assert us["new_keys"].rows() == eu["new_keys"].rows() and "a rebuild that has lost 5 of 6 rows" in eu.failed_check()

    eu["reloaded"].sql(f"INSERT INTO $t {numbered(3, 9)}"), eu["emptied"].sql(f"INSERT INTO $t {numbered(1, 6)}")
    eu.decide(bad_join="approve", shrunk="approve")
    eu.replicate(**LIMIT), us.replicate(**LIMIT)
    assert eu.contents() == us.contents() and not (eu.problems or us.problems or eu.failed_check() or us.failed_check())


@pytest.mark.exhaustive
def test_held_deletions_are_not_released_by_unrelated_insertions(pair):
    a, _ = pair
    a.sql("DELETE FROM $t WHERE id > 3")
    a.sync(**LIMIT)
    a.sql(f"INSERT INTO $t {numbered(20, 40)}")
    assert a.sync(**LIMIT) == {"pulled": 20, "known": 4, "unkept": 6}
    a.sql(f"INSERT INTO $t {numbered(40, 41)}")
    assert a.sync(**LIMIT)["unkept"] == 6
    a.sql(f"INSERT INTO $t {numbered(4, 8)}")
    assert a.sync(**LIMIT) == {"deleted": 2, "known": 29}


@pytest.mark.exhaustive
def test_table_with_other_writers_is_adopted_merged_or_refused(hosts):
    eu, us = hosts
    names = "equal", "replaced", "recreated", "retyped"
    for name in names:
        eu[name].create(numbered(0, 3), KEYED)
    copy_all(eu, us)
    for name in names:
        us[name].sql("INSERT INTO $t VALUES (3, 'old')")
    us.replicate()
    eu.rebuild("equal", numbered(0, 4), KEYED), eu.rebuild("recreated", numbered(1, 3, "new"), KEYED)
    eu.rebuild("replaced", numbered(1, 3, "new"), KEYED, keeps_log=True)
    eu.rebuild("retyped", "SELECT int(id), id AS v FROM range(3)", KEYED, keeps_log=True)
    assert eu.replicate() == {"replaced": {"rows_sent": 2, "deletions_sent": 1, "rows_written": 1}} and eu["equal"].version == 0
    assert eu.problems.keys() == {"recreated", "retyped"}
    assert all(option in problem for problem in eu.problems.values() for option in ("--reseed", "--refill", "--reset"))
    assert eu.replicate(tables="recreated", refill=True, dry_run=True)["recreated"]["rows_removed"] == 2
    assert eu["recreated"].version == 0 and eu.replicate(tables=["recreated", "retyped"], refill=True) == {
        "recreated": {"rows_written": 4, "rows_removed": 2},
        "retyped": {"rows_written": 4, "rows_removed": 3, "previous_version": 1},
    }
    eu["equal"].sql("DELETE FROM $t WHERE id = 3")
    copy_all(eu, us)


@pytest.mark.exhaustive
def test_later_of_two_keyless_rebuilds_wins_in_any_order_of_calls(spark, tmp_path):
    """US rebuilds each table first. Both sites have sent `crossed` and `same` before they hear of each other."""
    with schemas(spark, tmp_path, "eu", "us", "asia") as (eu, us, asia):
        for name in "crossed", "same", "unsent", "seed":
            eu[name].create(letters("ab"))
        copy_all(eu, us), asia.replicate()
        for site in us, eu:
            for name in "crossed", "unsent":
                site[name].sql(f"INSERT OVERWRITE $t {letters('ax' + site.host[0])}")
            site.rebuild("same", letters("axx"), keeps_log=True), site.rebuild("seed", letters("ass"))
        with eu.sites.unreachable("eu"):
            us.replicate(exclude="unsent")
        with eu.sites.unreachable("us"):
            eu.replicate()
        settle(asia, us, eu, tables=["*", "unsent"])
        texts = [{name: text_of(site[name]) for name in site.contents()} for site in (eu, asia, us)]
        expected = {"crossed": "aex", "unsent": "aex", "same": "axx", "seed": "ass"}
        assert texts == [expected, expected, expected | {"crossed": "aux", "unsent": "aux"}]
        assert us.held().keys() == us.problems.keys() == {"crossed", "unsent"} and not (eu.problems or asia.problems)
        us.decide(crossed="approve", unsent="approve")
        copy_all(us, eu)


@pytest.mark.exhaustive
def test_table_is_recognized_by_its_id_whatever_the_times_of_its_files(hosts, tmp_path):
    eu, us = hosts

    def build(name, value):
        eu[name].create(numbered(0, 2, value), KEYED).sql(f"INSERT INTO $t {numbered(2, 3, value)}")
        return [eu[name].path / "_delta_log" / f"{version:020}.json" for version in (0, 1)]

    times = {name: [each.stat().st_mtime_ns for each in build(name, "old")] for name in ("same_second", "forged", "copied")}
    copy_all(eu, us)
    eu.drop("same_second"), eu.drop("forged")
    first, last = build("same_second", "new")
    os.utime(last, ns=(first.stat().st_mtime_ns,) * 2)
    for file, at in zip(build("forged", "new"), times["forged"], strict=True):
        os.utime(file, ns=(at, at))
    eu["copied"].sql("DELETE FROM $t WHERE id = 0")
    shutil.copytree(eu["copied"].path.rename(tmp_path / "elsewhere"), eu["copied"].path, copy_function=shutil.copy)
    forget_logs(eu["copied"].spark)
    assert eu.replicate() == {"same_second": {"rows_sent": 3}, "forged": {"rows_sent": 3}, "copied": {"deletions_sent": 1}}
    copy_all(eu, us)


@pytest.mark.exhaustive
def test_values_that_change_without_a_change_feed_arrive(hosts):
    """A RESTORE brings a dropped column back, and a CHAR column stops padding the values that were written as strings."""
    eu, us = hosts
    eu["restored"].create("SELECT 1 AS id, 'kept' AS note, 'old' AS v", KEYED).sql(MAPPING)
    eu["padded"].create("SELECT 1 AS id, 'a' AS v", KEYED).sql("ALTER TABLE $t SET TBLPROPERTIES (team = 'eu')")
    log = eu["padded"].path / "_delta_log"
    text = (commit := log / f"{1:020}.json").read_text()
    plain, padded = (rf"\"metadata\":{{{each}}}}}]" for each in ("", r"\"__CHAR_VARCHAR_TYPE_STRING\":\"char(3)\""))
    commit.write_text(text.replace(plain, padded))
    for file in (*log.glob("*.crc"), *log.glob(".*.crc")):
        file.unlink(missing_ok=True)
    forget_logs(eu["padded"].spark)
    copy_all(eu, us)
    assert us["padded"].rows() == [(1, "a  ")]
    eu["restored"].sql("ALTER TABLE $t DROP COLUMN note"), eu["padded"].sql("ALTER TABLE $t ALTER COLUMN v TYPE STRING")
    copy_all(eu, us)
    eu["restored"].sql("RESTORE TABLE $t TO VERSION AS OF 1")
    copy_all(eu, us)
    assert us.contents() == {"restored": [(1, "kept", "old")], "padded": [(1, "a")]}


def definition(table):
    detail = table.detail()
    properties = {name: value for name, value in detail["properties"].items() if not name.startswith("pfspark.")}
    fields = [  # SQL can empty the comment of a column, but not remove it
        (each.name, each.dataType.simpleString(), each.nullable, {"comment": ""} | each.metadata)
        for each in table.spark.table(table.name).schema
    ]
    return fields, detail["partitionColumns"], detail["clusteringColumns"], detail["description"] or None, properties


def define(site, name, text, rows):
    if site[name].path.exists():
        site.drop(name)
    site[name].sql(f"CREATE TABLE $t {text}", f"INSERT INTO $t VALUES {rows}")


@pytest.mark.exhaustive
def test_copy_follows_the_definition_of_the_source_and_keeps_its_own_settings(hosts, caplog):
    eu, us = hosts
    feed = "delta.enableChangeDataFeed = true, pfspark.key = 'id'"
    short = "delta.constraints.short = 'length(v) = 1'"
    before = {
        "relaxed": f"(id INT, v STRING NOT NULL COMMENT 'old') USING delta COMMENT 'old' TBLPROPERTIES ({feed}, {short})",
        "log": f"(id INT, v STRING) USING delta TBLPROPERTIES ({feed}, delta.appendOnly = true)",
        "widened": f"(id INT NOT NULL, v STRING) USING delta TBLPROPERTIES ({feed})",
        "repartitioned": f"(id INT, v STRING) USING delta PARTITIONED BY (v) TBLPROPERTIES ({feed})",
        "dynamic": f"(id INT, v STRING) USING delta PARTITIONED BY (v) COMMENT 'old' TBLPROPERTIES ({feed})",
        "required": f"(id INT, v STRING) USING delta TBLPROPERTIES ({feed})",
    }
    after = {
        "relaxed": (
            f"(id INT COMMENT 'new', v STRING) USING delta TBLPROPERTIES ({feed}, delta.constraints.positive = 'id > 0')",
            "(1, NULL), (2, 'long')",
        ),
        "log": (before["log"], "(1, 'z')"),
        "widened": (
            f"(id INT NOT NULL, middle DATE, empty VOID, v STRING) USING delta TBLPROPERTIES ({feed})",
            "(1, NULL, NULL, 'a')",
        ),
        "repartitioned": (f"(v STRING, id BIGINT) USING delta CLUSTER BY (id) TBLPROPERTIES ({feed})", "('', 1)"),
        "dynamic": (before["dynamic"].replace("'old'", "'new'"), "(1, 'a')"),
        "required": (f"(id INT, v INT NOT NULL) USING delta TBLPROPERTIES ({feed})", "(1, 1)"),
    }
    for name, text in before.items():
        define(eu, name, text, "(1, 'a'), (2, 'b')")
    copy_all(eu, us)
    own = {"delta.logRetentionDuration": "interval 90 days", "owner_team": "us"}
    us["relaxed"].sql("ALTER TABLE $t SET TBLPROPERTIES (delta.logRetentionDuration = 'interval 90 days', owner_team = 'us')")
    for name, (text, rows) in after.items():
        define(eu, name, text, rows)
    eu.replicate(), caplog.clear()
    with session_setting(eu["log"].spark, "spark.sql.sources.partitionOverwriteMode", "dynamic"):
        assert us.replicate()["dynamic"] == {"rows_written": 1, "rows_removed": 1}
    assert eu.contents() == us.contents() and not us.problems
    [warning] = warnings(caplog)
    assert "required was replaced without NOT NULL on v (a CHECK constraint enforces it instead)" in warning
    with pytest.raises(Exception, match="CHECK constraint"):
        us["required"].sql("INSERT INTO $t VALUES (2, NULL)")
    for name in before.keys() - {"required"}:
        *expected, properties = definition(eu[name])
        assert definition(us[name]) == (*expected, properties | (own if name == "relaxed" else {})), name

    define(eu, "required", f"(id INT, v INT) USING delta TBLPROPERTIES ({feed})", "(1, NULL)")
    us["widened"].sql("ALTER TABLE $t SET TBLPROPERTIES (delta.appendOnly = true)")
    eu.rebuild("widened", "SELECT 1 AS id", KEYED)
    eu.replicate(), us.replicate()
    us["widened"].sql(us.problems["widened"].partition("run `")[2].removesuffix("`."))
    copy_all(us, eu)


@pytest.mark.exhaustive
@pytest.mark.parametrize("point", ["overwriting.overwrite", "layout_changes.apply_layout"])
def test_killed_replacement_still_gets_its_definition(copies, point, monkeypatch, as_shipped):
    a, b = copies[0].in_new_folder("log", "AB")
    a.create(numbered(0, 2), {"delta.appendOnly": "true"}).send(key="id"), b.sync()
    a.sql("ALTER TABLE $t ADD CONSTRAINT known CHECK (id >= 0)", "INSERT INTO $t VALUES (2, 'new')")
    a.send(reseed=True)
    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(f"pfspark.sync.table.delta.{point}", lambda *_, **__: kill())
        b.sync()
    if is_written := point.endswith("apply_layout"):
        b.sql("ALTER TABLE $t ADD COLUMN extra INT")
    b.send(), a.sql("INSERT INTO $t (id, v) VALUES (3, 'later')"), a.send(), b.sync()
    assert a.rows() == b.rows() and len(b.rows()[0]) == 2 + is_written and not b.notices
    assert a.detail()["properties"].items() <= b.detail()["properties"].items()
