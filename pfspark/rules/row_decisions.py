"""What the sync of a table sends, writes and records for each key.

A key's record has the `hash` of the row that the table had when it last agreed with a version. If the table has another row now,
a user has edited it. That edit becomes a version which supersedes what the table had `seen`, and so competes with any that have
arrived since. If the winner then differs from the table's row, it is written. `row_versions` describes the other columns.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, StrEnum, auto

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.table import ROW_VERSION
from pfspark.rules import predecessors, row_versions
from pfspark.rules.row_versions import or_empty, or_null
from pfspark.spark.graph.dag import rule

NULL_KEY = ""
"""Stands for all keys that have a null column."""
ROWS = "key string, hash bigint"
CHANGED = "key string, commit_cn bigint, commit_at timestamp, hash_before bigint, hash_after bigint"
"""A key to compare. If the change feed lists it, it has its last commit, and the hashes that the feed claims for its row."""
REFUSED = "key string, refusal string"
"""A key whose winner the table cannot take, with the `RowAction` that says why. Or one whose row is too large to be sent, with
`Edit.OVERSIZED`, a space and its size in bytes."""
SETTINGS = "writer string, floor bigint, number bigint, latest_at timestamp, resend_above bigint"
"""The pass's writer, which numbers its versions above `floor` and up to `number`. `latest_at` is the time of the table's last
change. If the folder has lost versions of this writer, `resend_above` is the number up to which it has all."""
TARGETS = "key string, composed_hash bigint, is_unavailable boolean"
"""The result of `row_versions.composed` for a key that `needs_values`."""
RECORD = (
    f"key string, hash bigint, winner {ROW_VERSION}, losers array<{ROW_VERSION}>, superseded {predecessors.TYPE}, "
    f"seen {predecessors.TYPE}, waits_for string"
)
AS_STORED = "recorded_row boolean, counted_before bigint, waited_for string, conflicts_before int"
"""What a stored record has contributed to the running counts. It stays as it is if a pass corrects the record before deciding."""
RECORD_COLUMNS = ("key", "hash", "winner", "losers", "superseded", "seen", "waits_for")
_SENT = f"struct<{row_versions.declared(':', without=['origin', 'hash'])}>"
_DECISIONS = (
    f"{RECORD}, {AS_STORED}, current bigint, copies bigint, edit string, action string, sent {_SENT}, needs_values boolean, "
    "is_updated boolean, had_row boolean, target bigint, contradicts_feed boolean, was_present boolean, conflicts int, "
    f"is_discarded boolean, superseded_losers array<{ROW_VERSION}>"
)


class Wait(StrEnum):
    """Why later passes must look at a key again. The stored values name the direction from the lake's side."""

    SEND = "pull"
    """The table has an edit that was not sent to the folder."""
    WRITE = "push"
    """The folder has a winner that was not written to the table."""


YIELDING = f"{Wait.SEND}, yielding"
"""The `waits_for` of a row that must lose to the folder's version even if only a later pass sends it. See `Situation`."""
REPEATED = f"{Wait.SEND}, repeated"
"""The `waits_for` of a deletion that was sent and then withdrawn. The limit has let it pass before."""
ALTERED = f"{Wait.WRITE}, altered"
"""The `waits_for` of a row that has changed although no user has edited it: by the sync's own write, or by damage."""
UNFIT = f"{Wait.WRITE}, unfit"
"""The `waits_for` of a winner that the table's partitioning cannot hold. Only a full pass looks up its values again."""
DISCARDED = f"{Wait.WRITE}, discarded"
"""The `waits_for` of a row from a rejected overwrite or a withdrawn edit. It gives way to the winner, or else is removed."""


class Edit(StrEnum):
    """What becomes of a user's change of a key."""

    SENT = "sent"
    WITHHELD = "withheld"
    """It waits. Its `waits_for` ends with `withheld HASH MICROS`, so that it keeps its time while the row stays as it is."""
    INVALID = "invalid"
    OVERSIZED = "oversized"
    """No batch can hold the row. Its `waits_for` ends with `oversized HASH SIZE`, so that it is measured only once."""


