"""The cost of syncing commits, against the same work with PFSPARK_FSYNC=off.

pytest --bench -s tests/bench/test_durability.py

The two lakes alternate, and the figures are medians of 20.
"""

import time
from datetime import UTC, datetime, timedelta
from statistics import median

from pfspark.lake import Lake
from pfspark.storage.recovery import durability
from tests.support.lakes import two_stores

WARM_UP, ROUNDS = 6, 20


def test_small_rounds(spark, tmp_path, monkeypatch):
    lakes = {setting: Lake.create(tmp_path / setting, spark) for setting in ("on", "off")}
    seconds = {(setting, step): [] for setting in lakes for step in ("post", "round")}
    for lake in lakes.values():
        two_stores(lake)
    for nth in range(WARM_UP + ROUNDS):
        now = datetime(2026, 1, 5, tzinfo=UTC) + nth * timedelta(minutes=5)
        for setting in sorted(lakes, reverse=nth % 2):
            monkeypatch.setenv(durability.VARIABLE, setting)
            started = time.perf_counter()
            lakes[setting].post("PFS1", "/Sales", f"item {nth}", at=now)
            posted = time.perf_counter()
            assert lakes[setting].round(now).counts["changes"]
            seconds[setting, "post"].append(posted - started)
            seconds[setting, "round"].append(time.perf_counter() - posted)
    for step in ("post", "round"):
        synced, unsynced = (median(seconds[setting, step][WARM_UP:]) for setting in lakes)
        print(f"\n{step}: {synced * 1000:.0f} ms synced, {unsynced * 1000:.0f} ms unsynced, ratio {synced / unsynced:.2f}")
    for lake in lakes.values():
        lake.close()
