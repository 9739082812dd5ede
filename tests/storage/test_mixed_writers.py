"""Any mix of Spark and delta-rs writes, with crashes and retries, gives the same result as an undisturbed run.

The test is slow and needs `--exhaustive`. `--seed` selects the writers and the crash points.
"""

from __future__ import annotations

import hashlib
import random
import re
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.model.constants import Reason
from pfspark.model.schemas import STATE_TABLES
from pfspark.storage import delta_rs
from pfspark.storage.ledger import HISTORY_TABLES
from tests.support import mail_generator
from tests.support.lakes import DAY, LakeCopier, SimulatedCrash, crash_at, failed_checks, history_rows

pytestmark = pytest.mark.exhaustive

Action = Callable[[Lake], object]
EDIT_POINTS = [f"{when} {name}" for when in ("before", "after") for name in ("content", "edits")]
ROUND_POINTS = [f"{when} {name}" for when in ("before", "after") for name in (*HISTORY_TABLES, *STATE_TABLES, "rounds")]
STORES = ("PFS1", "PFS2")
MAILS_PER_ROUND, ROUNDS = 30, 4


def actions(mails: list[bytes], directory: Path) -> Iterator[tuple[Action, list[str]]]:
    """Yield each action with the commit points at which it may crash and be retried."""
    begin = datetime.fromisoformat(f"{DAY}00:00:00+00:00")
    for nth in range(len(mails) // MAILS_PER_ROUND):
        at = begin + timedelta(minutes=15 * nth)
        box = directory / f"{nth}.mbox"
        mail_generator.write_mbox(box, mails[MAILS_PER_ROUND * nth : MAILS_PER_ROUND * (nth + 1)])
        for store in STORES if nth > 1 else STORES[:1]:  # PFS2 does not know the folder earlier
            name = f"{store} {nth}"
            yield partial(Lake.post, store=store, folder="/Sales", body=name, name=name, at=at, edit_id=name), EDIT_POINTS
            if nth:
                changes = {"item": "first", "body": f"better {name}", "edit_id": f"modify {name}"}
                yield partial(Lake.modify, store=store, folder="/Sales", at=at, **changes), EDIT_POINTS
        yield partial(Lake.import_mail, paths=box, store=STORES[nth % 2 if nth > 1 else 0], folder="/Sales", at=at), EDIT_POINTS
        if nth > 1:
            yield partial(Lake.delete, store="PFS1", folder="/Sales", item=f"PFS1 {nth - 2}", at=at), []
        yield partial(Lake.round, now=at), ROUND_POINTS
        if nth % 4 == 3:
            yield Lake.maintain, []
    yield partial(Lake.run, until=begin + timedelta(hours=4)), []


def comparable_rows(lake: Lake) -> dict[str, list[str]]:
    """Return all history rows without random IDs, submission positions and receipts of retried edits."""
    volatile = re.compile(r"(?<=delete:)[0-9a-f]{32}|\('place', \d+\), ")
    duplicate = repr(("reason", str(Reason.ALREADY_TAKEN_IN)))
    tables = history_rows(lake)
    return {name: sorted(volatile.sub("", row) for row in rows if duplicate not in row) for name, rows in tables.items()}


def test_mixed_writers_with_crashes_match_undisturbed_run(
    copy_new_lake: LakeCopier,
    spark: SparkSession,
    tmp_path: Path,
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rng = random.Random(request.config.getoption("--seed"))
    mails = [mail_generator.in_mbox(mail.raw) for mail in mail_generator.sample_mails(MAILS_PER_ROUND * ROUNDS)]
    steps = list(actions(mails, tmp_path))
    paths = {name: copy_new_lake(name) for name in ("undisturbed", "mixed")}

    monkeypatch.setattr(delta_rs, "IS_INSTALLED", False)
    with Lake.open(paths["undisturbed"], spark) as undisturbed:
        for action, _ in steps:
            action(undisturbed)

    crashes = 0
    for action, points in steps:
        monkeypatch.setattr(delta_rs, "IS_INSTALLED", rng.random() < 0.5)
        if points and rng.random() < 0.5:
            point = rng.choice(points), 1
            try:
                with Lake.open(paths["mixed"], spark, hook=crash_at(point)) as lake:
                    action(lake)
            except SimulatedCrash:
                crashes += 1
                print(f"ended {point[0]}: {action}")
            else:
                if points is ROUND_POINTS:
                    continue  # the round did not write that table, and repeating it would run the next cycle
            monkeypatch.setattr(delta_rs, "IS_INSTALLED", rng.random() < 0.5)
        with Lake.open(paths["mixed"], spark) as lake:
            action(lake)
    assert crashes, "no crash was injected; use another --seed"

    mixed = Lake.open(paths["mixed"], spark)
    assert comparable_rows(mixed) == comparable_rows(undisturbed)
    assert failed_checks(mixed) == set()
    for store in STORES:
        mixed.export_mail(store, "/Sales", tmp_path / store, "eml")
        out = {hashlib.sha256(file.read_bytes()).hexdigest() for file in (tmp_path / store).iterdir()}
        assert out >= {hashlib.sha256(raw).hexdigest() for raw in mails}
