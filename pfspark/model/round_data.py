"""The inputs and outputs of a round, as named groups of DataFrames."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pyspark.sql import DataFrame


@dataclass(frozen=True)
class Hierarchy:
    """Each store's view of the hierarchy: folder properties, folders and replica lists."""

    tree: DataFrame
    folders: DataFrame
    lists: DataFrame


@dataclass(frozen=True)
class RoundInputs:
    """The inputs of a round: the directory, pending edits and each store's replication state (`schemas.TABLES_AND_VIEWS`).

    `mail` has the in-flight messages and `letters` their status parts. `array` has the backfill arrays, `agenda` the scheduled
    tasks, and `lives` the peers' known incarnations. `taken` has the IDs of pending edits that were already ingested.
    `remote`, `confirmed` and `floors` concern only organizations with several hosts, and may be omitted.
    """

    stores: DataFrame
    links: DataFrame
    conditions: DataFrame
    faults: DataFrame
    edits: DataFrame
    taken: DataFrame
    changes: DataFrame
    mail: DataFrame
    letters: DataFrame
    tree: DataFrame
    folders: DataFrame
    lists: DataFrame
    replicas: DataFrame
    state: DataFrame
    array: DataFrame
    agenda: DataFrame
    contacts: DataFrame
    lives: DataFrame
    remote: DataFrame | None = None
    confirmed: DataFrame | None = None
    floors: DataFrame | None = None

    @property
    def trees(self) -> Hierarchy:
        """The hierarchy before the round."""
        return Hierarchy(self.tree, self.folders, self.lists)


@dataclass(frozen=True)
class RoundOutputs:
    """The outputs of a round: new table rows, and rows that replace state by key (`state_schemas.REPLACEMENT_KEYS`).

    `named` has further `backfill` rows, for the stores that must respond to a status request. `dirty` has the keys of the
    replicas that the round recomputed. A round with `violations` must not be committed.
    """

    changes: DataFrame
    messages: DataFrame
    receipts: DataFrame
    state: DataFrame
    replicas: DataFrame
    backfill: DataFrame
    named: DataFrame
    agenda: DataFrame
    tree: DataFrame
    folders: DataFrame
    lists: DataFrame
    array: DataFrame
    dirty: DataFrame
    contacts: DataFrame
    lives: DataFrame
    violations: DataFrame
