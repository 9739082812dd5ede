"""Changes of the schema, and rows that a table refuses."""

import re

import pytest
from pyspark.sql.types import StructType

from pfspark.errors import RefusedError
from pfspark.sync.table.rows import columns
from tests.support.table_sync import MAPPING, Copy, commits
from tests.support.thresholds import at_any_size

pytestmark = pytest.mark.data_loss


def refusal(copy, root, *, notes_rebuild=False, **options):
    """Return the message of a pass that is refused, and stores only the health of the sync and any unsent rebuild."""
    before = commits(root)
    with pytest.raises(RefusedError) as raised:
        copy.sync(**options)
    others = sorted(file.parents[1].name for file in commits(root) ^ before)
    noted = ["table_records"] if notes_rebuild else []
    assert others in (noted, ["imap_mapping", *noted])
    return str(raised.value)


@pytest.mark.integration
@at_any_size
def test_added_and_widened_columns_arrive_and_a_dropped_one_is_refused(pair, tmp_path):
    """B's edit of row 1 wins, but B lacks the new column and so cannot erase its value."""
    a, b = pair
    a.sql("ALTER TABLE $t SET TBLPROPERTIES (delta.enableTypeWidening = true)", "ALTER TABLE $t ALTER COLUMN id TYPE BIGINT")
    a.sql(
        "ALTER TABLE $t ADD COLUMN price INT FIRST",
        f"INSERT INTO $t VALUES (7, {2**40}, 'wide')",
        "UPDATE $t SET price = 5 WHERE id = 1",
    )
    b.sql("UPDATE $t SET v = 'b' WHERE id = 1")
    assert a.send() == {"pulled": 2, "known": 9}
    assert b.send() == {"pulled": 1, "known": 9, "unkept": 2}
    b.sql(*b.notices[0].partition("run `")[2].removesuffix("`").split("; "))
    assert (b.sync(), a.sync()) == ({"pushed": 2, "known": 9, "conflicts": 1}, {"pushed": 1, "known": 10, "conflicts": 1})
    assert a.rows("id", "v", "price") == b.rows() and {(1, "b", 5), (2**40, "wide", 7), (2, "old", None)} < {*b.rows()}

    b.sql(MAPPING, "ALTER TABLE $t DROP COLUMN price")
    assert "column price was dropped or renamed" in refusal(b, tmp_path)


@pytest.mark.exhaustive
def test_each_refusal_has_a_remedy_that_works(pair, tmp_path):
    a, b = pair
    for statements, cause in (
        (["ALTER TABLE $t RENAME COLUMN v TO w"], "column v was dropped or renamed"),
        (["ALTER TABLE $t DROP COLUMN v", "ALTER TABLE $t ADD COLUMN v STRING"], "column v was dropped"),
        (["CREATE OR REPLACE TABLE $t USING delta AS SELECT 1 AS id, 2 AS v"], "column v has the types INT and STRING"),
    ):
        a.sql(MAPPING, *statements)
        message = refusal(a, tmp_path, notes_rebuild="REPLACE" in statements[0], delete=False)
        assert cause in message
        a.sql(re.search(r"`(RESTORE .* \d+)`", message)[1])
        assert a.sync() == {"known": 10}

    b.sql("ALTER TABLE $t ADD CONSTRAINT short CHECK (length(v) < 5)", "UPDATE $t SET v = 'b' WHERE id = 2")
    a.sql("UPDATE $t SET v = 'too long' WHERE id = 1")
    a.send()
    with pytest.raises(RefusedError, match=re.escape('the row with the key {"id":1} violates the constraint short')):
        b.sync()
    assert "violates the constraint short" in refusal(b, tmp_path)
    a.sql("UPDATE $t SET v = 'fits' WHERE id = 1")
    a.send()
    assert b.send() == {"pushed": 1, "known": 9}

    assert a.sync() == {"pushed": 1, "known": 9}
    a.lake.folder_create("A", "/New", ["A", "B"])
    b.sql("ALTER TABLE $t DROP CONSTRAINT short")
    for each in (a, b):
        each.sql(MAPPING, "ALTER TABLE $t RENAME COLUMN v TO w")
        each.folder = "/New"
    assert (a.send(key="id"), b.sync()) == ({"pulled": 10}, {"known": 10})


@pytest.mark.exhaustive
def test_columns_match_in_any_order_and_case_and_follow_where_delta_allows(copies, tmp_path):
    a, b, _ = copies
    a = Copy(a.lake, "A", tmp_path / "nested")
    a.sql(
        "CREATE TABLE $t (id INT, code CHAR(3), s STRUCT<x: INT, y: ARRAY<FLOAT>>) USING delta",
        "INSERT INTO $t VALUES (1, 'a', (1, array(0.1))), (2, 'b', NULL)",
    )
    b.sql(
        "CREATE TABLE $t (S STRUCT<Y: ARRAY<FLOAT>, X: INT>, Code CHAR(3), ID INT) USING delta",
        "ALTER TABLE $t SET TBLPROPERTIES (delta.enableTypeWidening = true)",
        "INSERT INTO $t VALUES ((array(0.1), 1), 'a', 1)",
    )
    assert (a.send(key=["id", "code"]), b.sync()) == ({"pulled": 2}, {"known": 1, "pushed": 1})
    a.sql(
        "ALTER TABLE $t SET TBLPROPERTIES (delta.enableTypeWidening = true)",
        "ALTER TABLE $t ALTER COLUMN s.y.element TYPE DOUBLE",
    )
    a.sql("ALTER TABLE $t ADD COLUMN s.z STRING")
    assert (a.send(), b.sync(), b.sync(full=True)) == ({"known": 2}, {"known": 2}, {"known": 2})
    b.sql("UPDATE $t SET s = named_struct('y', array(1e300), 'x', 2, 'z', 'new') WHERE id = 2")
    b.send(), a.sync()
    names = "id", "code", "s.x", "s.y", "s.z"
    assert a.rows(*names) == b.rows(*names) and a.rows(*names)[1] == (2, "b  ", 2, [1e300], "new")


@pytest.mark.parametrize(
    ("first", "second", "common"),
    [
        ("tinyint", "bigint", "BIGINT"), ("int", "double", "DOUBLE"), ("float", "double", "DOUBLE"),
        ("date", "timestamp_ntz", "TIMESTAMP_NTZ"), ("int", "decimal(5,2)", "DECIMAL(12,2)"),
        ("decimal(12,2)", "decimal(12,4)", "DECIMAL(14,4)"),
        ("map<int,array<float>>", "map<bigint,array<double>>", "MAP<BIGINT, ARRAY<DOUBLE>>"),
        ("bigint", "double", None), ("int", "float", None), ("decimal(38,0)", "decimal(38,1)", None), ("date", "timestamp", None),
        ("int", "string", None), ("array<int>", "int", None),
    ],
)  # fmt: skip
def test_types_combine_only_without_loss(first, second, common, spark):
    for pair in (first, second), (second, first):
        schemas = [StructType.fromDDL(f"c {each}") for each in pair]
        if common is None:
            with pytest.raises(columns.IncompatibleError, match="column c has the types"):
                columns.combined(*schemas)
        else:
            assert columns.sql_type(columns.combined(*schemas)["c"].dataType) == common


def test_stored_schema_cannot_load_code():
    code = {"type": "udt", "pyClass": "this.Module", "sqlType": "string"}
    field = {"name": "c", "nullable": True, "metadata": {}, "type": {"type": "array", "containsNull": True, "elementType": code}}
    with pytest.raises(ValueError, match="user-defined type"):
        columns.parsed({"type": "struct", "fields": [field]})
