"""Stories of tables that the file gives local columns or one writer. `test_stories` plays them."""

from delta.tables import DeltaTable

from tests.support.shared_calls import both_have, copied, eu, us
from tests.support.table_sync import FEED
from tests.tables.test_rebuilds import KEYED, numbered


def declared(**settings):
    return [eu.declares(**settings), us.declares(**settings)]


def with_mail(first, last, kind="int"):
    return f"SELECT {kind}(id) AS id, 'old' AS v, 'mail ' || id AS mail FROM range({first}, {last}, 1, 1)"


def listed(rows, **settings):
    """The steps that copy a table whose column `mail` is local."""
    return [*declared(**{"key": "id", "columns": ["id", "v"]} | settings), *copied(with_mail(0, rows))]


def has_own(site, column, keys):
    """Check that a column has the value that was made from each of these keys, and that the table has no other row."""
    return site.sees(lambda table: table.values(column) == {each: f"{column} {each}" for each in keys})


def adds(site, column):
    return site.runs(f"ALTER TABLE $t ADD COLUMN {column} STRING", f"UPDATE $t SET {column} = '{column} ' || id")


def create_with_domain(table):
    builder = DeltaTable.create(table.spark).location(str(table.path)).addColumn("id", "INT").addColumn("v", "STRING")
    builder.addColumn("mail", "STRING").addColumn("domain", "STRING", generatedAlwaysAs="substring(mail, 3, 9)").execute()
    table.sql("INSERT INTO $t (id, v, mail) VALUES (0, 'old', 'a@first'), (1, 'old', 'b@first')")


def lose_first_files(table):
    """Delete the data files that only earlier versions have, as a VACUUM without a retention does."""
    present = {each.rpartition("/")[2] for each in table.spark.table(table.name).inputFiles()}
    for file in (each for each in table.path.glob("*.parquet") if each.name not in present):
        file.unlink()


def held_notes(rebuilt):
    return [
        *listed(4, writers=["eu"]), adds(us, "note"),
        eu.rebuilds(rebuilt), eu.calls(), us.calls(),
        eu.reports(None), us.holds(), has_own(us, "note", range(4)),
        us.decides("approve"), us.calls(),
        us.reports(None), us.sees(lambda table: table.values("note") == dict.fromkeys(range(10, 14))),
    ]  # fmt: skip


def held_stray_edit(properties):
    """EU fails after a commit, and gets the new file when it returns. A user changes a row there before US does."""
    return [
        *declared(writers=["eu"]), *copied(numbered(0, 2), properties),
        eu.runs("INSERT INTO $t VALUES (2, 'last')"), *declared(writers=["us"]),
        eu.runs("UPDATE $t SET v = 'stray' WHERE id = 0"), eu.calls(),
        eu.counts(rows_sent=1), eu.reports("users have changed 1 row here"),
        us.runs("UPDATE $t SET v = 'us' WHERE id < 2"), us.calls(), eu.calls(),
        *declared(writers=["eu"]), us.calls(), eu.calls(),
        eu.counts(), eu.holds(1), eu.reports("when this site was no writer"),
    ]  # fmt: skip


def after_stray(properties, edit):
    return [
        *declared(writers=["eu"]),
        *copied(numbered(0, 2), properties),
        eu.declares(writers=["us"]),
        edit,
        eu.declares(writers=["eu"]),
    ]


SWITCHED = {0: "us", 1: "us", 2: "last"}

# fmt: off
GUARDS = {
    "rows that come back after a rejection or a conflict have their local values": [
        *listed(6),
        eu.runs("DELETE FROM $t WHERE id < 4", "UPDATE $t SET v = 'new' WHERE id = 5"), eu.calls(),
        eu.decides("reject"), us.calls(), eu.calls(),
        eu.reports(None), has_own(eu, "mail", range(6)),
        eu.runs("DELETE FROM $t WHERE id = 0"), us.runs("UPDATE $t SET v = 'us' WHERE id = 0"),
        eu.calls(), us.calls(), eu.calls(),
        eu.reports(None), has_own(eu, "mail", range(6)),
    ],
    "rebuild with new keys is held where the rows have local values": held_notes(with_mail(10, 14)),
    "narrower list spares the column that the copy's users have written": [
        *copied(with_mail(0, 2), KEYED), adds(us, "note"), us.calls(), eu.calls(),
        *declared(key="id", columns=["id", "v"]), eu.calls(reseed=True), us.calls(),
        us.reports(None), us.sees(lambda table: table.rows() == [(0, "old", "note 0"), (1, "old", "note 1")]),
    ],
    "last commit of a former writer arrives, and a stray edit is held and keeps its time": [
        *held_stray_edit(KEYED),
        eu.decides("approve"), us.calls(), eu.calls(), us.calls(),
        eu.holds(0), *both_have(SWITCHED), us.sees(lambda table: table.conflicts() == [(0, "stray", "eu", False)]),
    ],
}

