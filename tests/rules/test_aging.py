"""Tests of age limits and item expiry."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

import pytest
from chispa import assert_df_equality

from pfspark.model.constants import MAX_DURATION_S
from pfspark.rules import aging, hierarchy
from tests.support.frames import by_org, frame_of

if TYPE_CHECKING:
    from pyspark.sql import Row, SparkSession

NOW = datetime(2026, 1, 5, 2, tzinfo=UTC)
DAY = 86_400
BAD = ("soon", "0", "-1", str(MAX_DURATION_S + 1), "9" * 40, "")
LIMITS: dict[str, tuple[str | None, int | None, int | None]] = {  # folder limit, policy limit, expected limit
    "neither": (None, None, None),
    "policy limit": (None, 30 * DAY, 30 * DAY),
    "folder overrides policy": (str(DAY), 30 * DAY, DAY),
    "longer folder limit": (str(60 * DAY), 30 * DAY, 60 * DAY),
    "folder limit": (str(DAY), None, DAY),
    "none": ("none", 30 * DAY, None),
    **{f"no limit: {bad}": (bad, 30 * DAY, 30 * DAY) for bad in BAD},
}
EXPIRES = {("active", "A:1"): True, ("delete pending", "A:1"): True, ("delete now", "A:1"): False, ("erased", "A:1"): False,
         ("active", "1-1"): False}  # fmt: skip
"""Whether a replica's items expire, by replica status and folder."""


@pytest.fixture(scope="module")
def limited(spark: SparkSession) -> Mapping[str, list[Row]]:
    """Return the age limits for all cases. Those of `EXPIRES` use the policy's limit."""
    replicas = [(case, "A", "A:1", "active") for case in LIMITS]
    replicas += [(f"{standing} {folder}", "A", folder, standing) for standing, folder in EXPIRES]
    properties = [(case, "A", "A:1", "age_limit", value) for case, (value, *_) in LIMITS.items() if value is not None]
    properties += [(org, "A", folder, "name", "7") for org, _, folder, _ in replicas]
    policies = [(case, policy) for case, (_, policy, _) in LIMITS.items()]
    policies += [(f"{standing} {folder}", DAY) for standing, folder in EXPIRES]
    key = "org string, store string, folder string"
    tree = frame_of(spark, properties, f"{key}, property string, value string")
    return by_org(
        aging.age_limits(
            frame_of(spark, replicas, f"{key}, standing string"),
            limits=hierarchy.properties(tree, names=(aging.AGE_LIMIT,)),
            policies=aging.policies(frame_of(spark, policies, "org string, age_limit_s bigint")),
        )
    )


@pytest.mark.parametrize("case", LIMITS)
def test_folder_limit_overrides_policy_limit(limited: Mapping[str, list[Row]], case: str) -> None:
    *_, limit = LIMITS[case]
    assert [row.asDict() for row in limited[case]] == (
        [] if limit is None else [{"org": case, "store": "A", "folder": "A:1", "limit_s": limit}]
    )


@pytest.mark.parametrize(("standing", "folder"), EXPIRES)
def test_only_live_content_replicas_expire(limited: Mapping[str, list[Row]], standing: str, folder: str) -> None:
    assert len(limited[f"{standing} {folder}"]) == EXPIRES[standing, folder]


@pytest.mark.parametrize("night", [True, False])
def test_limit_set_in_the_maintenance_round_applies_at_once(spark: SparkSession, night: bool) -> None:
    """A folder that already had a limit waits for its task, and a new replica waits for the next night."""
    key = "org string, store string, folder string"
    rows = [("o", "A", folder, DAY) for folder in ("new", "noted", "due", "begun", "reborn")]
    limited = frame_of(spark, rows, f"{key}, limit_s bigint")
    scheduled = frame_of(spark, [("o", "A", folder) for folder in ("noted", "due", "unlimited")], key)
    statuses = {"new": "delete pending", "noted": "active", "due": "active", "unlimited": "active", "reborn": "erased"}
    before = frame_of(spark, [("o", "A", *each) for each in statuses.items()], f"{key}, standing string")
    clock = frame_of(spark, [("o", NOW, night)], "org string, now timestamp, night boolean")
    new = aging.newly_limited(limited, scheduled=scheduled, previous_replicas=before, orgs=aging.in_maintenance(clock))
    due = scheduled.where("folder = 'due'")
    processed = aging.due_for_expiry(limited, due=due, new=new, clock=clock).collect()
    assert sorted((row["folder"], row["now"].replace(tzinfo=UTC), row["limit_s"]) for row in processed) == [
        (folder, NOW, DAY) for folder in (["due", "new"] if night else ["due"])
    ]


def test_items_expire_whole_by_their_winning_version(spark: SparkSession) -> None:
    """The limit is exact to the microsecond. Modified items, deleted items and other folders are unaffected."""
    key = "org string, store string, folder string"
    night = frame_of(spark, [("o", "A", "A:1", DAY, NOW)], f"{key}, limit_s bigint, now timestamp")
    old, young = NOW - timedelta(days=1), NOW - timedelta(days=1) + timedelta(microseconds=1)
    versions = [  # folder, object, origin, cn, action, made_at
        ("A:1", "old", "A", 1, "post", old), ("A:1", "old", "B", 7, "modify", old - timedelta(days=5)),
        ("A:1", "young", "A", 2, "post", young),
        ("A:1", "modified", "A", 3, "post", old), ("A:1", "modified", "A", 4, "modify", NOW),
        ("A:1", "deleted", "A", 5, "post", old), ("A:1", "deleted", "A", 6, "delete", old),
        ("A:9", "elsewhere", "A", 8, "post", old),
    ]  # fmt: skip
    columns = f"{key}, object string, origin string, cn bigint, action string, made_at timestamp"
    held = frame_of(spark, [("o", "A", *row) for row in versions], columns)
    winners = held.where("origin = 'A' and cn in (1, 2, 4, 6, 8)")
    expected = [("o", "A", "A:1", "A", 1, 1), ("o", "A", "A:1", "B", 7, 7)]
    assert_df_equality(
        aging.expire(held, winners=winners, replicas=night),
        frame_of(spark, expected, f"{key}, origin string, cn_min bigint, cn_max bigint"),
        ignore_row_order=True,
        ignore_nullable=True,
    )
