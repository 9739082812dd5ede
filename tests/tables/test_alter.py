"""A copy follows the ALTER statements of its source, and a table that refuses a row still sends its own edits."""

import pytest
from deltalake import DeltaTable
from pyspark.errors import AnalysisException

from pfspark.errors import RefusedError
from pfspark.lake.syncs import Syncs
from pfspark.spark import connect
from pfspark.sync.table.applying import altering, compaction
from tests.support import golden_schemas
from tests.support.golden_schemas import golden_schema
from tests.support.golden_tables import unpack
from tests.support.syncs import Killed
from tests.support.table_sync import OLD, at_write, commits, kill
from tests.tables.test_rebuilds import KEYED, copy_all, numbered

pytestmark = pytest.mark.data_loss

PREFIX = "delta.constraints."
DEFAULTS = "TBLPROPERTIES (delta.enableChangeDataFeed = true, delta.feature.allowColumnDefaults = 'supported')"


def alter(table, *clauses):
    table.sql(*(f"ALTER TABLE $t {each}" for each in clauses))


def checks(table):
    properties = table.detail()["properties"]
    return {name.removeprefix(PREFIX): sql.replace(" ", "") for name, sql in properties.items() if name.startswith(PREFIX)}


def of_columns(table, key):
    return {each.name: each.metadata[key] for each in table.spark.table(table.name).schema if each.metadata.get(key)}


@pytest.mark.integration
def test_constraints_follow_around_the_rows_and_a_refused_row_stops_no_edit(hosts, mend, tmp_path, monkeypatch):
    eu, us = hosts
    alter(eu["t"].create(numbered(0, 2), KEYED), "ADD CONSTRAINT short CHECK (length(v) < 4)")
    copy_all(eu, us)
    eu["t"].sql("ALTER TABLE $t DROP CONSTRAINT short", "UPDATE $t SET v = 'too long'")
    alter(eu["t"], "ADD CONSTRAINT changed CHECK (v != 'old')", "ALTER COLUMN v COMMENT 'text'")
    alter(us["t"], "ADD CONSTRAINT own CHECK (id != 0 OR v = 'old')"), us["t"].sql("INSERT INTO $t VALUES (3, 'us')")
    eu.replicate()
    assert us.replicate() == {"t": {"rows_sent": 1}} and us["t"].values() == {0: "old", 1: "old", 3: "us"}
    mend(us, "t", '{"id":0} violates the constraint own')
    assert (us.replicate(), us.problems) == ({"t": {"rows_written": 2}}, {})
    assert (checks(us["t"]), of_columns(us["t"], "comment")) == ({"changed": "v!='old'"}, {"v": "text"})

    statements, describe_all = [], connect.describe_all
    monkeypatch.setattr(connect, "describe_all", lambda *args: statements.extend(args[1]) or describe_all(*args))
    before = commits(tmp_path)
    assert (us.replicate(), commits(tmp_path), len(statements)) == ({}, before, 1)
    assert eu.replicate() == {"t": {"rows_written": 1}} and eu.contents() == us.contents()


