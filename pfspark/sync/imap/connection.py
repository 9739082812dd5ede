"""The commands that a sync sends to an IMAP server."""

from __future__ import annotations

import logging
import re
import ssl
import time
from array import array
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

from imapclient import IMAPClient

from pfspark.errors import ImapError, ImapRefusedError
from pfspark.model.constants import MAX_BODY_BYTES
from pfspark.sync.imap import login
from pfspark.sync.imap.acls import Acl
from pfspark.sync.imap.endpoint import Endpoint, Secret
from pfspark.sync.imap.login import DisconnectedError, ReadOnlyError
from pfspark.sync.imap.messages import Fetched, Outgoing, delivery_of, size_stamp, stamp_of
from pfspark.sync.imap.names import Names

logger = logging.getLogger(__name__)

COMMAND_UIDS = 500
"""The most UIDs in one command, which keeps it below the 8,000 bytes that servers must accept."""
COMMAND_BYTES = 16 * 2**20
"""The most message bytes that one command transfers, unless a single message is larger."""
SEARCH_UIDS = 50_000
"""The most UIDs in one search result. `imaplib` refuses a line of more than a million bytes."""
LISTING_ATTEMPTS = 3
MAX_UNREADABLE = 100
"""After this many unreadable messages in a row, their mailbox counts as unreadable."""
MIN_BYTES_PER_S = 16_000
"""The slowest uplink that is waited for. Python applies a timeout to the whole of a send."""
SETTLE_S = 1.0
"""The time that a server gets to finish an APPEND whose connection was lost."""
NO_UID_NEXT = 2**32

_SIZE_AND_TIME = ("RFC822.SIZE", "INTERNALDATE")
_APPENDUID = re.compile(rb"\[APPENDUID (\d+) ([\d:,]+)\]", re.I)


class Status(NamedTuple):
    """What changes with the messages of a mailbox.

    Attributes:
        flagged: The UIDs that have the flag Deleted.
        last: The `size_stamp` of the last message. A restored server assigns UIDs again, and can reach the same counts.
    """

    uid_validity: int
    uid_next: int
    messages: int
    flagged: frozenset[int]
    last: str | None


class UnconfirmedError(ImapRefusedError):
    """An APPEND failed, but may have stored messages."""


