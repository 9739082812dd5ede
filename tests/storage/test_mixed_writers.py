"""Any mix of Spark and delta-rs writes, with crashes and retries, gives the same result as an undisturbed run.

`--seed` selects the writers and the crash points.
"""

from __future__ import annotations

import hashlib
import random
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.model.constants import Reason
from pfspark.storage.delta import delta_rs
from tests.support import mail_generator
from tests.support.lakes import DAY, LakeCopier, SimulatedCrash, crash_at, failed_checks, history_rows

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss, pytest.mark.usefixtures("as_shipped")]

Action = Callable[[Lake], object]
FIRST, SECOND, CONVERGED = (f"{DAY}00:{minute}:00Z" for minute in (20, 25, 35))
STORES = ("PFS1", "PFS2")
MAILS = 30


def actions(box: Path) -> list[Action]:
    """Return the actions that crash: three kinds of edits, a round that ingests them, and one that delivers them."""
    return [
        partial(Lake.post, store="PFS1", folder="/Sales", body="posted", name="posted", at=FIRST, edit_id="post"),
        partial(Lake.modify, store="PFS2", folder="/Sales", item="first", body="better", at=FIRST, edit_id="modify"),
        partial(Lake.import_mail, paths=box, store="PFS2", folder="/Sales", at=FIRST),
        partial(Lake.round, now=FIRST),
        partial(Lake.round, now=SECOND),
    ]


def finish(lake: Lake) -> None:
    """Delete an item, compact the files of both writers, and let the replicas converge."""
    lake.delete("PFS1", "/Sales", "posted", at=SECOND)
    lake.maintain(SECOND)
    lake.run(CONVERGED)


def comparable_rows(lake: Lake) -> dict[str, list[str]]:
    """Return all history rows without random IDs, submission positions and receipts of retried edits."""
    volatile = re.compile(r"(?<=delete:)[0-9a-f]{32}|\('place', \d+\), ")
    duplicate = repr(("reason", str(Reason.ALREADY_TAKEN_IN)))
    tables = history_rows(lake)
    return {name: sorted(volatile.sub("", row) for row in rows if duplicate not in row) for name, rows in tables.items()}


def test_mixed_writers_with_crashes_match_undisturbed_run(
    copy_busy_lake: LakeCopier, spark: SparkSession, tmp_path: Path, pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each action crashes with one writer and is retried with the other. The writers take turns to begin."""
    rng = random.Random(pytestconfig.getoption("--seed"))
    mails = [mail_generator.in_mbox(mail.raw) for mail in mail_generator.sample_mails(MAILS)]
    mail_generator.write_mbox(tmp_path / "box", mails)
    paths = {name: copy_busy_lake(name) for name in ("undisturbed", "mixed")}

    for nth, action in enumerate(actions(tmp_path / "box"), start=rng.randrange(2)):
        points: list[str] = []
        with Lake.open(paths["undisturbed"], spark, hook=points.append) as lake:
            action(lake)
        point, begins_with_spark = rng.choice(sorted({*points})), nth % 2 == 0
        print(f"{'Spark' if begins_with_spark else 'delta-rs'} crashes {point}: {action}")
        with monkeypatch.context() as patch:
            patch.setattr(delta_rs, "IS_INSTALLED", not begins_with_spark)
            with Lake.open(paths["mixed"], spark, hook=crash_at((point, 1))) as lake, pytest.raises(SimulatedCrash):
                action(lake)
            patch.setattr(delta_rs, "IS_INSTALLED", begins_with_spark)
            with Lake.open(paths["mixed"], spark) as lake:
                action(lake)
    for name in ("edits", "state", "rounds"):
        commits = delta_rs.commits(paths["mixed"] / name, 6)
        assert {"Apache-Spark" in commit["engineInfo"] for commit in commits} == {True, False}, name

    with Lake.open(paths["undisturbed"], spark) as undisturbed, Lake.open(paths["mixed"], spark) as mixed:
        finish(undisturbed)
        finish(mixed)
    assert comparable_rows(mixed) == comparable_rows(undisturbed)
    assert failed_checks(mixed) == set()
    unquoted = [re.sub(rb"(?m)^>(>*From )", rb"\1", raw) for raw in mails]  # as in any export but to an mbox
    for store in STORES:
        mixed.export_mail(store, "/Sales", tmp_path / store, "eml")
        out = {hashlib.sha256(file.read_bytes()).hexdigest() for file in (tmp_path / store).iterdir()}
        assert out >= {hashlib.sha256(raw).hexdigest() for raw in unquoted}