FURTHER_CASES = {
    "rows without a key that come back have their local values": [
        *declared(key=False, columns=["v"], writers=["eu"]), *copied(with_mail(0, 6)),
        eu.runs("DELETE FROM $t WHERE id < 4"), eu.calls(), eu.decides("reject"), eu.calls(),
        eu.reports(None), has_own(eu, "mail", range(6)),
    ],
    "rows that a rejected rebuild has lost have their local values": [
        *listed(6),
        eu.rebuilds(with_mail(0, 1), keeps_log=True), eu.calls(), eu.decides("reject"), eu.calls(),
        eu.reports(None), has_own(eu, "mail", range(6)),
    ],
    "rows whose deletion another site rejects have their local values": [
        *listed(8),
        eu.runs("DELETE FROM $t WHERE id < 3"), eu.calls(), eu.runs("DELETE FROM $t WHERE id < 5"), eu.calls(), us.calls(),
        us.decides("reject"), us.calls(), eu.calls(),
        eu.reports(None), has_own(eu, "mail", range(8)),
    ],
    "new row with the key of a deleted one gets no local values": [
        *listed(2),
        us.runs("DELETE FROM $t WHERE id = 0"), us.calls(), eu.calls(),
        us.runs("INSERT INTO $t VALUES (0, 'new')"), us.calls(), eu.calls(),
        eu.reports(None), eu.sees(lambda table: table.values("mail") == {0: None, 1: "mail 1"}),
    ],
    "local values that the history no longer has are a problem": [
        *listed(6),
        eu.runs("DELETE FROM $t WHERE id < 4"), eu.calls(), eu.does(lose_first_files), eu.decides("reject"), eu.calls(),
        eu.reports("4 rows came back with the defaults of its local columns (mail)"), eu.counts(rows_written=4),
    ],
    "replacement with new keys is held where the rows have local values": held_notes(with_mail(10, 14, "bigint")),
    "column that is generated from a local one stops no row": [
        *declared(key="id", columns=["id", "v", "domain"]), eu.does(create_with_domain), eu.calls(), us.calls(),
        eu.runs("UPDATE $t SET mail = 'a@second' WHERE id = 0"), us.runs("UPDATE $t SET v = 'us'"), us.calls(), eu.calls(),
        eu.sees(lambda table: table.rows() == [(0, "us", "a@second", "second"), (1, "us", "b@first", "first")]),
        eu.reports("id '0'"),
    ],
    "rejected stray edit is undone without a feed": [
        *held_stray_edit({"pfspark.key": "id"}),
        eu.decides("reject"), eu.calls(), us.calls(),
        eu.holds(0), *both_have(SWITCHED), us.sees(lambda table: table.conflicts() == []),
    ],
    "stray row without a key is held apart from the later ones, even if no call has seen it": [
        *after_stray(FEED, eu.runs("INSERT INTO $t VALUES (2, 'stray')")),
        eu.runs("INSERT INTO $t VALUES (3, 'later')"), eu.calls(),
        eu.holds(1), eu.decides("reject"), eu.runs("INSERT INTO $t VALUES (4, 'later')"), eu.calls(), us.calls(),
        *both_have({0: "old", 1: "old", 3: "later", 4: "later"}),
    ],
    "stray rebuild is held": [
        *after_stray(KEYED, eu.rebuilds(numbered(0, 2, "stray"), KEYED)), eu.calls(),
        eu.reports("when this site was no writer"), eu.decides("reject"), eu.calls(), us.calls(),
        *both_have({0: "old", 1: "old"}),
    ],
    "last commit of a former writer outlasts a call that only receives": [
        *declared(writers=["eu"]), *copied(numbered(0, 1), KEYED),
        eu.runs("INSERT INTO $t VALUES (1, 'last')"), *declared(writers=["us"]), eu.calls(direction="receive"),
        eu.reports("unsent commits from when this site was a writer", without="--refill"), eu.calls(), us.calls(),
        *both_have({0: "old", 1: "last"}),
    ],
    "new writer announces a change that it has made before following the former one's last": [
        *declared(writers=["eu"]), eu.creates(numbered(0, 1), KEYED),
        eu.runs("ALTER TABLE $t ADD CONSTRAINT small CHECK (id < 5)"), eu.calls(), us.calls(),
        eu.runs("ALTER TABLE $t ALTER COLUMN v COMMENT 'last'"), eu.calls(), *declared(writers=["us"]),
        us.runs("ALTER TABLE $t DROP CONSTRAINT small", "INSERT INTO $t VALUES (7, 'new')"), *[us.calls(), eu.calls()] * 2,
        *both_have({0: "old", 7: "new"}),
    ],
    "rejected change of keys brings the latest local values back": [
        *listed(4),
        eu.runs(f"INSERT OVERWRITE $t SELECT id, v, 'outdated' FROM ({with_mail(0, 4)})", "DELETE FROM $t"),
        eu.runs(f"INSERT INTO $t {with_mail(0, 4)}"), eu.calls(),
        eu.runs("UPDATE $t SET id = id + 10"), eu.calls(), eu.decides("reject"), eu.calls(),
        eu.sees(lambda table: table.values("mail").items() >= {(each, f"mail {each}") for each in range(4)}),
    ],
    "refill brings back the local values of rows that were deleted here and changed elsewhere": [
        *listed(2, writers=["eu"]), adds(us, "note"), us.runs("DELETE FROM $t WHERE id = 0"),
        eu.runs("UPDATE $t SET v = 'new'"), eu.calls(), us.calls(refill=True),
        us.reports(None), has_own(us, "note", range(2)),
    ],
    "rejection that cannot bring a local column back says so": [
        *listed(6),
        eu.rebuilds(numbered(0, 1), keeps_log=True), eu.calls(), eu.decides("reject"), eu.calls(),
        eu.reports("without the local columns that the rejected statement has removed (mail)"),
    ],
    "held deletion of a former writer can still be approved": [
        *declared(writers=["eu"]), *copied(numbered(0, 4), KEYED),
        eu.runs("DELETE FROM $t WHERE id < 3"), *declared(writers=["us"]), eu.calls(), eu.calls(),
        eu.holds(3), eu.decides("approve"), eu.calls(), us.calls(),
        *both_have({3: "old"}),
    ],
    "former writer follows the definition of the new one, and back": [
        *declared(writers=["us"]), us.creates(numbered(0, 1), KEYED), us.calls(), eu.calls(),
        us.runs("ALTER TABLE $t ADD CONSTRAINT small CHECK (id < 5)"), us.calls(), eu.calls(),
        *declared(writers=["eu"]),
        eu.runs("ALTER TABLE $t DROP CONSTRAINT small", "INSERT INTO $t VALUES (7, 'new')"), eu.calls(), us.calls(),
        *both_have({0: "old", 7: "new"}), *declared(writers=["us"]),
        us.runs("ALTER TABLE $t ADD CONSTRAINT small CHECK (id < 9)"), us.calls(), eu.calls(),
        eu.reports(None), eu.sees(lambda table: table.detail().properties["delta.constraints.small"] == "id < 9"),
    ],
    "local column that would refuse new rows is a problem as soon as another site may write": [
        *declared(key="id", columns=["id", "v"], writers=["eu"]),
        eu.runs("CREATE TABLE $t (id INT, v STRING, mail STRING NOT NULL) USING delta", "INSERT INTO $t VALUES (0, 'old', '@')"),
        eu.runs("ALTER TABLE $t ADD CONSTRAINT valid CHECK (mail LIKE '%@%')"), eu.calls(), us.calls(), eu.calls(),
        eu.reports(None),
        *declared(writers=["eu", "us"]), eu.calls(), eu.reports("its local column mail is NOT NULL and has no default"),
        eu.runs("ALTER TABLE $t ALTER COLUMN mail DROP NOT NULL"), eu.calls(), eu.reports("violate the constraint valid"),
        eu.runs("ALTER TABLE $t DROP CONSTRAINT valid"), eu.calls(), eu.reports(None),
    ],
}
# fmt: on