class Connection:
    """A session that logs in on first use, and again after it has ended.

    A method raises `ImapRefusedError` if the server refuses it, and other mailboxes may still work.
    """

    def __init__(self, endpoint: Endpoint, secret: Secret, tls: ssl.SSLContext, *, prefers_tls: bool) -> None:
        self._endpoint, self._secret, self._tls, self._prefers_tls = endpoint, secret, tls, prefers_tls
        self._client: IMAPClient | None = None
        self._selected: tuple[str, int, bool] | None = None

    def connect(self) -> IMAPClient:
        """Log in unless there is a session."""
        if self._client is None:
            self._client = login.log_in(self._endpoint, self._secret, self._tls, prefers_tls=self._prefers_tls)
        return self._client

    def close(self) -> None:
        """Log out."""
        try:
            if self._client is not None:
                self._run("logout")
        except ImapError as error:
            logger.info("Could not log out of %s: %s", self._endpoint.server, error)
        finally:
            self._disconnect()

    def _disconnect(self) -> None:
        if self._client is not None:
            login.disconnect(self._client)
        self._client = self._selected = None

    def _run(self, command: str, *args: Any, **kwargs: Any) -> Any:
        client = self.connect()
        try:
            with login.translated(self._endpoint, self._secret):
                return getattr(client, command)(*args, **kwargs)
        except ImapRefusedError:
            raise
        except BaseException:  # the next response may belong to this command
            self._disconnect()
            raise

    def _repeated[T](self, commands: Callable[[], T]) -> T:
        """Run commands that can be repeated. If the session ends twice, the server refuses them in that way."""
        try:
            return commands()
        except DisconnectedError as error:
            logger.info("Connecting again: %s", error.cause)
        try:
            return commands()
        except DisconnectedError as error:
            self.connect()
            raise ImapRefusedError(f"the server closed the connection ({error.cause})") from None

    def _in(self, mailbox: str, uid_validity: int, command: str, *args: Any, is_readonly: bool = True, **kwargs: Any) -> Any:
        """Run a command that can be repeated in a mailbox, unless its UIDs are no longer those that were listed."""

        def run() -> Any:
            if self._selected != (mailbox, uid_validity, is_readonly):
                _check_validity(mailbox, uid_validity, self._select(mailbox, is_readonly=is_readonly)[b"UIDVALIDITY"])
            return self._run(command, *args, **kwargs)

        return self._repeated(run)

    def _select(self, mailbox: str, *, is_readonly: bool = True) -> Mapping[bytes, Any]:
        self._selected = None
        status: Mapping[bytes, Any] = self._repeated(lambda: self._run("select_folder", mailbox, readonly=is_readonly))
        if b"UIDVALIDITY" not in status:
            raise ImapRefusedError("the mailbox has no UIDVALIDITY")
        self._selected = mailbox, status[b"UIDVALIDITY"], is_readonly
        return status

    def supports(self, capability: str) -> bool:
        """Return whether the server has a capability."""
        return bool(self._repeated(lambda: self._run("has_capability", capability)))

    def limit(self, capability: str) -> int | None:
        """Return the number in a capability such as `APPENDLIMIT=1000`."""
        pattern = re.compile(rb"%b=([1-9]\d*)" % capability.encode(), re.I)
        return next(
            (int(found[1]) for each in self._repeated(lambda: self._run("capabilities")) if (found := pattern.fullmatch(each))),
            None,
        )

    def _list(self, pattern: str) -> Any:
        try:
            return self._run("list_folders", "", pattern)
        except DisconnectedError as error:
            logger.info("Connecting again: %s", error.cause)
            return self._run("list_folders", "", pattern)

    def names(self, exclude: Sequence[str]) -> Names:
        """Return the naming below the endpoint's mailbox."""
        delimiters = [delimiter for _, delimiter, _ in self._list("") if delimiter]
        return Names.below(self._endpoint.mailbox, delimiters[0].decode() if delimiters else "/", exclude)

    def mailboxes(self, names: Names) -> dict[str, bool]:
        """Return whether each mailbox in the subtree can hold messages."""
        return {
            name.removesuffix(names.delimiter): {b"\\noselect", b"\\nonexistent"}.isdisjoint(flag.lower() for flag in flags)
            for flags, _, name in self._list(f"{names.root}*")
            if names.contains(name)
        }

    def status(self, mailbox: str) -> Status:
        """Return the status of a mailbox, at a cost that does not grow with its messages."""
        status = self._select(mailbox)
        validity, messages = status[b"UIDVALIDITY"], status[b"EXISTS"]
        flagged = frozenset(self._search(mailbox, validity, messages, " DELETED"))
        highest = self._in(mailbox, validity, "search", "*")[-1:] if messages else []
        last = next(iter(self._size_stamps(mailbox, validity, highest).values()), None)
        return Status(validity, status.get(b"UIDNEXT", NO_UID_NEXT), messages, flagged, last)

    def acl(self, mailbox: str) -> Acl | None:
        """Return the ACL of a mailbox, or None if it does not exist or the user may not administer it."""
        try:
            entries = self._repeated(lambda: self._run("getacl", mailbox))
        except ImapRefusedError as error:
            logger.info("Cannot read the ACL of %r: %s", mailbox, error.response)
            return None
        return {name.decode(errors="replace").strip('"'): rights.decode(errors="replace").strip('"') for name, rights in entries}

    def uids(self, mailbox: str, uid_validity: int) -> array[int]:
        """List the UIDs of a mailbox. A list that differs from the number of its messages is refused."""
        for _ in range(LISTING_ATTEMPTS):  # a client may expunge meanwhile
            status = self._select(mailbox)
            end, messages = status.get(b"UIDNEXT", NO_UID_NEXT), status[b"EXISTS"]
            _check_validity(mailbox, uid_validity, status[b"UIDVALIDITY"])
            uids = array("q", sorted({uid for uid in self._search(mailbox, uid_validity, messages) if uid < end}))
            if len(uids) == messages:
                return uids
        raise ImapRefusedError(f"the server lists {len(uids):,} of its {messages:,} messages")

    def _search(self, mailbox: str, uid_validity: int, messages: int, criteria: str = "") -> Iterator[int]:
        """Search in ranges of UIDs, because sequence numbers shift when a client expunges."""
        step, starts = min(SEARCH_UIDS, self.limit("MESSAGELIMIT") or SEARCH_UIDS), {1}
        for number in range(step + 1, messages + 1, step):
            starts.update(self._in(mailbox, uid_validity, "search", str(number)))
        for first, end in pairwise([*sorted(starts), 0] if messages else ()):
            # A range that ends in `*` includes the highest UID even if that is below its start.
            found = self._in(mailbox, uid_validity, "search", f"UID {first}:{end - 1 if end else '*'}{criteria}")
            yield from (uid for uid in found if uid >= first)

    def _size_stamps(self, mailbox: str, uid_validity: int, uids: Sequence[int]) -> dict[int, str]:
        try:
            fetched = self._in(mailbox, uid_validity, "fetch", uids, _SIZE_AND_TIME) if uids else {}
        except ImapRefusedError as error:
            logger.info("Could not read the size of a message in %r: %s", mailbox, error.response)
            return {}
        return {uid: size_stamp(*_size_and_time(data)) for uid, data in fetched.items() if b"INTERNALDATE" in data}

    def stamps(self, mailbox: str, uid_validity: int, uids: Sequence[int]) -> dict[int, tuple[str, str]]:
        """Return the `stamp_of` and the `size_stamp` of each message that can be read."""
        try:
            fetched = self._in(mailbox, uid_validity, "fetch", uids, [*_SIZE_AND_TIME, "BODY.PEEK[HEADER.FIELDS (MESSAGE-ID)]"])
        except ImapRefusedError as error:
            logger.info("Could not read the header of a message in %r: %s", mailbox, error.response)
            return {}
        headers = {uid: value for uid, data in fetched.items() for key, value in data.items() if key.startswith(b"BODY[")}
        values = {uid: _size_and_time(fetched[uid]) for uid in headers}
        return {uid: (stamp_of(*values[uid], header or b""), size_stamp(*values[uid])) for uid, header in headers.items()}

    def fetch(self, mailbox: str, uid_validity: int, uids: Sequence[int]) -> Iterator[Fetched]:
        """Yield the messages that still exist, without marking them as seen. `uids` ascend."""
        failures = 0
        for group, size in self._groups(mailbox, uid_validity, uids):
            too_large = [Fetched(group[0], None, problem=_too_large(size))]
            for message in too_large if len(group) == 1 and size > MAX_BODY_BYTES else self._fetch(mailbox, uid_validity, group):
                failures = failures + 1 if message.is_unreadable else 0
                if failures > MAX_UNREADABLE:
                    raise ImapRefusedError(f"more than {MAX_UNREADABLE} messages in a row cannot be read")
                yield message

    def _groups(self, mailbox: str, uid_validity: int, uids: Sequence[int]) -> Iterator[tuple[list[int], int]]:
        """Yield the UIDs for each command, with an upper bound of their size."""
        small = COMMAND_BYTES // COMMAND_UIDS
        for start in range(0, len(uids), COMMAND_UIDS):
            chunk = uids[start : start + COMMAND_UIDS]
            try:
                large = {*chunk}.intersection(
                    self._in(mailbox, uid_validity, "search", f"UID {chunk[0]}:{chunk[-1]} LARGER {small}")
                )
                fetched = self._in(mailbox, uid_validity, "fetch", sorted(large), ["RFC822.SIZE"])
                sizes = {uid: data.get(b"RFC822.SIZE", 0) for uid, data in fetched.items()}
            except ImapRefusedError as error:
                logger.info("Fetching %d messages separately, because their sizes are unknown: %s", len(chunk), error.response)
                sizes = dict.fromkeys(chunk, COMMAND_BYTES)
            group: list[int] = []
            total = 0
            for uid in chunk:
                size = sizes.get(uid, small)
                if group and total + size > COMMAND_BYTES:
                    yield group, total
                    group, total = [], 0
                group.append(uid)
                total += size
            yield group, total

    def _fetch(self, mailbox: str, uid_validity: int, uids: Sequence[int]) -> Iterator[Fetched]:
        def unreadable(uid: int, cause: str) -> Fetched:
            stamp = self._size_stamps(mailbox, uid_validity, [uid]).get(uid)
            return Fetched(uid, None, stamp=stamp, problem=f"the server cannot read it: {cause}", is_unreadable=True)

        try:
            fetched = self._in(mailbox, uid_validity, "fetch", uids, [*_SIZE_AND_TIME, "FLAGS", "BODY.PEEK[]"])
        except ImapRefusedError as error:
            if len(uids) == 1:
                yield unreadable(uids[0], error.response)
            else:
                logger.info("Fetching %d messages separately, because the server refused them: %s", len(uids), error.response)
                yield from (message for uid in uids for message in self._fetch(mailbox, uid_validity, [uid]))
            return
        for uid, data in fetched.items():
            if (raw := data.get(b"BODY[]")) and len(raw) <= MAX_BODY_BYTES:
                size, received_at = _size_and_time(data)
                yield Fetched(uid, raw, delivery_of(received_at, data.get(b"FLAGS", ())), stamp_of(size, received_at, raw))
            elif raw is not None:
                yield Fetched(uid, None, problem=_too_large(len(raw)) if raw else "it is empty")
        missing = [uid for uid in uids if fetched.get(uid, {}).get(b"BODY[]") is None]
        yield from (unreadable(uid, "it returns nothing") for uid in sorted(self._existing(mailbox, uid_validity, missing)))

    def _existing(self, mailbox: str, uid_validity: int, uids: Collection[int], *, is_readonly: bool = True) -> set[int]:
        query = f"UID {','.join(map(str, uids))}"
        return {*uids}.intersection(self._in(mailbox, uid_validity, "search", query, is_readonly=is_readonly) if uids else ())

    def keywords(self, mailbox: str) -> set[str] | None:
        """Return the keywords that a mailbox can store, in lower case, or None if there is no limit."""
        try:
            flags = self._select(mailbox, is_readonly=False).get(b"PERMANENTFLAGS")
        except ReadOnlyError:  # the user may still have the right to append
            return None
        return None if flags is None or b"\\*" in flags else {each.decode(errors="replace").lower() for each in flags}

    def append(self, mailbox: str, uid_validity: int, uid_next: int, messages: Sequence[Outgoing]) -> list[int] | None:
        """Append messages, and return their UIDs if they can be told. Several need MULTIAPPEND.

        Raises:
            UnconfirmedError: If it failed, and UIDNEXT is no longer `uid_next`. Some servers keep the first messages.
            DisconnectedError: If the session ended, and nothing was stored.
        """
        try:
            response = self._append(mailbox, messages)
        except (ImapRefusedError, DisconnectedError) as error:
            cause = error.cause if isinstance(error, DisconnectedError) else error.response
            is_refusal = isinstance(error, ImapRefusedError) or "waiting for continuation" in cause  # a NO before the literal
            time.sleep(0 if is_refusal else SETTLE_S)
            if self.uid_next(mailbox) != uid_next or uid_next == NO_UID_NEXT:
                raise UnconfirmedError(cause) from None
            raise (login.refusal(self._endpoint, cause) if is_refusal else error) from None
        if not (found := _APPENDUID.search(response)):
            self._select(mailbox)
            uids = sorted(uid for uid in self._in(mailbox, uid_validity, "search", f"UID {uid_next}:*") if uid >= uid_next)
        else:
            _check_validity(mailbox, uid_validity, int(found[1]))
            ranges = (sorted(map(int, each.split(b":"))) for each in found[2].split(b","))
            uids = [uid for bounds in ranges for uid in range(bounds[0], bounds[-1] + 1)[: len(messages) + 1]]
        return uids if len(uids) == len(messages) else None

    def _append(self, mailbox: str, messages: Sequence[Outgoing]) -> bytes:
        is_multiple, channel = self.supports("MULTIAPPEND"), self.connect().socket()
        channel.settimeout(login.TIMEOUT_S + max(len(each.content) for each in messages) / MIN_BYTES_PER_S)
        try:
            if not is_multiple:
                [(content, flags, received_at)] = messages
                return bytes(self._run("append", mailbox, content, flags, received_at))
            parts = [{"msg": content, "flags": flags, "date": received_at} for content, flags, received_at in messages]
            _, [response, *_] = self._run("multiappend", mailbox, parts)
            return bytes(response)
        finally:
            if self._client is not None:
                channel.settimeout(login.TIMEOUT_S)

    def uid_next(self, mailbox: str) -> int:
        """Return the UID that the next message gets."""
        return int(self._select(mailbox).get(b"UIDNEXT", NO_UID_NEXT))

    def expunge(self, mailbox: str, uid_validity: int, uids: Sequence[int]) -> set[int]:
        """Expunge exactly these messages, and return those that remain because the user lacks the right."""
        if not self.supports("UIDPLUS"):
            raise ImapRefusedError("it lacks UIDPLUS, so an expunge could remove other messages too")
        self._in(mailbox, uid_validity, "add_flags", uids, [b"\\Deleted"], silent=True, is_readonly=False)
        self._in(mailbox, uid_validity, "uid_expunge", uids, is_readonly=False)
        return self._existing(mailbox, uid_validity, uids, is_readonly=False)

    def create(self, mailbox: str) -> None:
        """Create a mailbox and subscribe to it."""
        self._run("create_folder", mailbox)
        self._try("subscribe_folder", mailbox)

    def rename(self, mailbox: str, name: str) -> None:
        """Rename a mailbox with its children, and subscribe to the new name."""
        self._unselect()
        self._run("rename_folder", mailbox, name)
        self._try("unsubscribe_folder", mailbox)
        self._try("subscribe_folder", name)

    def delete(self, mailbox: str) -> None:
        """Delete a mailbox with its messages."""
        self._unselect()
        self._run("delete_folder", mailbox)
        self._try("unsubscribe_folder", mailbox)

    def _unselect(self) -> None:
        """Some servers disconnect a session whose mailbox disappears. CLOSE would expunge in a writable one."""
        if self._selected and not self._selected[2]:
            self._disconnect()
        elif self._selected:
            self._selected = None
            self._try("close_folder")

    def _try(self, command: str, *args: str) -> None:
        try:
            self._run(command, *args)
        except (ImapRefusedError, DisconnectedError) as error:
            logger.info("Continuing without %s: %s", command, error)


def _size_and_time(data: Mapping[bytes, Any]) -> tuple[Any, Any]:
    return data.get(b"RFC822.SIZE"), data.get(b"INTERNALDATE")


def _check_validity(mailbox: str, expected: int, found: int) -> None:
    if found != expected:
        raise ImapRefusedError(f"the UIDVALIDITY of {mailbox!r} changed during the sync")


def _too_large(size: int) -> str:
    return f"it has {size:,} bytes, and the limit is {MAX_BODY_BYTES // 2**20} MiB"
