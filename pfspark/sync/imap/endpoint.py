"""The URL of a mailbox, and the credentials and TLS settings with which to reach it."""

from __future__ import annotations

import os
import re
import ssl
from dataclasses import dataclass, field
from urllib.parse import unquote, urlsplit

from pfspark.errors import UsageError

PASSWORD_VARIABLE, TOKEN_VARIABLE = "PFSPARK_IMAP_PASSWORD", "PFSPARK_IMAP_TOKEN"
_PORTS = {"imap": 143, "imaps": 993}
_CONTROL = re.compile(r"[\x00-\x1f\x7f\ud800-\udfff]")


@dataclass(frozen=True)
class Endpoint:
    """An IMAP account and one of its mailboxes. `mailbox` has the levels of the name."""

    is_tls: bool
    user: str
    host: str
    port: int
    mailbox: tuple[str, ...]

    @classmethod
    def parse(cls, url: str) -> Endpoint:
        """Parse a URL. No error repeats it, because it may contain a password.

        >>> endpoint = Endpoint.parse("imaps://ann%40example.org@Mail.example.org/Public/B%C3%BCro/")
        >>> endpoint.account, endpoint.mailbox
        ('ann@example.org@mail.example.org:993', ('Public', 'Büro'))
        """
        if _CONTROL.search(url):
            raise _invalid("it contains a control character or is not valid text")
        try:
            parts = urlsplit(url)
            if parts.password is not None:
                raise UsageError(f"The IMAP URL contains a password. Remove it, and set {PASSWORD_VARIABLE} instead.")
            port, host = parts.port, (parts.hostname or "").encode("idna").decode()
            user = unquote(parts.username or "", errors="strict")
            mailbox = tuple(unquote(level, errors="strict") for level in parts.path.strip("/").split("/"))
        except ValueError:
            raise _invalid("its host, port or percent-encoding is malformed") from None
        for is_wrong, problem in (
            (parts.scheme not in _PORTS, "it does not start with imaps:// or imap://"),
            (not host or port == 0, "it has no valid host and port"),
            (not user, "it has no user"),
            ("?" in url or "#" in url, "it contains ? or #, which must be written as %3F and %23"),
            (not all(mailbox), "it has no mailbox"),
            (_CONTROL.search(user + "".join(mailbox)), "it contains a control character"),
        ):
            if is_wrong:
                raise _invalid(problem)
        return cls(parts.scheme == "imaps", user, host, port or _PORTS[parts.scheme], mailbox)

    @property
    def server(self) -> str:
        """The host and port."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def account(self) -> str:
        """The user, host and port."""
        return f"{self.user}@{self.server}"


def _invalid(problem: str) -> UsageError:
    return UsageError(f"Invalid IMAP URL: {problem}. Use the form imaps://USER@HOST[:PORT]/MAILBOX.")


@dataclass(frozen=True)
class Secret:
    """A password or an OAuth2 access token."""

    value: str = field(repr=False)
    is_token: bool

    @classmethod
    def from_environment(cls) -> Secret:
        """Read the secret. Raise UsageError unless exactly one of the two variables is set."""
        password, token = (os.environ.get(name, "") for name in (PASSWORD_VARIABLE, TOKEN_VARIABLE))
        if password and token:
            raise UsageError(f"Both {PASSWORD_VARIABLE} and {TOKEN_VARIABLE} are set. Unset one of them.")
        if not password and not token:
            raise UsageError(f"No IMAP credentials. Set {PASSWORD_VARIABLE}, or {TOKEN_VARIABLE} for OAuth2.")
        secret = cls(password or token, bool(token))
        if _CONTROL.search(secret.value):
            raise UsageError(f"{secret.variable} contains a control character or is not valid text. Set it without one.")
        return secret

    @property
    def variable(self) -> str:
        """The environment variable that has it."""
        return TOKEN_VARIABLE if self.is_token else PASSWORD_VARIABLE

    def removed_from(self, text: str) -> str:
        """Return a server's response without the secret, which it may repeat."""
        escaped = re.sub(r'["\\]', r"\\\g<0>", self.value)
        forms = (repr(escaped.encode())[2:-1], repr(self.value.encode())[2:-1], escaped, self.value)
        return re.sub("|".join(map(re.escape, forms)), "***", text)


def tls_context(ca_file: str | os.PathLike[str] | None) -> ssl.SSLContext:
    """Return a context that trusts the certificates in `ca_file`, or else those of the system."""
    try:
        context = ssl.create_default_context(cafile=None if ca_file is None else os.fspath(ca_file))
    except OSError as error:
        cause = "it has no PEM certificate" if isinstance(error, ssl.SSLError) else error.strerror
        raise UsageError(f"Cannot read the CA file {os.fspath(ca_file or '')!r}: {cause}. Check the path and format.") from error
    if ca_file is not None:  # since Python 3.13, this would refuse a private CA as `openssl req -x509` creates it
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
