"""Search the mail at a store by words, addresses and dates."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import date, datetime
from functools import reduce
from typing import NamedTuple

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.errors import UsageError
from pfspark.lake.context import LakeContext, When
from pfspark.lake.reading.snapshots import check_org_exists, open_reader, readable_folders
from pfspark.lake.wrappers.type_checks import ListOf
from pfspark.model.output_schemas import RECORD_SCHEMAS, JsonRecord
from pfspark.model.units import parse_last_time, parse_time
from pfspark.query import json_records, records
from pfspark.query.items import item_rows, mail_rows
from pfspark.query.lookup import Lookup
from pfspark.query.reader import SnapshotReader
from pfspark.query.sql import usage_errors
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

Texts = Sequence[str | None]

_KEYS = [key.name for key in RECORD_SCHEMAS["mail"].keys]
_ORDER = ("age", "folder", "number", "item", "version")


@dataclass(frozen=True)
class Criteria:
    """The conditions that a mail must all meet. Texts are literal, and compared by `mail.matching`.

    Attributes:
        words: Texts that each occur in the subject, the text or the name of an attachment.
        sender: The sender's whole address. Any other text must occur in the address or the name.
        recipient: The same for the recipients in To and Cc.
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
        if self.words or self.sender is not None or self.recipient is not None:
            people = F.array("sender"), F.array("sender_name"), F.concat("to", "cc"), F.col("recipient_names")
            matches = F.udf(_matcher(self.words, self.sender, self.recipient), "boolean", useArrow=True)
            conditions.append(matches(F.concat(F.array("subject", "text"), F.col("attachments.name")), *people))
        if self.since:
            conditions.append(F.col("sent_at") >= F.lit(self.since))
        if self.until:
            conditions.append(F.col("sent_at") <= F.lit(self.until))
        if self.has_attachment:
            conditions.append(F.size("attachments") > 0)
        return reduce(operator.and_, conditions)


def _matcher(words: Sequence[str], sender: str | None, recipient: str | None) -> Callable[..., bool]:
    """Return a predicate that tests one parsed mail against the word, sender and recipient criteria."""
    from pfspark.mail.matching import fold, has_person, has_words  # other queries need not load the mail modules

    folded = [*map(fold, words)]

    def matches(texts: Texts | None, senders: Texts, sender_names: Texts, recipients: Texts, recipient_names: Texts) -> bool:
        if texts is None:  # the item is not mail
            return False
        return (
            (sender is None or has_person(sender, senders, sender_names))
            and (recipient is None or has_person(recipient, recipients, recipient_names))
            and (not folded or has_words(folded, texts))
        )

    return matches


class Search:
    """The `Lake` method that searches mail."""

    _context: LakeContext

    def search(
        self,
        store: str,
        words: str | ListOf[str] = (),
        folder: str | None = None,
        sender: str | None = None,
        to: str | None = None,
        *,
        since: When | date = None,
        until: When | date = None,
        has_attachment: bool = False,
        recursive: bool = False,
        limit: int | None = None,
        as_of: When = None,
        org: str | None = None,
    ) -> DataFrame:
        """Find the mail at a store that meets all conditions. See `pfspark docs mail-archives`.

        Texts are literal. Their case, accents, Unicode normalization, quotation marks and white space are ignored.

        Args:
            store: Store to read from.
            words: Words or phrases that must all occur in the subject, the text or the name of an attachment. A single string is
                one phrase.
            folder: Limit the search to this folder path or ID.
            sender: A whole address, bare or as `Name <address>`, or a part of the sender's address or name.
            to: The same for a recipient in To or Cc.
            since: The first day or time of the Date header.
            until: Its last day or time.
            has_attachment: Find only mail with an attachment.
            recursive: Include the subfolders of `folder`.
            limit: Return only this many of the newest matches.
            as_of: Round number or time to query. Defaults to the current state.
            org: Organization name. Optional if the lake has only one.

        Returns:
            A DataFrame with the columns of `mail`, newest first. Mail without a date comes last.

        Raises:
            UsageError: If a name is unknown or an argument is invalid.
            RefusedError: If another host runs the store, or it has no active replica of any selected folder.
            LakeError: If the requested round is not available.
        """
        if limit is not None and limit < 0:
            raise UsageError(f"Invalid limit {limit}. Use 0 or more.")
        first, last = None if since is None else parse_time(since), None if until is None else parse_last_time(until)
        criteria = Criteria([words] if isinstance(words, str) else [*words], sender, to, first, last, has_attachment)
        reader, mail = _mail(self._context, store, folder, recursive=recursive, as_of=as_of, org=org)
        evaluator = reader.replication.evaluator
        with usage_errors():  # a sort would otherwise parse all mail twice, once to sample it
            found = evaluator.run(Relation.lazy(mail.where(criteria.condition())).node)
        rows = evaluator.user_dataframe(found)
        newest = rows.orderBy(*(each.asc_nulls_last() for each in (*_sort_keys().values(), F.col("item"), F.col("version"))))
        return newest if limit is None else newest.limit(min(limit, found.estimated_rows))


def _sort_keys() -> dict[str, Column]:
    number = F.substring_index("item", ":", -1).cast("bigint")
    return {"age": -F.unix_seconds("sent_at"), "folder": F.col("path"), "number": number}


def _mail(
    context: LakeContext, store: str, folder: str | None, *, recursive: bool, as_of: When, org: str | None
) -> tuple[SnapshotReader, DataFrame]:
    """Return a snapshot's reader, and the items that a store shows in the selected folders, parsed as mail."""
    org = context.resolve_org(org, store)
    context.check_local(org, store)
    reader = check_org_exists(open_reader(context, as_of, org), org)
    folders = None if folder is None else readable_folders(Lookup(reader.replication), org, store, folder, recursive=recursive)
    return reader, mail_rows.parsed(item_rows.visible(reader, store, folders, bodies=True, shallow=True, row_batches=False))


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
    reader, mail = _mail(context, store, folder, recursive=recursive, as_of=as_of, org=org)
    evaluator, [at] = reader.replication.evaluator, (reader.at[name] for name in reader.folder_names)
    labelled = mail.withColumns({"at": F.lit(at), **_sort_keys()})
    wanted = labelled.where(F.col("unparsed").isNotNull() | criteria.condition()).select(*_KEYS, "age", "number", "unparsed")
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
