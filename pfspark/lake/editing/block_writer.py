"""Store a large file in `content`, before the edit that refers to it is appended."""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from datetime import UTC, datetime

import pyarrow as pa
from pyspark.sql import DataFrame

from pfspark.content.body_transfer import offered_content, renew_bodies
from pfspark.content.stored_blocks import LISTS, in_pages, lacking_blocks
from pfspark.documents.reading import CHANGED
from pfspark.errors import LakeError, OtherWriterError
from pfspark.lake.context import LakeContext
from pfspark.maintenance.rounds import run_maintenance_round
from pfspark.model import blocks
from pfspark.model.blocks import Block, BlockList
from pfspark.rules import blocks as block_rules
from pfspark.spark.data.relation import Relation
from pfspark.storage.failures import is_disk_full

Load = Callable[[Sequence[Block]], pa.Table | DataFrame]
"""Returns some blocks of the file as rows of `content`. For a block that has changed, it raises OSError or omits the row."""


def store_blocks(context: LakeContext, body: BlockList, load: Load, *, commit_bytes: int) -> None:
    """Append a block list, and then the blocks that the lake lacks. An interrupted call keeps the blocks that it has committed.

    The list comes first, because it keeps maintenance from deleting its blocks, including those that the lake already has.

    Raises:
        OSError: If this file cannot be stored, but others may be. `strerror` has the cause.
        LakeError: If the lake cannot be written.
    """
    _upgrade_format(context)
    tables, evaluator, snapshot = context.tables, context.current().evaluator, context.runner.last_snapshot()

    def lacking() -> list[Block]:
        by_hash = {each.hash: each for each in body.blocks()}
        return [by_hash[each] for each in lacking_blocks(evaluator, snapshot, body.hashes)]

    if shortage := tables.files.shortage(sum(each.size for each in lacking())):
        raise OSError(errno.ENOSPC, shortage)
    new = Relation.of([{**body._asdict(), "at": datetime.now(UTC)}], block_rules.NEW_LISTS)
    try:
        tables.writer.append("content", evaluator.rows_to_append(evaluator.run(block_rules.as_content(new.node))))
        for page in in_pages(missing := lacking(), max(1, commit_bytes // blocks.LAYOUT.block_bytes)):
            tables.writer.append("content", load(page))
    except LakeError as error:
        if not is_disk_full(error):
            raise
        raise OSError(errno.ENOSPC, f"it does not fit on the disk of the lake at {tables.where}. Free some space") from error
    if missing and lacking():
        raise OSError(errno.EAGAIN, CHANGED)


def keep_blocks(context: LakeContext, hashes: Relation) -> None:
    """Protect the blocks of these bodies from a purge. Call it after their lists were appended again.

    Raises:
        LakeError: If a block is already gone.
    """
    evaluator, snapshot = context.current().evaluator, context.runner.last_snapshot()
    listed = block_rules.distinct_blocks(hashes.node, content=offered_content(snapshot).select(LISTS).node)
    if not renew_bodies(evaluator, snapshot, evaluator.run(listed)).is_empty:
        raise LakeError("Maintenance has just deleted a part of a large file. Nothing was submitted. Run the command again.")


def _upgrade_format(context: LakeContext) -> None:
    """Commit an empty maintenance round if the lake's format would still admit a release that does not know blocks."""
    if context.tables.snapshot().row.format >= blocks.FIRST_FORMAT:
        return
    try:
        run_maintenance_round(context.runner, lambda _head: (None, {}))
    except OtherWriterError as error:
        remedy = "Upgrade pfspark for the process that runs the rounds, or stop it and run `pfspark maintain`"
        raise OSError(errno.EBUSY, f"a file of this size needs lake format {blocks.FIRST_FORMAT}. {remedy}") from error
    context.runner.release_writer()
