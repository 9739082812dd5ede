"""The columns of a submitted DataFrame: their types, and the checks that need no state of the lake."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.errors import UsageError
from pfspark.model.constants import MAX_BODY_BYTES, MAX_TIME, MIN_TIME, Action
from pfspark.model.edit_ids import REINGESTED_PATTERN, RETRY_PATTERN
from pfspark.model.units import counted, did_you_mean, short_repr
from pfspark.rules import intake
from pfspark.rules.edit_refs import is_by_name

TYPES = {
    "body": ("binary", "string"),
    "name": ("string",),
    "properties": ("map<string,string>", "map<void,void>"),
    "at": ("timestamp", "timestamp_ntz", "date", "string"),
    "edit_id": ("string",),
    "folder": ("string",),
    "action": ("string",),
    "item": ("string",),
    "base": ("string",),
}
"""The accepted types of each column. It is converted to the first."""

ACTIONS = (Action.POST, Action.MODIFY, Action.UPSERT, Action.DELETE)
EXAMPLES = 3
EXAMPLE_CHARS = 60


def staged(df: DataFrame, *, folder: str | None, latest: datetime, names_stored_bodies: bool = False) -> DataFrame:
    """Return the rows with all columns of `TYPES`, the `hash` and `size` of the body, and the first `problem` of each.

    `row` is unique and ascends in the order of the input. The result is not deterministic, so it must be materialized. `folder`
    is the default folder, and `latest` the latest valid time. If the input `names_stored_bodies`, it also has the columns `hash`
    and `size`, which stand for a body that is already in `content` if a row has no `body`.

    Raises:
        UsageError: If a column is unknown, repeated or of a wrong type.
    """
    # Positional names, because the user's may repeat or need quoting.
    numbered = df.toDF(*(f"c{index}" for index in range(len(df.columns))))
    given: dict[str, Column] = {}
    for index, field in enumerate(df.schema):
        name, column, kind = field.name.lower(), F.col(f"c{index}"), field.dataType.simpleString()
        is_stored_body = names_stored_bodies and name in ("hash", "size")
        if not is_stored_body and (problem := _column_problem(field.name, kind, given)):
            raise _column_error(numbered.select(column.cast("string")), problem)
        given[name] = column

    def value(name: str) -> Column:
        column = given.get(name, F.lit(None))
        return column.try_cast("timestamp") if name == "at" else column.cast(TYPES[name][0])

    action = F.coalesce(value("action"), F.lit(str(Action.POST)))
    typed = numbered.select(
        F.monotonically_increasing_id().alias("row"),
        *(value(name).alias(name) for name in ("name", "properties", "at", "edit_id", "item", "base")),
        given.get("at", F.lit(None)).isNotNull().alias("has_time"),
        F.coalesce(value("folder"), F.lit(folder)).alias("folder"),
        action.alias("action"),
        F.when(action != Action.DELETE, value("body")).alias("body"),
        given.get("hash", F.lit(None).cast("string")).alias("stored_hash"),
        given.get("size", F.lit(None).cast("bigint")).alias("stored_size"),
    )
    size = F.octet_length("body").cast("bigint")
    body = F.when(size <= MAX_BODY_BYTES, F.col("body"))
    return typed.select(
        "row", "folder", "action", "item", "base", "name", "properties", F.nullif("edit_id", F.lit("")).alias("edit_id"),
        intake.valid_time("at").alias("at"), body.alias("body"), F.coalesce(F.sha2(body, 256), "stored_hash").alias("hash"),
        F.coalesce(size, "stored_size", F.lit(0)).alias("size"), _problem(size, latest).alias("problem"),
    )  # fmt: skip


def _column_problem(name: str, kind: str, earlier: Iterable[str]) -> str | None:
    """Describe why an input column of type `kind` is invalid, or return None. `earlier` names the preceding columns."""
    if (accepted := TYPES.get(name.lower())) is None:
        return (
            f"the unknown column {name!r}.{did_you_mean(name, TYPES)} Drop it or move it into `properties`. The columns are "
            f"{', '.join(TYPES)}."
        )
    if name.lower() in earlier:
        return f"a second column {name!r}. Drop one of them."
    if kind not in (*accepted, "void") and not ("string" in accepted and kind.startswith(("varchar", "char", "string"))):
        return f"the type {kind} in column {name!r}. Convert it to {accepted[0]}."
    return None


def _column_error(values: DataFrame, problem: str) -> UsageError:
    shortened = values.select(F.substring(values[0], 1, EXAMPLE_CHARS + 1)).limit(EXAMPLES)
    examples = [short_repr(row[0], EXAMPLE_CHARS) for row in shortened.collect()]
    return UsageError(f"Nothing was submitted. {described(values.count(), problem, examples)}")


def described(rows: int, problem: str, examples: list[str]) -> str:
    """Describe the rows that have one problem. `problem` completes "3 rows have" and gives the next step."""
    such_as = f" Examples: {'; '.join(examples)}." if examples else ""
    return f"{counted(rows, 'row')} {'has' if rows == 1 else 'have'} {problem}{such_as}"


def _problem(size: Column, latest: datetime) -> Column:
    """Return the first validation error of each row, or null. The text completes "3 rows have"; see `described`.

    `size` is the size of the row's body, and `latest` is the latest valid time.
    """
    action, is_post, has_item = F.col("action"), F.col("action") == Action.POST, F.col("item").isNotNull()
    is_upsert, has_name = action == Action.UPSERT, F.col("name").isNotNull()
    lacks_body = size.isNull() & F.col("stored_hash").isNull() & (action != Action.DELETE)
    texts = ("name", "edit_id", "folder", "item", "base")
    all_text = F.concat_ws(" ", *texts, F.map_keys("properties"), F.map_values("properties"))
    return (
        F.when(~F.is_valid_utf8(all_text), "text that is not valid UTF-8. Convert it with `decode` or `make_valid_utf8`.")
        .when(~action.isin(*ACTIONS), "an unknown `action`. Use post, modify, upsert or delete.")
        .when(F.col("folder").isNull(), "no folder. Pass the `folder` argument or fill the `folder` column.")
        .when(is_post & has_item, "an `item`, but the action post. Set `action` to modify or delete, or drop `item`.")
        .when(
            is_upsert & has_item,
            "an `item`, but the action upsert, which goes by `name`. Set `action` to modify, or drop `item`.",
        )
        .when(is_upsert & ~has_name, "no `name` to upsert. Use the row's key as its name.")
        .when(~is_post & ~has_item & ~is_by_name(), "no `item` to modify or delete. Use the `item` column of Lake.items.")
        .when(
            F.col("base").isNotNull() & ~has_item, "a `base`, but no `item`. Modify or delete the item by its ID, or drop `base`."
        )
        .when(lacks_body, "no `body`. Supply one, which may be empty, or filter out such rows.")
        .when(size > MAX_BODY_BYTES, f"a body of more than {MAX_BODY_BYTES >> 20} MiB. Split it into several items.")
        .when(
            F.col("has_time") & intake.valid_time("at").isNull(),
            f"an invalid `at`. Use a time from {MIN_TIME:%Y-%m-%d} to {MAX_TIME:%Y-%m-%d}, such as 2026-01-05T00:00:00Z.",
        )
        .when(F.col("at") > F.lit(latest), "an `at` more than a day ahead. Open the lake with ahead=True to allow it.")
        .when(
            F.col("edit_id").rlike(f"{REINGESTED_PATTERN}|{RETRY_PATTERN}"),
            "an `edit_id` in a form that is reserved for resubmitted edits (again:ID or ID~2). Use another one.",
        )
    )