class RowAction(StrEnum):
    """What becomes of a winner that the table does not show."""

    WRITE = "write"
    REMOVE = "remove"
    SPARE = "spare"
    """It is a deletion, and the options or the limit keep the row."""
    BLOCKED = "blocked"
    """Writing it would overwrite an edit that is not sent."""
    UNAVAILABLE = "unavailable"
    """The store no longer has its values."""
    UNFIT = "unfit"
    """The table's partitioning cannot hold it, or the row that it replaces."""
    APPEND_ONLY = "append_only"
    """It changes a row, and the table takes only insertions."""
    CONTENDED = "contended"
    """It changes a row, and other writers keep Delta from committing anything but an append."""
    ALTERED = "altered"
    """The table has stored something else. Writing it again would do the same."""


class Situation(Enum):
    """How the table, its records and the folder relate at the start of a pass."""

    ROUTINE = auto()
    """The records describe an earlier version of the table, so a row that differs from its record is a user's edit."""
    FIRST = auto()
    """The table is new to the folder. Equal rows are paired, and a differing one yields to the folder's version."""
    RESET = auto()
    """The user has asked to forget the records. This is a first pass that deletes nothing."""
    RECOVERY = auto()
    """The table has a history that the records lack, as after a restore of the lake.

    A row that differs from its record may then be an old version and no edit, so it yields to any concurrent version.
    """
    RESEND = auto()
    """A recovery in which the folder has lost versions of this table, for example to an age limit. They are sent again."""
    FULL_COPY = auto()
    """The table becomes the content of the folder in a reseed. All its rows are sent, as a new generation."""
    REPLACEMENT = auto()
    """The table's rows and columns are replaced with the folder's, because of another site's reseed or of a refill."""

    @property
    def is_first(self) -> bool:
        """Whether the table's rows are paired with the folder's as those of a new site."""
        return self in (Situation.FIRST, Situation.RESET)

    @property
    def is_recovery(self) -> bool:
        """Whether the records are brought up to date from the folder and the table's history."""
        return self in (Situation.RECOVERY, Situation.RESEND)


class Allowed(Enum):
    """What a pass may send, or what it may write."""

    NOTHING = auto()
    ROWS = auto()
    ROWS_AND_DELETIONS = auto()


class Shape(Enum):
    """What is known about the inputs of `decide`. It changes no result, but allows a simpler plan."""

    GENERAL = auto()
    ONE_SIDED = auto()
    """There are no records, and either no rows or no incoming versions, and no key has two versions."""
    ONE_SIDED_AND_UNIQUE = auto()
    """In addition, the table has no key twice, which saves a shuffle."""


@dataclass(frozen=True)
class Mode:
    """What a pass may do, and what it knows about its inputs.

    Attributes:
        is_full: Whether all rows are compared, and not only those of the changed keys.
        has_mixed_columns: Whether the versions of a key can lack different columns.
        awaits_verdict: Whether the unsent deletions need a verdict, so that the edits of other sites must not undo them yet.
    """

    situation: Situation
    sends: Allowed
    writes: Allowed
    is_full: bool
    has_mixed_columns: bool
    shape: Shape = Shape.GENERAL
    awaits_verdict: bool = False


def counted_hash() -> Column:
    """Return the hash with which a record counts in the checksum that the sites compare.

    It is that of the table's row. While a change of the key waits, it is that of the winner, which the other sites show.
    """
    is_settled = F.isnull("waits_for") | (F.col("waits_for") == ALTERED)
    return F.when(is_settled, F.col("hash")).otherwise(F.col("winner.hash"))


@rule(RECORD, adds=AS_STORED, inline=True)
def current_records(stored: DataFrame) -> DataFrame:
    """Return the latest record of each key. `recorded_row` is whether it has a `hash`."""
    latest = stored.withColumn("position", F.row_number().over(Window.partitionBy("key").orderBy(F.desc("step"))))
    as_stored = {
        "recorded_row": F.col("hash").isNotNull(),
        "counted_before": counted_hash(),
        "waited_for": F.col("waits_for"),
        "conflicts_before": row_versions.count_conflicts(),
    }
    return latest.where("position = 1").select(*RECORD_COLUMNS).withColumns(as_stored)


def as_settled_records(versions: DataFrame) -> DataFrame:
    """Return the `RECORD` of keys that have one version each, without predecessors, and whose row the table has."""
    known = versions.select("key", "hash", F.struct(*row_versions.FIELDS).cast(ROW_VERSION).alias("winner"))
    unused = {
        "losers": f"array<{ROW_VERSION}>",
        "superseded": predecessors.TYPE,
        "seen": predecessors.TYPE,
        "waits_for": "string",
    }
    return known.withColumns({name: F.lit(None).cast(kind) for name, kind in unused.items()})


