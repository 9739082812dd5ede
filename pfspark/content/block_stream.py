"""Stream a body that is stored in blocks to the driver, in order and in constant memory."""

from __future__ import annotations

import hashlib
from collections.abc import Generator, Mapping, Sequence
from datetime import datetime

from pfspark.content.body_join import CORRUPT, MISSING
from pfspark.content.body_transfer import LOCATIONS, added_between
from pfspark.content.stored_blocks import hashes_of, in_pages, listed_blocks
from pfspark.documents.hashing import BackgroundHash
from pfspark.errors import LakeError
from pfspark.model import blocks
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import PUSHED_KEYS, Evaluator

BODIES = struct("hash string, body binary")


class UnreadableBodyError(LakeError):
    """A block or a block list is missing or damaged."""


def stream_blocks(evaluator: Evaluator, content: Relation, digest: str, item: str) -> Generator[bytes] | None:
    """Return the blocks of a body, or None if `content` has no block list for it.

    Each block is verified before it is yielded, and the whole body after the last one. The generator raises
    `UnreadableBodyError`, which names the `item`, so use the bytes only once it is exhausted.
    """
    hashes = listed_blocks(evaluator, content, digest)
    return None if hashes is None else _BlockReader(evaluator, content, item).body(digest, hashes)


class _BlockReader:
    def __init__(self, evaluator: Evaluator, content: Relation, item: str) -> None:
        self._evaluator, self._content, self._item = evaluator, content, item

    def body(self, digest: str, hashes: Sequence[str]) -> Generator[bytes]:
        page_blocks = min(PUSHED_KEYS, limits.MAX_BYTES // blocks.LAYOUT.block_bytes - 1)  # a page stays within the cache limit
        with BackgroundHash() as whole:
            for section in in_pages(hashes):
                times = self._locate(section)
                for page in in_pages(section, page_blocks):
                    whole.update(*(bodies := self._page(page, times)))
                    yield from bodies
            if whole.hexdigest() != digest:
                raise UnreadableBodyError(CORRUPT % self._item)

    def _locate(self, hashes: Sequence[str]) -> dict[str, datetime | None]:
        """Return when each block was stored. A filter on that time allows Delta data skipping, whereas a hash does not."""
        found = self._evaluator.matching(self._content.select(LOCATIONS), hashes_of({*hashes})).fetched()
        times = {row["hash"]: row["at"] for row in self._evaluator.collect(found).to_pylist()}
        if not times.keys() >= {*hashes}:
            raise UnreadableBodyError(MISSING % self._item)
        return times

    def _page(self, hashes: Sequence[str], times: Mapping[str, datetime | None]) -> list[bytes]:
        """Return the verified blocks with these hashes, in order. The `times` at which they were stored narrow the scan."""
        dated = [at for each in hashes if (at := times[each])]
        intact = self._intact(added_between(self._content, min(dated, default=None), max(dated, default=None)), hashes)
        if damaged := [each for each in hashes if each not in intact]:  # `content` may have another row for them
            intact |= self._intact(self._content, damaged)
        if not intact.keys() >= {*hashes}:
            raise UnreadableBodyError(CORRUPT % self._item)
        return [intact[each] for each in hashes]

    def _intact(self, content: Relation, hashes: Sequence[str]) -> dict[str, bytes]:
        stored = content.where(lambda column: column("hash").isin(sorted({*hashes}))).select(BODIES).fetched()
        bodies = self._evaluator.collect(stored)["body"].drop_null().to_pylist()
        return {hashlib.sha256(each).hexdigest(): each for each in bodies}
