"""A connection to an IMAP server. All failures become `ImapError`."""

from __future__ import annotations

import ipaddress
import logging
import re
import socket
import ssl
from array import array
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import pairwise
from typing import Any, NamedTuple

from imapclient import IMAPClient
from imapclient.exceptions import IMAPClientAbortError, IMAPClientError, IMAPClientReadOnlyError

from pfspark.errors import ImapError, ImapRefusedError
from pfspark.model.constants import MAX_BODY_BYTES
from pfspark.sync.imap.endpoint import Endpoint, Secret
from pfspark.sync.imap.messages import Fetched, Outgoing, delivery_of, stamp_of
from pfspark.sync.imap.names import Names

logger = logging.getLogger(__name__)

TIMEOUT_S = 60
COMMAND_UIDS = 500
"""The most UIDs in one command, which keeps it below the 8,000 bytes that servers must accept."""
COMMAND_BYTES = 16 * 2**20
"""The most message bytes that one command transfers, unless a single message is larger."""
SEARCH_UIDS = 50_000
"""The most UIDs in one search result. `imaplib` refuses a line of more than a million bytes."""

_STAMP = ("RFC822.SIZE", "INTERNALDATE")
_BARE_CR = re.compile(rb"\r(?!\n)")
_APPENDUID = re.compile(rb"\[APPENDUID (\d+) ([\d:,]+)\]", re.I)


class Listing(NamedTuple):
    """The messages of a mailbox."""

    uid_validity: int
    uid_next: int
    uids: array[int]


@contextmanager
def connect(endpoint: Endpoint, secret: Secret, tls: ssl.SSLContext, *, prefers_tls: bool) -> Iterator[Connection]:
    """Log in, and disconnect at the end of the block. `prefers_tls` asks for STARTTLS even on loopback."""
    with _translated(endpoint, secret):
        client = IMAPClient(endpoint.host, endpoint.port, ssl=endpoint.is_tls, ssl_context=tls, timeout=TIMEOUT_S)
    try:
        with _translated(endpoint, secret):
            client.normalise_times = False
            client.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)  # the library sends a command in pieces
            if not endpoint.is_tls:
                _start_tls(client, endpoint, tls, is_preferred=prefers_tls)
        _log_in(client, endpoint, secret)
        yield Connection(client, endpoint, secret)
        try:
            client.logout()
        except (IMAPClientError, OSError) as error:
            logger.info("Could not log out of %s: %s", endpoint.server, type(error).__name__)
    finally:
        try:
            client.shutdown()
        except OSError as error:
            logger.debug("The connection to %s was already closed: %r", endpoint.server, error)


def _start_tls(client: IMAPClient, endpoint: Endpoint, tls: ssl.SSLContext, *, is_preferred: bool) -> None:
    is_loopback = ipaddress.ip_address(client.socket().getpeername()[0].partition("%")[0]).is_loopback
    if is_loopback and not is_preferred and not client.has_capability("LOGINDISABLED"):
        return
    if not client.has_capability("STARTTLS"):
        raise ImapError(f"The IMAP server {endpoint.server} does not offer STARTTLS. Enable TLS there, or use imaps://.")
    client.starttls(tls)


def _log_in(client: IMAPClient, endpoint: Endpoint, secret: Secret) -> None:
    user = endpoint.user
    try:
        with _translated(endpoint, secret):
            if secret.is_token and client.has_capability("AUTH=OAUTHBEARER"):
                client.oauthbearer_login(user, secret.value)
            elif secret.is_token:
                client.oauth2_login(user, secret.value)
            elif client.has_capability("AUTH=PLAIN") or not (user + secret.value).isascii():
                client.plain_login(user, secret.value)
            else:
                client.login(user, secret.value)
    except ImapRefusedError as error:
        raise ImapError(f"Login as {endpoint.account} failed: {error.response}. Check the user and {secret.variable}.") from None


