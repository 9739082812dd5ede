"""Look up block lists and blocks in a lake, without reading a body."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from pfspark.content.body_transfer import lacking_hashes
from pfspark.rules import blocks, transfer
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import PUSHED_KEYS, Evaluator
from pfspark.storage.snapshot import Snapshot

LISTS = struct(blocks.LISTS)


def hashes_of(values: Iterable[str]) -> Relation:
    """Wrap hashes that are on the driver."""
    return Relation.of(({"hash": each} for each in values), transfer.HASHES)


def in_pages[T](values: Sequence[T], size: int = PUSHED_KEYS) -> Iterator[Sequence[T]]:
    """Split a sequence. By default, a page of hashes is short enough to become the filter of a scan."""
    return (values[start : start + size] for start in range(0, len(values), size))


def listed_blocks(evaluator: Evaluator, content: Relation, digest: str) -> list[str] | None:
    """Return the hashes of a body's blocks in order. The result is None without a list, and empty if the list is damaged."""
    # The size lets a scan skip the files that have only bodies.
    stored = content.where(lambda column: (column("size") == 0) & (column("hash") == digest)).select(LISTS).fetched()
    if (lists := evaluator.run(blocks.lists(stored.node))).is_empty:
        return None
    expanded = blocks.blocks_of(lists.node, content=blocks.intact_lists(lists.node))
    return list(evaluator.collect(expanded).sort_by("position")["hash"].to_pylist())


def lacking_blocks(evaluator: Evaluator, snapshot: Snapshot, hashes: Sequence[str]) -> list[str]:
    """Return the hashes of the blocks that a lake lacks (see `lacking_hashes`), each once and in the given order."""
    lacking: list[str] = []
    for page in in_pages([*dict.fromkeys(hashes)]):
        absent = {*evaluator.collect(lacking_hashes(evaluator, snapshot, hashes_of(page)))["hash"].to_pylist()}
        lacking += (each for each in page if each in absent)
    return lacking