@rule(_DECISIONS, drives=("rows", "changed", "incoming", "records"))
def decide(
    rows: DataFrame, *, changed: DataFrame, incoming: DataFrame, records: DataFrame, targets: DataFrame, settings: DataFrame,
    mode: Mode, approved: DataFrame | None = None, refused: DataFrame | None = None, discarded: DataFrame | None = None,
    restored: DataFrame | None = None,
) -> DataFrame:  # fmt: skip
    """Return the decision and the new record for each key that is not settled.

    Args:
        rows: The table's `ROWS`: all, or those of the `changed` keys.
        changed: The `CHANGED` keys.
        incoming: The versions that the records lack, by key.
        records: The records of all these keys or, if all rows are compared, all records.
        targets: The `TARGETS`. They are computed from a first result of this rule, if it has a key that `needs_values`.
        settings: One row of `SETTINGS`.
        mode: The options.
        approved: The keys whose deletions are sent or carried out even if the mode allows no others.
        refused: The `REFUSED` keys.
        discarded: The keys whose edits are undone instead of sent.
        restored: The keys whose deletions are undone. They and the discarded ones are written in any mode.
    """
    if mode.shape is Shape.ONE_SIDED_AND_UNIQUE:
        present = rows.select("key", F.col("hash").alias("found"), F.lit(1).cast("bigint").alias("copies"))
    else:
        present = rows.groupBy("key").agg(F.min("hash").alias("found"), F.count(F.lit(1)).alias("copies"))
    joined = (
        present.join(changed.withColumn("is_listed", F.lit(True)), "key", "full")
        .join(incoming, "key", "full")
        .join(records, "key", "full")
        .join(targets, "key", "left")
        .crossJoin(F.broadcast(settings))
    )
    for flag, keys in {"is_approved": approved, "is_discarded": discarded, "is_restored": restored}.items():
        joined = _with_flag(joined, flag, keys)
    joined = joined.withColumn("refusal", F.lit(None).cast("string")) if refused is None else joined.join(refused, "key", "left")
    is_compared = F.lit(True) if mode.is_full else F.col("is_listed").isNotNull()
    compared = joined.withColumns(
        {
            "current": F.when(is_compared, F.col("found")).otherwise(F.col("hash")),
            "is_invalid": F.coalesce(F.col("copies") > F.when(F.col("key") == NULL_KEY, 0).otherwise(1), F.lit(False)),
        }
    )
    stays_discarded = F.col("waits_for").eqNullSafe(DISCARDED) & F.expr("current <=> hash")
    checked = compared.withColumns(
        {
            "contradicts_feed": F.lit(False) if mode.is_full else _contradicts_feed(),
            "is_discarded": F.col("is_discarded").eqNullSafe(True) | stays_discarded,
        }
    )
    is_settled = "current <=> hash and not (is_invalid or contradicts_feed) and version is null and waits_for is null"
    unsettled = checked.where(f"not ({is_settled}) or resend_above is not null")
    before = unsettled.withColumn("had_seen", _had_seen(mode))
    known = _with_versions(before, F.col("version"), F.col("more"), mode)
    own = {"own": F.when(_is_sent(), _own_version()), "superseded_losers": _superseded_losers(mode)}
    with_own = _with_edits(known, mode).withColumns(own)
    resolved = _with_versions(with_own, F.col("own"), F.lit(None), mode)
    return _with_records(_with_actions(resolved, mode), mode)


def _with_flag(rows: DataFrame, name: str, keys: DataFrame | None) -> DataFrame:
    """Add a column that is true for some `keys`, and otherwise false or null."""
    return rows.withColumn(name, F.lit(False)) if keys is None else rows.join(keys.withColumn(name, F.lit(True)), "key", "left")


def _contradicts_feed() -> Column:
    """Return whether the feed's account of a key does not lead from its record to its row. The feed may then lack other keys.

    Neither a key that occurs twice nor one with an unsent edit has a row that its record describes, so these are not checked.
    """
    is_checked = F.col("commit_cn").isNotNull() & ~F.col("is_invalid") & ~is_waiting(Wait.SEND)
    return is_checked & F.expr("not (hash_before <=> hash and hash_after <=> current)")


