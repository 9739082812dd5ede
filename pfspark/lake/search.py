"""Search the mail at a store by words, addresses and dates."""

from __future__ import annotations

import logging
import operator
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import reduce
from typing import NamedTuple

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.context import LakeContext, When
from pfspark.lake.snapshots import check_org_exists, open_reader
from pfspark.model.constants import ReplicaStatus
from pfspark.model.output_schemas import RECORD_SCHEMAS, JsonRecord
from pfspark.model.units import counted
from pfspark.query import folder_refs, item_rows, json_records, mail_rows, records
from pfspark.query.lookup import Lookup
from pfspark.query.related_folders import RelatedFolders
from pfspark.query.sql import usage_errors
from pfspark.query.store_view import StoreView
from pfspark.spark.dag import rule
from pfspark.spark.relation import Relation

logger = logging.getLogger(__name__)

_KEYS = [key.name for key in RECORD_SCHEMAS["mail"].keys]
_ORDER = ("age", "folder", "number", "item", "version")


@dataclass(frozen=True)
class Criteria:
    """The conditions that a mail must all meet. Texts are literal, and their case is ignored.

    Attributes:
        words: Texts that each occur in the subject or the text.
        sender: The sender's whole address. Any other text must occur in the address or the name.
        recipient: A whole address in To or Cc. Any other text must occur in one of these addresses.
        since: The earliest time of the Date header.
        until: Its latest time.
        has_attachment: Whether an attachment is required.
    """

    words: Sequence[str] = ()
    sender: str | None = None
    recipient: str | None = None
    since: datetime | None = None
    until: datetime | None = None
    has_attachment: bool = False

    def __post_init__(self) -> None:
        for text in filter(None, (*self.words, self.sender, self.recipient)):
            if text.encode(errors="replace").decode() != text:
                raise UsageError(f"Cannot search for {text!r}: it is not valid UTF-8. Check the encoding of your terminal.")
        if self.since and self.until and self.since > self.until:
            raise UsageError("--since is later than --until, so no mail can match. Swap or remove them.")

    def condition(self) -> Column:
        """Return the filter for the rows of `mail_rows.parsed`."""
        conditions = [F.col("unparsed").isNull()]
        conditions += [_contains(F.col("subject"), word) | _contains(F.col("text"), word) for word in self.words]
        if (sender := self.sender) is not None:
            in_name = F.lit(False) if _is_address(sender) else _contains(F.col("sender_name"), sender)
            conditions.append(_matches(F.col("sender"), sender) | in_name)
        if (recipient := self.recipient) is not None:
            conditions.append(F.exists(F.concat("to", "cc"), lambda address: _matches(address, recipient)))
        if self.since:
            conditions.append(F.col("sent_at") >= F.lit(self.since))
        if self.until:
            conditions.append(F.col("sent_at") <= F.lit(self.until))
        if self.has_attachment:
            conditions.append(F.size("attachments") > 0)
        return reduce(operator.and_, conditions)


def _contains(text: Column, word: str) -> Column:
    """Compare in upper case, in which ß equals ss and both Greek forms of sigma are one letter."""
    return F.upper(text).contains(F.upper(F.lit(word)))


def _is_address(text: str) -> bool:
    return "@" in text.strip("@")


def _matches(address: Column, text: str) -> Column:
    return F.upper(address) == F.upper(F.lit(text)) if _is_address(text) else _contains(address, text)


class Found(NamedTuple):
    """The result of a search.

    Attributes:
        records: The `mail` records within the limit, newest first. Mail without a date comes last.
        matches: The number of matches, without the limit.
        unparsed: The number of items that could not be searched.
    """

    records: Iterator[JsonRecord]
    matches: int
    unparsed: int


def search_mail(
    context: LakeContext, criteria: Criteria, store: str, folder: str | None = None, *, recursive: bool = False,
    limit: int | None = None, as_of: When = None, org: str | None = None,
) -> Found:  # fmt: skip
    """Search all folders at a store, one folder or a folder tree. The matches stay on the executors until they are read.

    Raises:
        UsageError: If the organization, store or folder is unknown.
        RefusedError: If another host runs the store, or it has no active replica of any selected folder (R146).
        LakeError: If the requested round is not available, or a body is missing or corrupt.
    """
    org = context.resolve_org(org, store)
    context.check_local(org, store)
    reader = check_org_exists(open_reader(context, as_of, org), org)
    evaluator, folders = reader.replication.evaluator, None
    if folder is not None and not (recursive and folder_refs.normalize(folder) == "/"):
        folders = _searchable_folders(Lookup(reader.replication), org, store, folder, recursive=recursive)
    mail = mail_rows.parsed(item_rows.visible(reader, store, folders, bodies=True, shallow=True))
    sort_keys = {"age": -F.unix_seconds("sent_at"), "number": F.substring_index("item", ":", -1).cast("bigint")}
    labelled = mail.withColumns({"at": F.lit(reader.at[org]), "folder": F.col("path"), **sort_keys})
    wanted = labelled.where(F.col("unparsed").isNotNull() | criteria.condition()).select(*_KEYS, *sort_keys, "unparsed")
    with usage_errors():
        rows = evaluator.run(Relation.lazy(wanted).node)
    unparsed = sum(evaluator.collect(_count_unparsed(rows.node))["items"].to_pylist())
    matches = rows.estimated_rows - unparsed
    newest = _newest(rows.node, limit=matches if limit is None else min(limit, matches))
    query = records.Query(evaluator, newest, {name: name for name in _KEYS}, _ORDER)
    return Found(json_records.of_query("mail", query), matches, unparsed)


@rule("items bigint")
def _count_unparsed(rows: DataFrame) -> DataFrame:
    return rows.agg(F.count("unparsed").alias("items"))


@rule(like="rows")
def _newest(rows: DataFrame, *, limit: int) -> DataFrame:
    return rows.where("unparsed is null").orderBy(*map(F.asc_nulls_last, _ORDER)).limit(limit)


def _searchable_folders(lookup: Lookup, org: str, store: str, folder: str, *, recursive: bool) -> set[str]:
    """Return the selected folders that have an active replica at the store, and warn about the others."""
    [root] = folder_refs.resolve_folders(lookup, org, store, folder)
    related = RelatedFolders(lookup, org, store)
    hierarchy = related.of_subtrees([root]) if recursive else related.of_folders([root], ["replicas"])
    selected = {root}
    if recursive:
        view = StoreView(hierarchy, store)
        selected = view.descendants(root).keys() & {each for ids in view.paths().values() for each in ids}
    active = selected & {row["folder"] for row in hierarchy["replicas"].to_pylist() if row["standing"] == ReplicaStatus.ACTIVE}
    if root.startswith("@"):
        raise RefusedError(f"Folder {folder!r} is pending at {store} and shows no items yet. Run `pfspark round` first.")
    if not active:
        scope = f"{folder!r} or its subfolders" if recursive else repr(folder)
        raise RefusedError(f"Store {store} has no active replica of {scope}. Run `pfspark referrals` to find one.")
    if skipped := len(selected - active):
        logger.warning("Skipped %s without an active replica at %s. Run `pfspark referrals`.", counted(skipped, "folder"), store)
    return active