@pytest.mark.exhaustive
def test_all_parts_follow_without_rows_and_those_of_local_users_stay(copies, tmp_path):
    """C joins later. A announces its first statements only after a pass that receives."""
    a, b, c = copies[0].in_new_folder("parts", "ABC")
    columns = "id INT COMMENT 'key', v STRING NOT NULL COMMENT 'old', n INT DEFAULT 1, m INT DEFAULT 2"
    a.sql(f"CREATE TABLE $t ({columns}) USING delta COMMENT 'old' {DEFAULTS}", "INSERT INTO $t (id, v) VALUES (1, 'a')")
    alter(a, "ADD CONSTRAINT changed CHECK (id < 5)", "ADD CONSTRAINT removed CHECK (id < 6)")
    a.send(key="id"), b.sync()
    alter(b, "ALTER COLUMN id COMMENT 'local'", "DROP CONSTRAINT removed", "ADD CONSTRAINT own CHECK (id < 7)")
    b.send()
    alter(a, "DROP CONSTRAINT changed", "ADD CONSTRAINT changed CHECK (id < 9)", "ALTER COLUMN v DROP NOT NULL")
    alter(a, "ALTER COLUMN id COMMENT 'new'", "ALTER COLUMN v COMMENT ''", "SET TBLPROPERTIES (comment = 'new')")
    alter(a, "ALTER COLUMN n DROP DEFAULT", "ALTER COLUMN m SET DEFAULT 3", "SET TBLPROPERTIES (delta.checkpointInterval = 7)")
    a.sync(direction="push"), a.send()
    version = b.version
    assert b.sync(dry_run=True) == b.sync(direction="pull") == {"known": 1} and b.version == version
    assert (b.send(), c.sync()) == ({"known": 1}, {"pushed": 1})
    assert checks(a) == checks(c) == {"changed": "id<9", "removed": "id<6"} and checks(b) == {"changed": "id<9", "own": "id<7"}
    assert (of_columns(b, "comment"), of_columns(b, "CURRENT_DEFAULT")) == ({"id": "local"}, {"m": "3"})
    assert b.detail()["description"] == "new" and "delta.checkpointInterval" not in b.detail()["properties"]
    before = commits(tmp_path)
    assert [each.sync() for each in (a, b, c)] == [{"known": 1}] * 3 and commits(tmp_path) == before

    alter(a, "ALTER COLUMN v COMMENT 'again'", "ADD COLUMN note STRING COMMENT 'added'")
    a.sql("INSERT INTO $t (id, v) VALUES (2, NULL)")
    alter(a, "ADD CONSTRAINT calls CHECK (reflect('java.lang.Math', 'abs', id) IS NOT NULL)"), a.send()
    assert b.sync() == {"pushed": 1, "known": 1, "unkept": 1} and "without the constraint calls" in b.notices[0]
    assert of_columns(b, "comment") == {"id": "local", "v": "again", "note": "added"} and "calls" not in checks(b)
    assert b.sync() == {"known": 2} and a.rows() == b.rows()


@pytest.mark.exhaustive
def test_killed_statements_are_not_taken_for_those_of_a_user(copies, monkeypatch, as_shipped):
    a, b, c = copies

    def redefine(limit):
        alter(a, "DROP CONSTRAINT IF EXISTS small", f"ADD CONSTRAINT small CHECK (id < {limit})"), a.send(key="id")

    def kill_at(table, module, function):
        with monkeypatch.context() as patch, pytest.raises(Killed):
            patch.setattr(module, function, lambda *_: kill())
            table.sync()

    redefine(20), b.sync()
    with pytest.raises(Killed):
        c.sync(progress=at_write(kill))
    redefine(30), kill_at(b, altering, "add_parts")
    assert checks(b) == {} and c.sync() == {"pushed": 10} and checks(c) == {"small": "id<30"}
    redefine(20), kill_at(b, altering, "store_altered")
    assert checks(b) == {"small": "id<20"}
    alter(b, "ADD CONSTRAINT own CHECK (id < 50)"), redefine(40)
    assert b.sync() == {"known": 10} and checks(b) == {"small": "id<40", "own": "id<50"}


@pytest.mark.exhaustive
def test_change_that_a_copy_refuses_is_reported_while_the_rows_go_on(pair, spark, paste, tmp_path, monkeypatch):
    a, b = pair
    b.sql("INSERT INTO $t VALUES (-1, 'b')")
    alter(a, "ADD CONSTRAINT known CHECK (id >= 0)"), a.sql("INSERT INTO $t VALUES (10, 'a')"), a.send()
    assert b.send() == {"pulled": 1, "pushed": 1, "known": 10, "unkept": 1}
    [notice], before = b.notices, commits(tmp_path)
    assert '{"id":-1} violates the constraint known' in notice
    assert (b.sync(), b.notices, commits(tmp_path)) == ({"known": 12, "unkept": 1}, [notice], before)
    b.sql("DELETE FROM $t WHERE id < 0"), paste(f"{notice}."), b.lake.run(flush=True)
    assert checks(b) == checks(a) and a.sync() == {"known": 11}

    alter(a, "DROP CONSTRAINT known"), a.sql("INSERT INTO $t VALUES (11, 'a')"), a.send()
    sql = type(spark).sql

    def refusing(self, text, *arguments, **named):
        if text.startswith("ALTER TABLE"):
            raise AnalysisException("PERMISSION_DENIED: User is not an owner of the table.")
        return sql(self, text, *arguments, **named)

    with monkeypatch.context() as patch:
        patch.setattr(type(spark), "sql", refusing)
        assert b.sync() == {"pushed": 1, "known": 11, "unkept": 1} and "PERMISSION_DENIED" in b.notices[0]
    paste(f"{b.notices[0]}.")
    assert b.sync() == {"known": 12} and checks(b) == {}


