"""Submitting the rows of a DataFrame or a stream as edits."""

from __future__ import annotations

from collections.abc import Callable

from pydantic import SkipValidation
from pyspark.sql import DataFrame

from pfspark.lake.context import LakeContext, When
from pfspark.lake.submission.bulk import SubmitResult, submit
from pfspark.lake.submission.sink import Sink


class Submission:
    """The `Lake` methods that write DataFrames."""

    _context: LakeContext

    def submit(
        self,
        df: SkipValidation[DataFrame],  # its own check says how to convert another kind of DataFrame
        store: str,
        folder: str | None = None,
        *,
        batch_id: str | None = None,
        org: str | None = None,
        at: When = None,
    ) -> SubmitResult:
        """Post, modify, upsert and delete items in bulk, with one edit for each row.

        The DataFrame is evaluated once, on the executors. Its rows are validated together and committed all or none. They stay
        pending until a round ingests them. See `pfspark docs dataframes`.

        Args:
            df: Rows with a `body`, which is binary or a string and may be null for a deletion. The optional columns are `name`,
                `properties`, `at`, `edit_id`, `folder`, `action` (`post`, `modify`, `upsert` or `delete`), `item` and `base`.
                An upsert, and a deletion without an `item`, address the items of a `name`.
            store: Store at which the edits are made.
            folder: Path or ID of the folder for the rows without a `folder`.
            batch_id: Idempotency key. If the organization has a batch with this ID, nothing is submitted.
            org: Organization name. Optional if the lake has only one.
            at: Time of the rows without an `at`. Defaults to the system time.

        Returns:
            The number of rows that were `submitted`, and of those that were `known` by their `edit_id` or by `batch_id`.

        Raises:
            UsageError: If the organization or store is unknown, or a column or row is invalid. The message has the number of
                invalid rows and three examples.
            RefusedError: If the store is retired or belongs to another host, or if rows are valid but name a folder without a
                replica at the store, an unknown or deleted item, or an unknown or stale base.
        """
        return submit(self._context, df, store, folder, batch_id=batch_id, org=org, at=at)

    def sink(
        self, store: str, folder: str | None = None, *, app_id: str, org: str | None = None, at: When = None
    ) -> Callable[[DataFrame, int], None]:
        """Return a function for `foreachBatch` that submits each micro-batch of a stream exactly once.

        The stream fails instead of dropping rows if a new checkpoint repeats a micro-batch number with other data, or if
        the lake lacks an earlier micro-batch, as after a restore from a backup. Pass it every micro-batch, even an empty one.

        Args:
            store: Store at which the edits are made.
            folder: Path or ID of the folder for the rows without a `folder`.
            app_id: Name of the stream, unique in the organization. Choose a new one when you replace the checkpoint.
                The sinks of one stream can share it if they write to different stores or folders.
            org: Organization name. Optional if the lake has only one.
            at: Time of the rows without an `at`. Defaults to the system time of each micro-batch.

        Returns:
            A function of a micro-batch, with the columns of `submit`, and its number. It can be sent to a Spark Connect server.

        Raises:
            UsageError: If the organization, store or folder is unknown, or `app_id` is empty.
            RefusedError: If the store is retired or belongs to another host.
        """
        return Sink(self._context, store, folder, app_id, org, at)
