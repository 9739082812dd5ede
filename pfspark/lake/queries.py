"""Queries of a lake that return DataFrames."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import LakeError, UsageError
from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.lake.reading.snapshots import check_exists, check_queryable, open_reader, record_filter
from pfspark.lake.record_queries import query_records
from pfspark.model import round_tokens
from pfspark.model.output_schemas import RECORD_SCHEMAS, JsonRecord
from pfspark.query import records
from pfspark.query.folders import folder_refs
from pfspark.query.items import item_rows, mail_rows
from pfspark.query.reader import SnapshotReader
from pfspark.spark.data.conversion import records_to_arrow, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import PAGE_ROWS, Evaluator


class DataFrameQueries:
    """The `Lake` methods that return DataFrames."""

    _context: LakeContext

    def table(self, name: str, as_of: When = None, *, org: str | None = None) -> DataFrame:
        """Read the committed rows of a table.

        A state table is returned as stored, with superseded rows and tombstones, and is empty for rounds of formats 1 to 3.
        Use `sql` for its current rows. `imap_mapping` is also returned as stored, and is empty before the first sync.

        Args:
            name: Table name. Run `pfspark docs NAME` for its columns.
            as_of: Round number or time to query. Defaults to the current state.
            org: Organization whose clock interprets a time in `as_of`. By default, the last round before any organization
                passed that time is used.

        Returns:
            A DataFrame with the rows of all organizations.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        tables = self._context.tables
        return tables.snapshot(round_or_time(as_of), org).relation(name).frame(tables.spark)

    def state(
        self, as_of: When = None, *, store: str | None = None, folder: str | None = None, org: str | None = None
    ) -> DataFrame:
        """Return the CNSets of each replica as text. See also `ranges`.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            store: Limit the result to this store.
            folder: Limit the result to this folder path or ID.
            org: Limit the result to this organization.

        Returns:
            A DataFrame with one row per store and folder, including missing changes and reported peer state.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        return _filtered(self._context, records.cnsets, open_reader(self._context, as_of, org), store, folder, as_of, org)

    def ranges(
        self, as_of: When = None, *, store: str | None = None, folder: str | None = None, org: str | None = None
    ) -> DataFrame:
        """Return the CNSets of `state` as ranges for use with `pfspark.cnset`.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            store: Limit the result to this store.
            folder: Limit the result to this folder path or ID.
            org: Limit the result to this organization.

        Returns:
            A DataFrame with one row per range. `entry` is `applied`, `empty`, `sent`, `missing`, `lost` or `reported`.
            `about` is the peer for `reported`, otherwise the store itself. `id` distinguishes folders with the same path.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        return _filtered(self._context, records.ranges, open_reader(self._context, as_of, org), store, folder, as_of, org)

    def replicas(
        self, as_of: When = None, *, store: str | None = None, folder: str | None = None, org: str | None = None
    ) -> DataFrame:
        """Return the status of each replica.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            store: Limit the result to this store.
            folder: Limit the result to this folder path or ID.
            org: Limit the result to this organization.

        Returns:
            A DataFrame with one row per store and folder, with missing changes and the reported and actual state of peers.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        return _filtered(self._context, records.replicas, open_reader(self._context, as_of, org), store, folder, as_of, org)

    def folders(
        self, as_of: When = None, *, store: str | None = None, folder: str | None = None, org: str | None = None
    ) -> DataFrame:
        """List the folders in each store's hierarchy.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            store: Limit the result to this store.
            folder: Limit the result to this folder path or ID.
            org: Limit the result to this organization.

        Returns:
            A DataFrame with one row per store and folder, with its path, ID and replica list.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        return _filtered(self._context, records.folders, open_reader(self._context, as_of, org), store, folder, as_of, org)

    def stores(self, as_of: When = None, *, store: str | None = None, org: str | None = None) -> DataFrame:
        """List the stores in the directory.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            store: Limit the result to this store.
            org: Limit the result to this organization.

        Returns:
            A DataFrame with one row per store.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        return to_dataframe(self._context, "store", query_records(self._context, "stores", as_of, org=org, store=store))

    def gaps(
        self, as_of: When = None, *, store: str | None = None, folder: str | None = None, org: str | None = None
    ) -> DataFrame:
        """List the entries of the backfill arrays.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            store: Limit the result to this store.
            folder: Limit the result to this folder path or ID.
            org: Limit the result to this organization.

        Returns:
            A DataFrame with one row per missing range, with its detection time, last request and next request time.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        reader = open_reader(self._context, as_of, org)
        return _filtered(self._context, reader.gap_query, reader, store, folder, as_of, org)

    def referrals(
        self, as_of: When = None, *, store: str | None = None, folder: str | None = None, org: str | None = None
    ) -> DataFrame:
        """List the replicas to which each store refers clients.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            store: Limit the result to this store.
            folder: Limit the result to this folder path or ID.
            org: Limit the result to this organization.

        Returns:
            A DataFrame with one row per store and folder.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        return _filtered(self._context, records.referrals, open_reader(self._context, as_of, org), store, folder, as_of, org)

    def events(
        self, as_of: When = None, *, store: str | None = None, folder: str | None = None, org: str | None = None
    ) -> DataFrame:
        """List replication events as Exchange would log them.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            store: Limit the result to this store.
            folder: Limit the result to this folder path or ID.
            org: Limit the result to this organization.

        Returns:
            A DataFrame with one row per event.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        return to_dataframe(
            self._context, "event", query_records(self._context, "events", as_of, org=org, store=store, folder=folder)
        )

    def items(
        self,
        store: str | None = None,
        folder: str | None = None,
        as_of: When = None,
        *,
        org: str | None = None,
        bodies: bool = False,
        since: int | str | None = None,
    ) -> DataFrame:
        """List the items at each store. Delete-pending replicas are excluded (R146).

        The result keeps reading the same round, and is lazy unless the lake is very small. Its key is `org`, `store`, `folder`
        (the ID) and `item`.

        To keep a table current, choose the round first, and pass its token as `since` the next time:

            last = lake.rounds().selectExpr("max_by(token, round)").first()[0]
            changes = lake.items("PFS1", "/Sales", as_of=last, since=previous, bodies=True)

        With `since`, the result has one row for each item whose visible version differs between the two rounds:

        - The cause may be a post, a modification, a deletion, late backfill, a new winner of a conflict or a restore.
        - An item that disappeared without a deletion, through an age limit, a restore or the removal of its replica or folder,
          has `deleted` true and a null `version`. Of its other columns, only the key and the earlier `name` and `path` are set.
        - A new `path` or a new loser of a conflict alone is not a change.
        - A folder is followed by its ID if it was renamed or moved. If `folder` is a path that belonged to another folder at
          `since`, that folder's items disappear and all of the present folder's items are new.

        Args:
            store: Limit the result to this store.
            folder: Limit the result to this folder path or ID.
            as_of: Round number or time to query. Defaults to the current state.
            org: Limit the result to this organization. Required with other filters if the lake has several.
            bodies: Add the column `body`, verified against `hash`. It is null for a deleted item, and for an item of a
                scenario, which has no hash. If a body is missing or corrupt, the action that reads it fails and names the item.
                For a file above 64 MiB, `body` is null too, and the column `blocks` lists its parts (`pfspark docs directories`).
            since: Return only the items that changed after this round, up to and including `as_of`. 0 returns all items. Prefer
                a `token` of `rounds` to a number, which a lake that was restored from a backup uses again.

        Returns:
            A DataFrame with one row per store and item, including `item`, `version`, `path`, `deleted` and the columns of
            the winning change.

        Raises:
            UsageError: If a name is unknown, an argument is invalid, `since` is later than the queried round, or a token
                is not in this lake's history.
            LakeError: If the requested round or `since` is not available.
        """
        return query_items(self._context, store, folder, as_of, org=org, bodies=bodies, since=since)

    def mail(self, store: str, folder: str | None = None, as_of: When = None, *, org: str | None = None) -> DataFrame:
        """Parse the items at a store as mail. See `pfspark docs mail-archives`.

        The result is lazy and keeps reading the same round. Parsing runs on the executors, which must be able to import pfspark.
        An item that is not mail, or that exceeds a parsing limit, has a reason in `unparsed` and null in the parsed columns. If
        a body is missing or corrupt, the action that reads it fails and names the item. The batches of a replicated table are
        left out.

        Args:
            store: Store to read from.
            folder: Limit the result to this folder path or ID.
            as_of: Round number or time to query. Defaults to the current state.
            org: Organization name. Optional if the lake has only one.

        Returns:
            A DataFrame with one row per undeleted item: `org`, `store`, `path`, `item`, `version`, `hash`, `size`, `message_id`,
            `in_reply_to`, `references`, `subject`, `sender`, `sender_name`, `to`, `cc`, `bcc`, `sent_at`, `text`, `attachments`,
            `unparsed` and `recipient_names`.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            RefusedError: If another host runs the store.
            LakeError: If the requested round is not available.
        """
        return mail_rows.parsed(query_items(self._context, store, folder, as_of, org=org, bodies=True, row_batches=False))

    def messages(
        self, as_of: When = None, *, store: str | None = None, folder: str | None = None, org: str | None = None
    ) -> DataFrame:
        """List replication messages.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            store: Limit the result to this sender or recipient.
            folder: Limit the result to this folder path or ID.
            org: Limit the result to this organization. Required with other filters if the lake has several.

        Returns:
            A DataFrame with one row per message, with CNSets as ranges.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        if {org, store, folder} != {None}:
            org = self._context.resolve_org(org, store)
        messages = self.table("messages", as_of, org=org)
        if org is not None:
            messages = messages.where(F.col("org") == org)
        if store is not None:
            messages = messages.where((F.col("store") == store) | F.exists("recipients", lambda to: to["store"] == store))
        if folder is not None:
            ids = folder_refs.resolve_query_folders(self._context.state(as_of, org), str(org), None, folder)
            messages = messages.where(F.col("folder").isin(*sorted(ids)))
        return messages

    def rounds(self, as_of: When = None, *, org: str | None = None) -> DataFrame:
        """Read the ledger.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            org: Limit the result to this organization.

        Returns:
            A DataFrame with one row per committed round. Its `token` identifies the round even across restores from a backup,
            and is accepted wherever a round number is.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            LakeError: If the requested round is not available.
        """
        name = None if org is None else self._context.resolve_org(org)
        token = F.format_string(round_tokens.TEMPLATE, "round", F.substring("digest", 1, round_tokens.DIGEST_CHARS))
        ledger = self.table("rounds", as_of, org=name).withColumn("token", token)
        if name is None:
            return ledger
        return ledger.where(F.exists("turns", lambda turn: turn["org"] == name))


def query_items(
    context: LakeContext, store: str | None = None, folder: str | None = None, as_of: When = None, *, org: str | None = None,
    bodies: bool = False, since: int | str | None = None, row_batches: bool = True,
) -> DataFrame:  # fmt: skip
    """Return the winning change of each item at each store; see `Lake.items`. `row_batches` applies only without `since`."""
    if {org, store, folder} != {None}:
        org = context.resolve_org(org, store)
    check_queryable(context, store, org)
    reader = open_reader(context, as_of, org)
    number, last = round_tokens.parse_round(since) if isinstance(since, str) else since or 0, reader.snapshot.row.round
    if number is None:
        raise UsageError(f"Invalid round since={since!r}. Use a round number, or a `token` of Lake.rounds.")
    if isinstance(number, round_tokens.RoundToken):
        with suppress(LakeError):  # raises UsageError for the token of another history; other errors are reported below
            context.tables.snapshot(number)
    if not 0 <= number <= last:
        raise UsageError(f"Invalid round since={since}. Use a round from 0 to {last}, the queried round.")
    if number:
        return item_rows.since_round(reader, number, lambda: context.state(number), store, folder, bodies=bodies)
    folder_ids = None if folder is None else folder_refs.resolve_query_folders(reader.replication, str(org), store, folder)
    return item_rows.visible(reader, store, folder_ids, bodies=bodies, row_batches=row_batches)


def _filtered(
    context: LakeContext, query: Callable[[records.Selection], records.Query], reader: SnapshotReader,
    store: str | None, folder: str | None, as_of: When, org: str | None,
) -> DataFrame:  # fmt: skip
    """Run a query filtered by store and folder.

    Raise UsageError if the store or folder does not exist and the result is empty, and RefusedError if another host runs the
    store.
    """
    check_queryable(context, store, org)
    rows = query(reader.selection(record_filter(reader, store, folder))).dataframe()
    try:
        check_exists(context, store, folder, as_of, org=org)
    except UsageError:
        if rows.isEmpty():
            raise
    return rows


def to_dataframe(context: LakeContext, kind: str, rows: Iterable[JsonRecord]) -> DataFrame:
    """Turn JSON records into a DataFrame. Each full page moves to the executors before the next one is read."""
    evaluator, remaining = Evaluator(context.tables.session, context.runner.materializer), iter(rows)
    pages = Relation.empty(struct(RECORD_SCHEMAS[kind].ddl.replace("timestamp", "string")))
    while page := records_to_arrow(kind, islice(remaining, PAGE_ROWS)):
        added = Relation.of(page, pages.columns)
        pages = pages.union(evaluator.move_to_executors(added) if page.num_rows == PAGE_ROWS else added)
    texts = evaluator.user_dataframe(pages)
    return texts.select(*[F.col(column.name).cast(column.dataType) for column in struct(RECORD_SCHEMAS[kind].ddl)])