@pytest.mark.exhaustive
def test_source_announces_after_a_compaction_a_concurrent_statement_and_a_refill(copies, monkeypatch):
    """A user has created C's table, which therefore keeps its definition."""
    a, b, c = copies
    c.sql("CREATE TABLE $t (id INT, v STRING) USING delta")
    a.send(key="id"), b.sync(), c.sync()
    monkeypatch.setattr(compaction, "MAX_CHANGE_SETS", 2)
    alter(a, "ADD CONSTRAINT compacted CHECK (id < 20)"), a.send()
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1"), a.send()
    assert len(a.batches()) == 2
    b.sql("UPDATE $t SET v = 'b' WHERE id = 2"), b.send()
    assert checks(b).keys() == {"compacted"}
    a.sync(progress=at_write(lambda: alter(a, "ADD CONSTRAINT concurrent CHECK (id < 30)"), after=True)), a.send(), b.sync()
    assert checks(b).keys() == {"compacted", "concurrent"}
    a.sync(refill=True), alter(a, "DROP CONSTRAINT compacted"), a.send(), b.sync(), c.sync()
    assert (checks(b).keys(), checks(c)) == ({"concurrent"}, {}) and a.values() == b.values() == c.values()


@pytest.mark.exhaustive
@pytest.mark.parametrize("key", ["id", False])
def test_edits_are_sent_once_while_a_generated_column_refuses_a_row(copies, key):
    """Only the write itself finds that violation, after the pass has sent."""
    a, b = copies[0].in_new_folder("generated", "AB")
    b.sql("CREATE TABLE $t (id INT, twice INT GENERATED ALWAYS AS (id * 2)) USING delta")
    a.create("VALUES (1, 2), (2, 4) AS rows(id, twice)").send(key=key), b.sync()
    a.sql("INSERT INTO $t VALUES (3, 7), (4, 8)"), a.send()
    for statement, counts in ("INSERT INTO $t (id) VALUES (5)", {"pushed": 1}), ("DELETE FROM $t WHERE id = 1", {"expunged": 1}):
        b.sql(statement)
        with pytest.raises(RefusedError, match="of the generated column twice"):
            b.sync()
        b.lake.run(flush=True)
        assert a.sync().items() >= counts.items() and (4, 8) not in b.rows()
    a.sql("UPDATE $t SET twice = 6 WHERE id = 3"), a.send()
    assert (b.send(), a.sync()) == ({"pushed": 2, "known": 2}, {"known": 4})
    assert a.rows() == b.rows() == [(2, 4), (3, 6), (4, 8), (5, 10)]


@pytest.mark.exhaustive
def test_received_deletions_stay_held_while_a_row_is_refused(pair):
    a, b = pair
    alter(b, "ADD CONSTRAINT own CHECK (id < 20)")
    a.sql("DELETE FROM $t WHERE id > 1"), a.send(), b.sync(max_delete=2)
    listed = [*Syncs(b.lake).held()]
    a.sql("INSERT INTO $t VALUES (20, 'a')"), a.send(), b.sql("UPDATE $t SET v = 'b' WHERE id = 0")
    with pytest.raises(RefusedError, match="violates the constraint own"):
        b.sync(max_delete=2)
    assert len(listed) == 8 and [*Syncs(b.lake).held()] == listed and b.values() == OLD | {0: "b"}


@pytest.mark.exhaustive
def test_copy_of_an_earlier_release_follows(spark, tmp_path):
    unpack(tmp_path, golden_schemas.ARCHIVE)
    with golden_schema(spark, tmp_path, "eu") as eu, golden_schema(spark, tmp_path, "us") as us:
        eu.sql("ALTER TABLE $s.products ALTER COLUMN price DROP NOT NULL", "INSERT INTO $s.products VALUES ('free', NULL)")
        eu.replicate(tables="products"), us.replicate(tables="products")
        assert not us.problems and eu.contents()["products"] == us.contents()["products"]


@pytest.mark.exhaustive
def test_constraint_that_another_engine_has_spaced_differently_follows(pair):
    a, b = pair
    DeltaTable(a.path).alter.add_constraint({"short": "id IN (0,1,2,3,4,5,6,7,8,9)"})
    a.send(), b.sync()
    assert checks(a) == checks(b) and a.detail()["properties"][f"{PREFIX}short"] != b.detail()["properties"][f"{PREFIX}short"]
    version = b.version
    alter(a, "ALTER COLUMN v COMMENT 'text'"), a.send(), b.sync()
    assert b.version == version + 1
    a.sql("ALTER TABLE $t DROP CONSTRAINT short", "INSERT INTO $t VALUES (10, 'new')"), a.send()
    assert b.sync() == {"pushed": 1, "known": 10} and checks(b) == {}
