"""Check that a write has changed the checksum of a table by that of its own rows, reading only what it has touched.

A *checksum* is a row count and the sum of the rows' hashes, so checksums can be added and subtracted. Before it writes, the sync
records its *intention*: the checksums of the rows that it will add and remove. `removed` is None if it replaces all.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from pfspark.spark.execution.evaluator import Evaluator
from pfspark.sync.table.delta import data_files, log_files
from pfspark.sync.table.delta.history import LoggedCommit
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.rows.checksums import Checksum, sized_checksums
from pfspark.sync.table.rows.key_filter import ALL_KEYS, KeyFilter
from pfspark.sync.table.state.pass_state import Intention


def is_as_intended(
    evaluator: Evaluator, table: TableView, write: LoggedCommit, intention: Intention, key: Sequence[str], keys: KeyFilter
) -> bool:
    """Return whether a commit has added and removed exactly the intended rows. The filter `keys` must accept their keys.

    The cheapest evidence is tried first: the commit's data files, then the change feed of an append. Otherwise the table's
    checksums before and after the commit are compared.
    """
    version, added, removed = write.commit.version, intention.added, intention.removed
    if added is None:
        return False
    if removed is None:
        return sized_checksums(evaluator, [table.hashes(version)], added.rows) == [added]
    if log_files.attempt(table, lambda: _files_match(evaluator, table, write, added, removed)):
        return True
    if write.operation == "WRITE" and table.has_feed and not removed.rows:  # the feed of an append is the files that it has added
        feed = table.change_feed(version - 1).where(f"_commit_version = {version}")
        return sized_checksums(evaluator, [feed.selectExpr(f"{table.identity().hash} AS hash")], added.rows) == [added]
    # A write that has copied other rows may have altered any of them. Without a key, the filter accepts only removed rows.
    is_unbounded = write.copied_rows or (added.rows and not key)
    versions = [table.hashes(each, ALL_KEYS if is_unbounded else keys, key) for each in (version, version - 1)]
    after, before = sized_checksums(evaluator, versions, table.estimated_rows + added.rows)
    return after - before == added - removed


def _files_match(evaluator: Evaluator, table: TableView, write: LoggedCommit, added: Checksum, removed: Checksum) -> bool:
    """Return whether the files that a commit has added and removed show that it is as intended.

    False is not proof of a wrong write: it is also returned if the files cannot be read, or cannot decide the question.
    """
    changes = data_files.changed_files(table, [write.commit.version])
    if changes is None or (changes.has_deletion_vectors and write.copied_rows != 0):
        return False
    rows = added.rows + removed.rows + (write.copied_rows or 0)
    if changes.has_deletion_vectors:  # the removed rows stay in their files, and the next count of all rows covers them
        return data_files.net_checksum(evaluator, table, replace(changes, removed=[]), rows) == added
    return data_files.net_checksum(evaluator, table, changes, rows) == added - removed