def is_waiting(direction: Wait) -> Column:
    """Return whether a record waits for a direction, for any reason."""
    return F.coalesce(F.col("waits_for").startswith(direction), F.lit(False))


def _with_versions(rows: DataFrame, version: Column, more: Column, mode: Mode) -> DataFrame:
    if mode.shape is Shape.GENERAL:
        return row_versions.with_versions(rows, version, more)
    return row_versions.with_only_version(rows, version)


def _own_version() -> Column:
    """Return the version that is `sent`, completed with the writer's label and the hash of the row."""
    sources = {"origin": "writer", "hash": "current"}
    return F.struct(*(F.col(sources.get(name, f"sent.{name}")).alias(name) for name in (*row_versions.FIELDS, "predecessors")))


def _superseded_losers(mode: Mode) -> Column:
    """Return the losers that the version which is `sent` supersedes, although the user has neither edited nor restored them."""
    if mode.shape is not Shape.GENERAL:
        return F.lit(None).cast(f"array<{ROW_VERSION}>")

    def is_superseded(loser: Column) -> Column:
        return (loser["origin"] == F.col("writer")) | predecessors.covers(or_empty(F.col("sent.predecessors")), loser)

    superseded = F.filter(row_versions.losers_unlike("hash", "current"), is_superseded)
    return F.when(_is_sent() & F.col("losers").isNotNull(), superseded).cast(f"array<{ROW_VERSION}>")


def _had_seen(mode: Mode) -> Column:
    """Return the versions that an edit of the row would supersede, or null if these are only the writer's own.

    They include a settlement that arrives with the very row that the user has edited, because it tells that user nothing new.
    """
    has_only_own = F.expr("losers is null and superseded is null and (winner is null or winner.origin = writer)")
    seen = F.coalesce("seen", F.when(~has_only_own, row_versions.all_known()))
    if mode.situation is not Situation.ROUTINE or mode.shape is not Shape.GENERAL:
        return seen
    repeating = F.filter(
        _incoming(), lambda each: (each["rank"] == row_versions.SETTLING_RANK) & each["hash"].eqNullSafe(F.col("hash"))
    )
    lineage = F.transform(repeating, lambda each: F.array_append(or_empty(each["predecessors"]), row_versions.number_of(each)))
    may_repeat = (F.col("version.rank") == row_versions.SETTLING_RANK) | F.col("more").isNotNull()
    return F.when(
        may_repeat & (F.size(repeating) > 0), predecessors.merged(F.concat(or_empty(seen), F.flatten(lineage)))
    ).otherwise(seen)


def _incoming() -> Column:
    """Return the incoming versions of a key, or null if there are none."""
    return F.when(F.col("version").isNotNull(), F.concat(F.array("version"), or_empty(F.col("more"))))


def _is_sent() -> Column:
    return F.col("edit").eqNullSafe(Edit.SENT)


def _with_edits(rows: DataFrame, mode: Mode) -> DataFrame:
    """Add the outcome of a user's `edit`, and the new version if it is `sent`."""
    current, winner = F.col("current"), F.col("winner")
    is_lost = F.lit(False)
    if mode.situation.is_recovery:
        is_own_loss = F.exists(
            row_versions.heads(), lambda each: (each["origin"] == F.col("writer")) & (each["cn"] > F.col("resend_above"))
        )
        is_lost = F.when(F.col("resend_above").isNull(), False).otherwise(is_own_loss)
    is_paired, size = _is_paired(mode), _excessive_size()
    repeats_deletion = is_lost & F.col("hash").isNull()  # the options and the limit have allowed it before
    may_delete = F.lit(mode.sends is Allowed.ROWS_AND_DELETIONS) | F.col("is_approved") | repeats_deletion
    may_send = F.lit(mode.sends is not Allowed.NOTHING) & (current.isNotNull() | may_delete)
    edit = (
        F.when(F.col("is_invalid"), Edit.INVALID)
        .when(F.col("is_discarded"), F.lit(None))
        .when(~is_lost & (current.eqNullSafe(F.col("hash")) | is_paired), F.lit(None))
        .when(size.isNotNull(), Edit.OVERSIZED)
        .when(may_send, Edit.SENT)
        .otherwise(Edit.WITHHELD)
    )
    yields = (
        F.lit(mode.situation.is_recovery)
        | (F.lit(mode.situation.is_first) & winner.isNotNull())
        | F.coalesce(F.col("waits_for").startswith(YIELDING), F.lit(False))
    )
    others = or_null(F.filter("had_seen", lambda each: each["origin"] != F.col("writer")))
    sent = F.struct(
        F.greatest(F.coalesce("commit_cn", "number"), F.col("floor") + 1).alias("cn"),
        F.col("edited_at").alias("made_at"),
        F.when(yields, F.least(winner["rank"], F.lit(row_versions.SETTLING_RANK)) - 1).otherwise(0).alias("rank"),
        F.when(F.col("had_seen").isNotNull(), others).alias("predecessors"),
    )
    is_unchanged = F.col("waits_for").contains(F.concat(_withheld_row(), F.lit(" ")))
    recorded_at = F.when(is_unchanged, F.timestamp_micros(F.substring_index("waits_for", " ", -1).cast("bigint")))
    edited_at = F.coalesce("commit_at", recorded_at, "latest_at")
    edited = rows.withColumns({"edit": edit, "yields": yields, "size": size, "edited_at": edited_at})
    return edited.withColumn("sent", F.when(_is_sent(), sent))


