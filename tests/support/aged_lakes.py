"""Lengthen the ledger of a local lake without running rounds."""

from dataclasses import replace
from datetime import timedelta
from itertools import islice

from pfspark.spark.data.conversion import rows_of
from pfspark.storage.rounds.ledger import LEDGER

ROWS_PER_FILE = 100_000


def lengthen_ledger(lake, rows):
    """Add rounds until the ledger has `rows` rows, a third of them `opened`, as the bursts of a watching sync do.

    The rounds write no other table, so their ledger rows have no counts and row digests. They are validly chained, and do not
    update the summary, like those of an earlier release.
    """
    lake.close()
    tables = lake._context.tables
    generated = _following(tables.snapshot(), rows)
    while batch := [row.to_dict() for row in islice(generated, ROWS_PER_FILE)]:
        assert tables.writer.try_append_once(LEDGER, rows_of(LEDGER, batch), batch[-1]["round"])


def _following(snapshot, last):
    first = row = replace(snapshot.row, counts={}, facts={}, restored=())
    for number in range(first.round + 1, last + 1):
        elapsed, is_opened = timedelta(microseconds=number - first.round), (last - number) % 3 == 2
        turns = {} if is_opened else {org: at + elapsed for org, at in snapshot.summary.clocks.items()}
        at, kind = first.ended + elapsed, "opened" if is_opened else "played"
        yield (row := replace(first, round=number, kind=kind, turns=turns, began=at, ended=at).sealed(row.digest))
