"""Remove the log files that a lake no longer needs and that Delta's VACUUM leaves behind."""

from __future__ import annotations

from collections.abc import Collection

from pfspark.model.schemas import TABLES
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.snapshot import Snapshot


def clean_logs(snapshot: Snapshot, optional: Collection[str], *, spared: Collection[str] = ()) -> None:
    """Delete the expired log files and abandoned temporary files of a local lake. Delta cleans the logs of other lakes.

    This needs no writer role. Rounds that commit after `snapshot` pin the same or later versions, which are all kept. The
    `spared` tables keep their whole logs.
    """
    tables, row = snapshot.tables, snapshot.row

    def pinned_versions() -> dict[str, int]:
        pinned = {**row.versions, "edits": min(row.versions["edits"], row.cursors["edits"]), LEDGER: tables.log.version(LEDGER)}
        pinned |= tables.log.versions(optional)
        names = pinned.keys() & {*TABLES, *optional}  # older formats have fewer tables
        return {name: pinned[name] for name in names - {*spared}}

    tables.files.clean_logs(pinned_versions)
