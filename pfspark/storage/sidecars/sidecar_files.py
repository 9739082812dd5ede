"""Names of the files and directories that are stored next to the tables of a local lake."""

from __future__ import annotations

WRITER_LOCK = "_writer.lock"
"""The round writer's lock. Its first line holds the host and process, and its second the last ledger version."""
APPEND_LOCK = "_append.lock"
MAINTENANCE_LOCK = "_maintenance.lock"
"""The file that `maintain` locks while it runs. A writer that has to wait updates its modification time."""
SYNC_LOCKS = "_sync"
"""The directory that has a lock file for each IMAP account."""
BASE = "_base.zip"
"""The state snapshot of format 3, which maintenance removes."""
BASE_FILES = "_base"
"""The directory that holds the large tables of a format 3 snapshot."""
SCRATCH = "_scratch"
"""Intermediate results of the running round."""
CERTIFICATE = "_audit.json"
"""The result of the last audit."""
DAMAGED = "_damaged"
"""The files that were set aside after a power failure or by a repair."""
BACKUP = "_backup.json"
"""The round and the table versions of a backup."""
BACKUP_STAGED, BACKUP_READY = "_backup.staged", "_backup.ready"
"""The new log files of a backup while they are copied, and from its commit until they are in place."""

NAMES = {WRITER_LOCK, APPEND_LOCK, MAINTENANCE_LOCK, SYNC_LOCKS, BASE, BASE_FILES, SCRATCH, CERTIFICATE, DAMAGED}
"""The sidecar names that do not keep `init` from using a directory."""