def _withheld_row() -> Column:
    """Return the part of a `waits_for` that says which row is withheld."""
    return F.concat(F.lit(f"{Edit.WITHHELD} "), F.coalesce(F.col("current").cast("string"), F.lit("deletion")))


def _excessive_size() -> Column:
    """Return the size of the table's row if this pass or an earlier one has found it too large, and otherwise null."""
    is_measured = F.col("refusal").startswith(Edit.OVERSIZED)
    is_recorded = F.col("waits_for").contains(F.concat(F.lit(f"{Edit.OVERSIZED} "), F.col("current").cast("string"), F.lit(" ")))
    return F.when(is_measured, size_in(F.col("refusal"))).when(is_recorded, size_in(F.col("waits_for")))


def size_in(text: Column) -> Column:
    """Return the size with which the `refusal` or the `waits_for` of an oversized row ends."""
    return F.substring_index(text, " ", -1)


def _is_paired(mode: Mode) -> Column:
    """Return whether a row that differs from its record equals a version in the folder, and so is not sent as an edit.

    In a routine pass, it never is. In a first pass, it may equal the winner or a loser. In a recovery, it may also equal a
    superseded version of another writer that the records have not seen: the sync wrote that version, and then lost its records.
    """
    if not (mode.situation.is_first or mode.situation.is_recovery):
        return F.lit(False)
    current, hashes = F.col("current"), or_empty(F.col("losers.hash"))
    if mode.situation.is_recovery:
        # A row can return to a version that the table has left behind only through an edit.
        unseen = F.filter(
            _incoming(),
            lambda each: (each["origin"] != F.col("writer")) & ~predecessors.covers(or_empty(F.col("had_seen")), each),
        )
        hashes = F.concat(hashes, or_empty(unseen["hash"]))
    is_another = F.exists(hashes, lambda each: each.eqNullSafe(current))
    return F.when(F.col("winner").isNull(), False).when(F.col("winner.hash").eqNullSafe(current), True).otherwise(is_another)


def _with_actions(rows: DataFrame, mode: Mode) -> DataFrame:
    """Add the hash of the row that the table should show (`target`), and the `action` if it shows another."""
    current, target, is_withheld = F.col("current"), F.col("target"), F.col("edit").eqNullSafe(Edit.WITHHELD)
    may_remove = F.lit(mode.writes is Allowed.ROWS_AND_DELETIONS) | F.col("is_approved") | F.col("is_discarded")
    is_undone = F.col("is_discarded") | F.col("is_restored").eqNullSafe(True)
    is_only_here = F.col("winner").isNull() & ~F.col("is_discarded")
    is_untouched = F.col("edit").isNull() & F.col("version").isNull() & ~target.eqNullSafe(current)
    action = (
        F.when(F.col("waits_for").eqNullSafe(ALTERED) & is_untouched, RowAction.ALTERED)
        .when(F.col("waits_for").eqNullSafe(UNFIT) & is_untouched & F.lit(not mode.is_full), RowAction.UNFIT)
        .when(F.lit(mode.writes is Allowed.NOTHING) & ~is_undone, F.lit(None))
        .when(is_only_here | F.col("is_invalid") | target.eqNullSafe(current), F.lit(None))
        .when((is_withheld & target.eqNullSafe(F.col("hash"))) | (F.col("edit") == Edit.OVERSIZED), F.lit(None))
        .when(is_withheld & (current.isNotNull() | F.lit(mode.awaits_verdict)), RowAction.BLOCKED)
        .when(F.col("refusal").isNotNull(), F.col("refusal"))
        .when(target.isNull(), F.when(may_remove, RowAction.REMOVE).otherwise(RowAction.SPARE))
        .when(F.col("is_unavailable"), RowAction.UNAVAILABLE)
        .otherwise(RowAction.WRITE)
    )
    shown = F.when(F.col("winner.hash").isNotNull(), F.coalesce("composed_hash", "winner.hash"))
    return rows.withColumn("target", shown).withColumn("action", action)


