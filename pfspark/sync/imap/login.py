"""Open a session with an IMAP server. All failures of the client library become `ImapError`."""

from __future__ import annotations

import ipaddress
import logging
import re
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from imapclient import IMAPClient
from imapclient.exceptions import IMAPClientAbortError, IMAPClientError, IMAPClientReadOnlyError

from pfspark.errors import ImapError, ImapRefusedError, ImapUnavailableError
from pfspark.sync.imap.endpoint import Endpoint, Secret

logger = logging.getLogger(__name__)

TIMEOUT_S = 60
_THROTTLED = re.compile(r"throttl|\[UNAVAILABLE\]", re.I)


class DisconnectedError(ImapUnavailableError):
    """A session has ended, which some servers do instead of refusing a command."""

    def __init__(self, message: str, cause: str) -> None:
        super().__init__(message)
        self.cause = cause


class ReadOnlyError(ImapRefusedError):
    """A mailbox cannot be opened for writing."""


def log_in(endpoint: Endpoint, secret: Secret, tls: ssl.SSLContext, *, prefers_tls: bool) -> IMAPClient:
    """Return a logged-in client. `prefers_tls` asks for STARTTLS even on loopback."""
    client = None
    try:
        with translated(endpoint, secret):
            client = IMAPClient(endpoint.host, endpoint.port, ssl=endpoint.is_tls, ssl_context=tls, timeout=TIMEOUT_S)
            client.normalise_times = False
            client.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)  # the library sends a command in pieces
            if not endpoint.is_tls:
                _start_tls(client, endpoint, tls, is_preferred=prefers_tls)
        _authenticate(client, endpoint, secret)
    except BaseException as error:
        if client is not None:
            disconnect(client)
        if isinstance(error, DisconnectedError):  # no command is to blame
            raise ImapUnavailableError(str(error)) from None
        raise
    return client


def disconnect(client: IMAPClient) -> None:
    """Close the socket."""
    try:
        client.shutdown()
    except OSError as error:
        logger.debug("The connection was already closed: %r", error)


def _start_tls(client: IMAPClient, endpoint: Endpoint, tls: ssl.SSLContext, *, is_preferred: bool) -> None:
    is_loopback = ipaddress.ip_address(client.socket().getpeername()[0].partition("%")[0]).is_loopback
    if is_loopback and not is_preferred and not client.has_capability("LOGINDISABLED"):
        return
    if not client.has_capability("STARTTLS"):
        raise ImapError(f"The IMAP server {endpoint.server} does not offer STARTTLS. Enable TLS there, or use imaps://.")
    client.starttls(tls)


def _authenticate(client: IMAPClient, endpoint: Endpoint, secret: Secret) -> None:
    user = endpoint.user
    try:
        with translated(endpoint, secret):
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
def translated(endpoint: Endpoint, secret: Secret) -> Iterator[None]:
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
        if isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError):
            raise DisconnectedError(f"The connection to {server} was closed. Run the sync again to resume.", "EOF") from None
        raise ImapError(f"TLS with {server} failed: {error.reason or error}. Check the scheme and the port.") from None
    except TimeoutError:
        raise ImapUnavailableError(
            f"No response from {server} in {TIMEOUT_S} seconds. Check it, and run the sync again."
        ) from None
    except (IMAPClientError, OSError) as error:
        text = secret.removed_from(getattr(error, "strerror", None) or str(error))
        cause = re.sub(r"""\Ab(['"])(.*)\1\Z""", r"\2", text).rstrip(".")
        if isinstance(error, IMAPClientReadOnlyError):
            raise ReadOnlyError(cause) from None
        is_cut_login = isinstance(error.__context__, IMAPClientAbortError) and cause.startswith("socket error")
        if isinstance(error, IMAPClientAbortError | OSError) or is_cut_login:  # the library takes that for a wrong password
            raise DisconnectedError(f"The connection to {server} failed: {cause}. Run the sync again to resume.", cause) from None
        raise refusal(endpoint, cause) from None


def refusal(endpoint: Endpoint, response: str) -> ImapError:
    """Return the error for a negative response. One that asks for a pause says nothing about the command."""
    if _THROTTLED.search(response):
        return ImapUnavailableError(
            f"The IMAP server {endpoint.server} is busy: {response.rstrip('.')}. Run the sync again later."
        )
    return ImapRefusedError(response)
