"""The inputs and outputs of a round, as named groups of DataFrames."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pyspark.sql import DataFrame


@dataclass(frozen=True)
class Hierarchy:
    """Each store's view of the hierarchy: folder properties, folders and replica lists."""

    folder_properties: DataFrame
    hierarchy: DataFrame
    replica_lists: DataFrame


@dataclass(frozen=True)
class RoundInputs:
    """The inputs of a round: the directory, pending edits and each store's replication state (`state_schemas.VIEWS`).

    `in_flight_statuses` has the status parts of the messages in `in_flight`, and `agenda` the scheduled tasks.
    `ingested_edit_ids` has the IDs of pending edits that were already ingested.
    `remote`, `confirmed` and `floors` concern only organizations with several hosts.
    """

    stores: DataFrame
    links: DataFrame
    conditions: DataFrame
    faults: DataFrame
    edits: DataFrame
    ingested_edit_ids: DataFrame
    changes: DataFrame
    in_flight: DataFrame
    in_flight_statuses: DataFrame
    folder_properties: DataFrame
    hierarchy: DataFrame
    replica_lists: DataFrame
    replicas: DataFrame
    state: DataFrame
    backfill_array: DataFrame
    agenda: DataFrame
    peer_contacts: DataFrame
    peer_incarnations: DataFrame
    remote: DataFrame
    confirmed: DataFrame
    floors: DataFrame

    @property
    def trees(self) -> Hierarchy:
        """The hierarchy before the round."""
        return Hierarchy(self.folder_properties, self.hierarchy, self.replica_lists)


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
    folder_properties: DataFrame
    hierarchy: DataFrame
    replica_lists: DataFrame
    backfill_array: DataFrame
    dirty: DataFrame
    peer_contacts: DataFrame
    peer_incarnations: DataFrame
    violations: DataFrame