def _is_incoming(head: Column) -> Column:
    """Return whether a `head` has arrived in this pass, so that the store is sure to have its values."""

    def is_head(version: Column) -> Column:
        return version["origin"].eqNullSafe(head["origin"]) & version["cn"].eqNullSafe(head["cn"])

    return F.when(is_head(F.col("version")), True).when(F.col("more").isNull(), False).otherwise(F.exists("more", is_head))


def _with_records(rows: DataFrame, mode: Mode) -> DataFrame:
    """Replace the columns of the record with those that hold once the decisions are carried out."""
    current, action, edit = F.col("current"), F.col("action"), F.col("edit")
    is_applied = action.eqNullSafe(RowAction.WRITE) | action.eqNullSafe(RowAction.REMOVE)
    shows_winner = is_applied | (~F.col("is_invalid") & F.col("winner").isNotNull() & F.col("target").eqNullSafe(current))
    is_unsent = edit.isNotNull() & ~_is_sent()
    own_number = F.array_compact(F.array(F.when(_is_sent(), row_versions.number_of(F.col("own")))))
    unsent = F.when(F.col("yields"), YIELDING).otherwise(Wait.SEND)
    oversized = F.concat_ws(" ", unsent, edit, current.cast("string"), F.col("size"))
    withheld = F.concat_ws(" ", unsent, _withheld_row(), F.unix_micros("edited_at").cast("string"))
    unsent = F.when(edit == Edit.OVERSIZED, oversized).when(edit == Edit.WITHHELD, withheld).otherwise(unsent)
    unwritten = F.when(action == RowAction.ALTERED, ALTERED).when(action == RowAction.UNFIT, UNFIT)
    unwritten = unwritten.when(F.col("is_discarded"), DISCARDED).when(F.col("winner").isNotNull(), Wait.WRITE)
    new = {
        "hash": F.when(shows_winner, F.col("target")).when(is_unsent, F.col("hash")).otherwise(current),
        "seen": F.when(~shows_winner, predecessors.merged(F.concat(or_empty(F.col("had_seen")), own_number))),
        "waits_for": F.when(shows_winner, F.lit(None)).when(is_unsent, unsent).otherwise(unwritten),
    }
    is_same = new["hash"].eqNullSafe(F.col("hash")) & new["waits_for"].eqNullSafe(F.col("waits_for"))
    is_contested = F.lit(mode.writes is not Allowed.NOTHING and mode.has_mixed_columns) & F.col("losers").isNotNull()
    is_rewritten = action.eqNullSafe(RowAction.WRITE) & ~_is_incoming(F.col("winner"))
    return rows.withColumns(
        {
            **new,
            "needs_values": F.col("target").isNotNull() & (is_contested | is_rewritten),
            "is_updated": F.col("version").isNotNull() | _is_sent() | ~is_same | F.lit(mode.situation.is_recovery),
            "conflicts": row_versions.count_conflicts(),
            "had_row": F.col("hash").isNotNull(),
            "was_present": F.when(F.col("commit_cn").isNull(), current).otherwise(F.col("hash_before")).isNotNull(),
            # Spark infers that `rank` is never null, and Arrow rejects a null struct that has a required field.
            "winner": F.col("winner").cast(ROW_VERSION),
            "sent": F.col("sent").cast(_SENT),
        }
    )


@rule(row_versions.VERSIONS, inline=True)
def sent_versions(decisions: DataFrame, *, settings: DataFrame) -> DataFrame:
    """Return the new versions of the table's writer."""
    sent = decisions.where(_is_sent()).crossJoin(F.broadcast(settings))
    return sent.select("key", _own_version().alias("own")).select("key", "own.*")
