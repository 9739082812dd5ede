"""The order of the steps of `maintain`, which lets rounds and edits continue between them.

Each step leaves a valid lake, so maintenance may be killed at any point. It takes the writer role twice: for a moment before it
deletes anything, and to rewrite the tables that it has compacted in advance. Other writers wait for it
(`storage.rounds.round_commit`).
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import groupby
from operator import attrgetter

from pfspark.errors import LakeError
from pfspark.maintenance import compaction, evidence, mapping_rows
from pfspark.maintenance.compaction import Compacted, Progress
from pfspark.maintenance.hosts.acknowledgements import read_awaited_peers
from pfspark.maintenance.purging import Purge
from pfspark.maintenance.rounds import fence_writers, run_maintenance_round
from pfspark.model.schemas import IMAP_MAPPING, KEY_TABLES, TABLE_RECORDS, TABLES
from pfspark.replication.head import Head
from pfspark.replication.runner import Runner
from pfspark.storage import cleanup, scratch
from pfspark.storage.delta import table_creation
from pfspark.storage.failures import is_write_conflict
from pfspark.storage.rounds import abandoned_rounds
from pfspark.storage.rounds.ledger import LEDGER, ROUND_TABLES, USER_TABLES
from pfspark.storage.rounds.round_commit import Purpose
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

logger = logging.getLogger(__name__)


def maintain(runner: Runner, now: datetime | None, progress: Progress) -> dict[str, int]:
    """Run all steps, and return the number of rows removed per table."""
    tables, started = runner.tables, datetime.now(UTC)
    runner.release_writer()
    with tables.sidecars.announcing_maintenance() as give_way:

        def begin(step: str) -> None:
            give_way()
            progress(step)

        begin("bodies")
        purge = Purge(now or started, started - compaction.BODY_GRACE, begin)
        purge.record(runner.head())
        head = fence_writers(runner)
        removed = Counter({"content": purge.complete(head)})
        removed += _remove_uncommitted(tables, head.snapshot, begin)
        optional = table_creation.optional_tables(tables)
        for name in (each for each in optional if each in KEY_TABLES):
            _shorten_history(tables, name)
        if IMAP_MAPPING in optional:
            removed[IMAP_MAPPING] = _compact_mapping(head, begin)
        with_keys = [each for each in optional if each in KEY_TABLES and TABLE_RECORDS in optional]
        is_rewritten = all([_purge_hidden_rows(tables, name, begin) for name in ("content", *with_keys)])  # each is tried
        proved = evidence.of_purge(purge.covered) if purge.covered and is_rewritten else {}
        compacted = compaction.compact(head.snapshot, head.state.evaluator)
        if head.snapshot.first_round > 1:  # a former backup, which no longer needs the versions that its `copied` row pins
            for name in USER_TABLES:
                table_creation.reset_retention(tables, name)
        vacuum_began = datetime.now(UTC)
        vacuumed = dict.fromkeys(_compact_files(tables, [*TABLES, *optional], compacted.rows, begin), vacuum_began)
        listings = {name: _list_table(tables, name, vacuumed.get(name), begin) for name in ("content", *with_keys)}
        for name in with_keys:
            _let_log_expire(tables, name)
        # The log may be all that shows a file to be expired.
        cleanup.clean_logs(head.snapshot, optional, spared=[name for name, each in listings.items() if each.undeleted])
        listings |= {name: evidence.with_log(tables, name, listings[name]) for name in with_keys}
        proved |= evidence.of_listings(listings.values())
        proved[evidence.SKIPPED] = int(not (is_rewritten and listings.keys() <= vacuumed.keys()))
        tables.files.remove_old_snapshots()
        scratch.sweep(tables, started - scratch.MAX_AGE)
        peers = read_awaited_peers(runner.exchange.reader, head)
        give_way()
        rewrite = partial(_rewrite, compacted, progress)
        return dict(removed + run_maintenance_round(runner, rewrite, Purpose.REWRITE, peers, proved))


def set_history(runner: Runner, history: timedelta) -> None:
    """Change the retained history in a round of its own, because a change of table properties makes concurrent commits fail."""

    def alter(head: Head) -> tuple[None, dict[str, str]]:
        table_creation.set_history(head.snapshot.tables, history)
        return None, {}

    table_creation.validate_history(history)  # before other writers start to wait
    with runner.tables.sidecars.announcing_maintenance():
        run_maintenance_round(runner, alter, Purpose.REWRITE)


@contextmanager
def _without_rounds(tables: Tables, name: str) -> Iterator[None]:
    """Keep rounds from committing to one of their tables in a local lake, where Delta can lose one of two concurrent commits."""
    with tables.writing(Purpose.MAINTENANCE) if name in (*ROUND_TABLES, LEDGER) else nullcontext():
        yield


def _purge_hidden_rows(tables: Tables, name: str, begin: Progress) -> bool:
    """Remove the deleted rows from the files of a table if it has deletion vectors, which a platform may enable by default.

    Return False if its catalog has refused that.
    """
    if tables.log.properties(name).get("delta.enableDeletionVectors", "").lower() == "true":
        begin(f"purging the deleted rows of {name}")
        if not tables.compactor.purge_deleted_rows(name):
            begin(f"skipped REORG of {name}: its catalog manages the table and must run it")
            return False
    return True


def _remove_uncommitted(tables: Tables, snapshot: Snapshot, begin: Progress) -> Counter[str]:
    """Delete the rows of killed and superseded writers, and return their numbers."""
    removed = Counter[str]()
    for name, found in groupby(abandoned_rounds.find(snapshot, tables.log.versions(ROUND_TABLES)), attrgetter("table")):
        begin(f"removing uncommitted rows from {name}")
        rows_by_round = {each.round: each.rows for each in found}
        with _without_rounds(tables, name):
            tables.writer.delete(name, f"round IN ({', '.join(map(str, rows_by_round))})")
        removed[name] = sum(rows_by_round.values())
    return removed


def _shorten_history(tables: Tables, name: str) -> None:
    try:
        table_creation.shorten_history(tables, name)
    except LakeError as error:  # a user may be allowed to write the table, but not to alter it
        logger.warning("Table `%s` keeps more history than it needs. %s", name, error)


def _let_log_expire(tables: Tables, name: str) -> None:
    try:
        tables.compactor.let_log_expire(name, table_creation.file_retention(tables, name))
    except LakeError as error:  # as in `_shorten_history`
        logger.warning("The Delta log of table `%s` may keep the keys of deleted rows. %s", name, error)


def _compact_mapping(head: Head, begin: Progress) -> int:
    """Delete the obsolete rows of the sync records, and return their number."""
    begin(f"removing obsolete rows from {IMAP_MAPPING}")
    try:
        return mapping_rows.remove_obsolete(head.snapshot, head.state.evaluator)
    except LakeError as error:  # without the lock of a local lake, a busy sync can win every attempt
        if error.__cause__ is None or not is_write_conflict(error.__cause__):
            raise
        begin(f"skipped the obsolete rows of {IMAP_MAPPING}: a sync keeps writing to it, so the next run removes them")
        return 0


def _compact_files(tables: Tables, names: Collection[str], to_rewrite: Collection[str], begin: Progress) -> set[str]:
    """Compact and vacuum some tables, and return those for which no statement was skipped."""
    completed = set()
    for name in names:
        begin(f"compacting {name}")
        with _without_rounds(tables, name):
            is_complete = tables.compactor.optimize_and_vacuum(name, optimize=name not in to_rewrite)
        if is_complete:
            completed.add(name)
        else:
            begin(f"skipped OPTIMIZE or VACUUM of {name}: its catalog manages the table and must run them")
    return completed


def _list_table(tables: Tables, name: str, vacuum_began: datetime | None, begin: Progress) -> evidence.Listed:
    """Check what the VACUUM of a table has deleted, and warn if it has left files behind."""
    begin(f"listing {name}")
    listed = evidence.list_table(tables, name, vacuum_began)
    if listed.undeleted:
        remedy = "Allow VACUUM to delete files there, or delete them yourself."
        logger.warning("Table `%s` in %s still has %s. %s", name, tables.where, listed.undeleted, remedy)
    return listed


def _rewrite(compacted: Compacted, progress: Progress, head: Head) -> tuple[Counter[str], dict[str, str]]:
    """Return the number of rows that the rewrite removes from each table, and the tables' new digests."""
    snapshot, evaluator = head.snapshot, head.state.evaluator
    current = compaction.with_later_rounds(compacted, snapshot, evaluator)
    digests = compaction.rewrite(snapshot, evaluator, current.rows, progress)
    return Counter(current.removed), digests