@contextmanager
def _translated(endpoint: Endpoint, secret: Secret) -> Iterator[None]:
    """Convert the library's errors. They are not chained, because they can repeat the secret."""
    server = f"the IMAP server {endpoint.server}"
    try:
        yield
    except ssl.SSLCertVerificationError as error:
        raise ImapError(
            f"The certificate of {server} is not trusted: {error.verify_message.rstrip('.')}. Check the host name, or specify "
            "the certificate of its authority with --ca-file."
        ) from None
    except ssl.SSLError as error:
        raise ImapError(f"TLS with {server} failed: {error.reason or error}. Check the scheme and the port.") from None
    except TimeoutError:
        raise ImapError(f"No response from {server} in {TIMEOUT_S} seconds. Check it, and run the sync again.") from None
    except (IMAPClientError, OSError) as error:
        cause = secret.removed_from(getattr(error, "strerror", None) or str(error))
        if isinstance(error, IMAPClientAbortError | OSError) and not isinstance(error, IMAPClientReadOnlyError):
            raise ImapError(f"The connection to {server} failed: {cause.rstrip('.')}. Run the sync again to resume.") from None
        raise ImapRefusedError(re.sub(r"""\Ab(['"])(.*)\1\Z""", r"\2", cause)) from None


class Connection:
    """A logged-in session. A method raises `ImapRefusedError` if the server refuses it and the session remains usable."""

    def __init__(self, client: IMAPClient, endpoint: Endpoint, secret: Secret) -> None:
        self._client, self._endpoint, self._secret = client, endpoint, secret
        self._selected: tuple[str, int, bool] | None = None

    def _run(self, command: str, *args: Any, **kwargs: Any) -> Any:
        with _translated(self._endpoint, self._secret):
            return getattr(self._client, command)(*args, **kwargs)

    def supports(self, capability: str) -> bool:
        """Return whether the server has a capability."""
        return bool(self._run("has_capability", capability))

    def names(self, exclude: Sequence[str]) -> Names:
        """Return the naming below the endpoint's mailbox."""
        delimiters = [delimiter for _, delimiter, _ in self._run("list_folders", "", "") if delimiter]
        return Names.below(self._endpoint.mailbox, delimiters[0].decode() if delimiters else "/", exclude)

    def mailboxes(self, names: Names) -> dict[str, bool]:
        """Return whether each mailbox in the subtree can hold messages."""
        listed = self._run("list_folders", "", f"{names.root}*")
        return {
            name.removesuffix(names.delimiter): {b"\\noselect", b"\\nonexistent"}.isdisjoint(flag.lower() for flag in flags)
            for flags, _, name in listed
            if names.contains(name)
        }

    def listing(self, mailbox: str) -> Listing:
        """List the UIDs of a mailbox. Ranges of UIDs are searched, because sequence numbers shift when a client expunges."""
        status = self._select(mailbox, is_readonly=True)
        starts = {1}
        for number in range(SEARCH_UIDS, status[b"EXISTS"], SEARCH_UIDS):
            starts.update(self._run("search", str(number)))
        uids = array("q")
        for first, end in pairwise([*sorted(starts), 0] if status[b"EXISTS"] else ()):
            # A range that ends in `*` includes the highest UID even if that is below its start.
            uids.extend(uid for uid in self._run("search", f"UID {first}:{end - 1 if end else '*'}") if uid >= first)
        return Listing(status[b"UIDVALIDITY"], max(status.get(b"UIDNEXT", 2**32), max(uids, default=0) + 1), uids)

    def _select(self, mailbox: str, *, is_readonly: bool) -> Mapping[bytes, Any]:
        self._selected = None
        status: Mapping[bytes, Any] = self._run("select_folder", mailbox, readonly=is_readonly)
        if b"UIDVALIDITY" not in status:
            raise ImapRefusedError("the mailbox has no UIDVALIDITY")
        self._selected = mailbox, status[b"UIDVALIDITY"], is_readonly
        return status

    def open(self, mailbox: str, uid_validity: int, *, is_readonly: bool = True) -> None:
        """Select the mailbox for the methods below. Raise `ImapError` if its UIDs are no longer those that were listed."""
        if self._selected != (mailbox, uid_validity, is_readonly):
            _check_validity(mailbox, uid_validity, self._select(mailbox, is_readonly=is_readonly)[b"UIDVALIDITY"])

    def stamps(self, uids: Sequence[int]) -> dict[int, str]:
        """Return the `stamp_of` each message that exists."""
        fetched = self._run("fetch", uids, _STAMP)
        return {uid: stamp_of(data.get(b"RFC822.SIZE"), data.get(b"INTERNALDATE")) for uid, data in fetched.items()}

    def fetch(self, uids: Sequence[int]) -> Iterator[Fetched]:
        """Yield the messages that still exist, without marking them as seen. `uids` ascend."""
        small = COMMAND_BYTES // COMMAND_UIDS
        for start in range(0, len(uids), COMMAND_UIDS):
            chunk = uids[start : start + COMMAND_UIDS]
            large = {*chunk}.intersection(self._run("search", f"UID {chunk[0]}:{chunk[-1]} LARGER {small}"))
            sizes = {uid: data.get(b"RFC822.SIZE", 0) for uid, data in self._run("fetch", sorted(large), ["RFC822.SIZE"]).items()}
            group: list[int] = []
            total = 0
            for uid in chunk:
                if (size := sizes.get(uid, small)) > MAX_BODY_BYTES:
                    yield Fetched(uid, None, problem=_too_large(size))
                    continue
                if total + size > COMMAND_BYTES:
                    yield from self._fetch(group)
                    group, total = [], 0
                group.append(uid)
                total += size
            yield from self._fetch(group)

    def _fetch(self, uids: Sequence[int]) -> Iterator[Fetched]:
        try:
            fetched = self._run("fetch", uids, [*_STAMP, "FLAGS", "BODY.PEEK[]"])
        except ImapRefusedError as error:
            if len(uids) == 1:
                yield Fetched(uids[0], None, problem=f"the server cannot read it: {error.response}")
            else:
                logger.info("Fetching %d messages separately, because the server refused them: %s", len(uids), error.response)
                yield from (message for uid in uids for message in self._fetch([uid]))
            return
        for uid, data in fetched.items():
            raw, received_at = data.get(b"BODY[]"), data.get(b"INTERNALDATE")
            if not raw or len(raw) > MAX_BODY_BYTES:
                yield Fetched(uid, None, problem=_too_large(len(raw)) if raw else "it is empty")
            else:
                stamp = stamp_of(data.get(b"RFC822.SIZE"), received_at)
                yield Fetched(uid, raw, delivery_of(received_at, data.get(b"FLAGS", ())), stamp)

    def append(self, mailbox: str, uid_validity: int, messages: Sequence[Outgoing]) -> list[int] | None:
        """Append all of the messages or none, and return their UIDs if the server tells them. Several need MULTIAPPEND."""
        if self.supports("MULTIAPPEND"):
            parts = [{"msg": content, "flags": flags, "date": received_at} for content, flags, received_at in messages]
            status, [response, *_] = self._run("multiappend", mailbox, parts)
            if status != "OK":
                raise ImapRefusedError(response.decode(errors="replace"))
        else:
            # `append` would turn a bare CR into a line break, which changes the mail's identity. Removing it does not.
            [(content, flags, received_at)] = messages
            response = self._run("append", mailbox, _BARE_CR.sub(b"", content), flags, received_at)
        if not (found := _APPENDUID.search(response)):
            return None
        _check_validity(mailbox, uid_validity, int(found[1]))
        ranges = (sorted(map(int, each.split(b":"))) for each in found[2].split(b","))
        uids = [uid for bounds in ranges for uid in range(bounds[0], bounds[-1] + 1)[: len(messages) + 1]]
        return uids if len(uids) == len(messages) else None

    def expunge(self, uids: Sequence[int]) -> set[int]:
        """Expunge exactly these messages, and return those that remain because the user lacks the right."""
        if not self.supports("UIDPLUS"):
            raise ImapRefusedError("it lacks UIDPLUS, so an expunge could remove other messages too")
        self._run("add_flags", uids, [b"\\Deleted"], silent=True)
        self._run("uid_expunge", uids)
        return {*uids}.intersection(self._run("search", f"UID {','.join(map(str, uids))}"))

    def create(self, mailbox: str) -> None:
        """Create a mailbox and subscribe to it."""
        self._run("create_folder", mailbox)
        self._subscribe(mailbox)

    def rename(self, mailbox: str, name: str) -> None:
        """Rename a mailbox with its children, and subscribe to the new name."""
        if self._selected:  # some servers disconnect a session whose mailbox disappears
            self._run("close_folder")  # renames precede all expunges, so the mailbox is read-only and CLOSE removes nothing
            self._selected = None
        self._run("rename_folder", mailbox, name)
        self._subscribe(name)

    def _subscribe(self, mailbox: str) -> None:
        try:
            self._run("subscribe_folder", mailbox)
        except ImapRefusedError as error:
            logger.info("Could not subscribe to the mailbox %r: %s", mailbox, error.response)


def _check_validity(mailbox: str, expected: int, found: int) -> None:
    if found != expected:
        raise ImapError(f"The UIDVALIDITY of the mailbox {mailbox!r} changed during the sync. Run the sync again.")


def _too_large(size: int) -> str:
    return f"it has {size:,} bytes, and the limit is {MAX_BODY_BYTES // 2**20} MiB"
