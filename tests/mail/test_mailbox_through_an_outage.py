"""End-to-end test: varied messages replicate to four stores in two sites despite an outage and export unchanged."""

from __future__ import annotations

import hashlib
from collections import Counter
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from tests.support import mail_generator
from tests.support.selection import only

pytestmark = pytest.mark.exhaustive

DAY = "2026-01-05T"
STORES = {"PFS1": "Redmond", "PFS2": "Redmond", "PFS3": "Paris", "PFS4": "Paris"}


def digests(bodies: list[bytes]) -> Counter[str]:
    return Counter(hashlib.sha256(body).hexdigest() for body in bodies)


@pytest.mark.data_loss
@pytest.mark.parametrize("count", only(300, among=[300, 2_000]))
def test_imported_mail_replicates_unchanged_after_outage(spark: SparkSession, tmp_path: Path, count: int) -> None:
    # An import lists a blank file instead of posting it.
    raws = [sample.raw for sample in mail_generator.sample_mails(count) if sample.raw.strip()]
    halves = {"PFS1": raws[: count // 2], "PFS3": raws[count // 2 :]}
    notes = {store: f"after the outage, {store}".encode() for store in STORES}
    timeouts = ["10m", "10m", "10m"]
    seen: Counter[str] = Counter()
    with Lake.create(tmp_path / "lake", spark) as lake:
        options = {"backfill_timeouts": {"local": timeouts, "remote": timeouts}}
        lake.organization(profile="modern", options=options, start=f"{DAY}00:00:00Z")
        for name, site in STORES.items():
            lake.store(name, site)
        lake.link("Redmond", "Paris", cost=10, delay="5m")
        lake.folder_create("PFS1", "/Mail", list(STORES), at=f"{DAY}00:00:00Z")
        lake.run(f"{DAY}00:30:00Z")
        for store, half in halves.items():
            folder = tmp_path / store
            folder.mkdir()
            for number, raw in enumerate(half):
                (folder / f"{number:05}.eml").write_bytes(raw)
            counts = lake.import_mail(folder, store, "/Mail", at=f"{DAY}00:31:00Z")
            new_count = (digests(half) - seen).total()  # each identical copy that was already imported adds nothing
            assert counts == {"posted": new_count, "known": len(half) - new_count, "unkept": 0}
            seen |= digests(half)
        # Paris is disconnected while both halves are sent, so neither site receives the other's half.
        lake.run(f"{DAY}00:45:00Z", disconnected=["PFS3", "PFS4"])
        applied = {row["store"]: row["applied"] for row in lake.state().where("folder = '/Mail'").collect()}
        assert applied["PFS1"] == applied["PFS2"] != applied["PFS3"] and applied["PFS4"] == ""
        for store, note in notes.items():
            lake.post(store, "/Mail", note, at=f"{DAY}00:50:00Z")
        lake.run(f"{DAY}01:25:00Z")
        assert lake.gaps().count() == 0
        for store in STORES:
            lake.export_mail(store, "/Mail", tmp_path / f"{store}-out", "eml")
    expected = seen + digests([*notes.values()])
    for store in STORES:
        assert digests([file.read_bytes() for file in (tmp_path / f"{store}-out").iterdir()]) == expected, store
