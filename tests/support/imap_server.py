"""Temporary Dovecot 2.3 servers on loopback with a public namespace, changed and read without pfspark's IMAP client.

Mailbox arguments and results are Unicode paths relative to `Public`, with `/` between levels. The root is "".
"""

from __future__ import annotations

import grp
import itertools
import json
import os
import pwd
import re
import shutil
import signal
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from email.parser import BytesHeaderParser
from email.policy import default as DEFAULT_POLICY
from pathlib import Path
from typing import BinaryIO, NamedTuple

import pytest

from tests.support import unprivileged
from tests.support.unprivileged import GID, UID

HOST, USER, ROOT = "127.0.0.1", "ann", "Public"
PASSWORD, TOKEN = "test-password-7c1f", "test-token-93ab"
LAYOUTS = {"fs": ":LAYOUT=fs", "maildir++": ""}
START_TIMEOUT_S = 60
COUNTER_FILES = "dovecot-uidvalidity*"
"""Dovecot's last UIDVALIDITY. Without it, the next one is the current second, which a quick test would get twice."""
FETCHED_FIELDS = "mailbox uid flags date.received.unixtime size.physical text"
FETCHED = re.compile(
    rb"mailbox: (.*)\nuid: (\d+)\nflags: (.*)\ndate.received.unixtime: (-?\d+)\nsize.physical: (\d+)\ntext:[ \n]"
)

CONFIGURATION = """\
base_dir = {home}/run
state_dir = {home}/state
log_path = {home}/dovecot.log
listen = {host}
protocols = imap
default_internal_user = {account}
default_internal_group = {group}
default_login_user = {account}
first_valid_uid = 1
mail_uid = {uid}
mail_gid = {gid}
mail_location = maildir:{home}/private
mailbox_list_index = no
stats_writer_socket_path =
ssl_cert = <{home}/certificate.pem
ssl_key = <{home}/key.pem
auth_mechanisms = plain login xoauth2 oauthbearer
auth_failure_delay = 0
passdb {{
  driver = passwd-file
  mechanisms = plain login
  args = {home}/passwords
}}
passdb {{
  driver = passwd-file
  mechanisms = xoauth2 oauthbearer
  args = {home}/tokens
}}
userdb {{
  driver = static
  args = home={home}
}}
namespace inbox {{
  inbox = yes
  separator = {separator}
}}
namespace public {{
  type = public
  prefix = {root}{separator}
  separator = {separator}
  location = maildir:{home}/public{layout}
  subscriptions = no
}}
service anvil {{
  chroot =
  unix_listener anvil-auth-penalty {{
    mode = 0
  }}
}}
service imap-login {{
  chroot =
  inet_listener imap {{
    port = {port}
  }}
  inet_listener imaps {{
    port = {tls_port}
  }}
}}
{settings}
"""

MBSYNC_CONFIGURATION = """\
IMAPStore server
Host {host}
Port {port}
User {user}
Pass {password}
SSLType None
AuthMechs LOGIN
Timeout 600

MaildirStore copy
Path "{directory}/"
Inbox "{directory}/INBOX"
SubFolders Verbatim

Channel public
Far :server:
Near :copy:
Patterns {root} {root}/*
Sync Pull
Create Near
CopyArrivalDate yes
SyncState *
"""


class Mail(NamedTuple):
    """A stored message. `body` is the whole message with LF line ends, and `flags` excludes the Recent flag."""

    uid: int
    subject: str
    body: bytes
    received: datetime
    flags: frozenset[str]


class Server:
    """A server started by `running`. Its methods work on the storage, so they leave no login in the log."""

    def __init__(self, home: Path, layout: str, separator: str) -> None:
        self._home, self._layout, self._separator = home, layout, separator
        self._storage = home / "public"
        self._numbers = itertools.count(1)
        # In doveadm, no single pattern matches both the root and its descendants.
        self._patterns = [f"{ROOT}{separator}*", *([ROOT] if layout == "fs" else [])]
        self.port, self._tls_port = _free_ports(2)
        self.url, self.tls_url = _url("imap", self.port), _url("imaps", self._tls_port)
        self.ca_file = home / "certificate.pem"

    @property
    def log(self) -> str:
        return (self._home / "dovecot.log").read_text(errors="replace")

    def create(self, mailbox: str) -> None:
        """Create a mailbox unless it exists. Missing parents are listed, but are not selectable."""
        if mailbox not in self._statuses():
            self._doveadm("mailbox", "create", self._name(mailbox))

    def append(self, mailbox: str, *bodies: bytes, received: datetime | None = None, flags: Iterable[str] = ()) -> None:
        """Write these exact bytes into the Maildir, in UID order, and index them. Create the mailbox if needed."""
        self.create(mailbox)
        directory, first_uid = self._directory(mailbox), self._statuses()[mailbox]["uidnext"]
        for body in bodies:
            # Dovecot assigns UIDs in the order of the names, and does not read a file for the sizes in its name.
            crlf_size = len(body) + body.count(b"\n") - body.count(b"\r\n")
            file = directory / "tmp" / f"1767571200.M{next(self._numbers):09}P1.test,S={len(body)},W={crlf_size}:2,"
            file.write_bytes(body)
            os.chown(file, UID, GID)
            if received is not None:
                os.utime(file, (received.timestamp(), received.timestamp()))
            file.rename(directory / "cur" / file.name)
        status = self._statuses()[mailbox]
        assert int(status["uidnext"]) >= int(first_uid) + len(bodies), "Dovecot did not index the new mail"
        if bodies and (names := " ".join(flags)):
            self._doveadm("flags", "add", names, "mailbox-guid", status["guid"], "uid", f"{first_uid}:*")

    def expunge(self, mailbox: str, subject: str) -> None:
        """Remove each message whose Subject contains `subject`, ignoring case as IMAP does. "" matches all."""
        self._doveadm("expunge", *self._query(mailbox, subject))

    def move(self, mailbox: str, target: str, subject: str) -> None:
        """Move the messages that `expunge` would remove. Create the target if needed."""
        self.create(target)
        self._doveadm("move", self._name(target), *self._query(mailbox, subject))

    def rename(self, old: str, new: str) -> None:
        self._doveadm("mailbox", "rename", self._name(old), self._name(new))

    def delete(self, mailbox: str) -> None:
        """Delete a mailbox with its mail, but not its children."""
        self._doveadm("mailbox", "delete", self._name(mailbox))

    def reset_uid_validity(self, mailbox: str) -> None:
        """Change the UIDVALIDITY and renumber the mail from the second UID on, so that old UIDs denote other messages."""
        directory, validity = self._directory(mailbox), int(self._statuses()[mailbox]["uidvalidity"])
        first_uid = min((mail.uid for mail in self.contents()[mailbox]), default=1) + 1
        for file in directory.glob("dovecot.index*"):
            file.unlink()
        (directory / "dovecot-uidlist").write_text(f"3 V{validity + 1_000_000} N{first_uid}\n")
        assert int(self._statuses()[mailbox]["uidvalidity"]) != validity

    def wipe(self) -> None:
        """Remove all public mailboxes. A selectable root returns empty, with a new UIDVALIDITY."""
        self._clear_storage()
        self._create_root()

    def snapshot(self) -> Callable[[], None]:
        """Return a function that restores the public mailboxes to their current mail, UIDs and UIDVALIDITY."""
        self._statuses()  # assigns the UIDs that are still missing
        copy = self._home / f"snapshot-{next(self._numbers)}"
        shutil.copytree(self._storage, copy, ignore=shutil.ignore_patterns(COUNTER_FILES))

        def restore() -> None:
            self._clear_storage()
            shutil.copytree(copy, self._storage, dirs_exist_ok=True)
            _change_owner(self._storage)

        return restore

    def contents(self) -> dict[str, list[Mail]]:
        """Return the messages of every selectable public mailbox in UID order."""
        mailboxes: dict[str, list[Mail]] = {mailbox: [] for mailbox in sorted(self._statuses())}
        output = b"".join(self._doveadm("-f", "pager", "fetch", FETCHED_FIELDS, "mailbox", each) for each in self._patterns)
        position = 0
        while fields := FETCHED.search(output, position):
            name, uid, flags, received, size = (field.decode() for field in fields.groups())
            position = fields.end() + int(size)
            body = output[fields.end() : position].replace(b"\r\n", b"\n")
            subject = str(BytesHeaderParser(policy=DEFAULT_POLICY).parsebytes(body).get("Subject", ""))
            mail = Mail(
                int(uid), subject, body, datetime.fromtimestamp(int(received), UTC), frozenset(flags.split()) - {r"\Recent"}
            )
            mailboxes[self._path(name)].append(mail)
        return mailboxes

    def file_of(self, mailbox: str, subject: str) -> Path:
        """Return the Maildir file of the message with this subject."""
        files = (each for name in ("cur", "new") for each in (self._directory(mailbox) / name).iterdir())
        [file] = (each for each in files if f"Subject: {subject}".encode() in each.read_bytes())
        return file

    def allow(self, mailbox: str, rights: str) -> None:
        """Set everybody's rights, if the server has the plugin `acl`. New mailboxes inherit them."""
        self.set_acl(mailbox, f"anyone {rights}")

    def set_acl(self, mailbox: str, *entries: str) -> None:
        """Replace the lines of a mailbox's ACL file."""
        directory = self._directory(mailbox) if mailbox else self._storage
        (directory / "dovecot-acl").write_text("".join(f"{each}\n" for each in entries))
        (self._storage / "dovecot-acl-list").unlink(missing_ok=True)

    @contextmanager
    def proxied(self) -> Iterator[Proxy]:
        """Yield a proxy to the port without TLS."""
        with Proxy(self.port) as proxy:
            thread = threading.Thread(target=proxy.serve_forever, args=(0.02,))
            thread.start()
            try:
                yield proxy
            finally:
                proxy.shutdown()
                thread.join()

    def mbsync(self, directory: Path) -> None:
        """Pull the public mailboxes into Maildirs at `directory/Public`, without TLS. A second call pulls only the changes."""
        directory.mkdir(parents=True, exist_ok=True)
        values = {"host": HOST, "port": self.port, "user": USER, "password": PASSWORD, "root": ROOT}
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(MBSYNC_CONFIGURATION.format(directory=directory.resolve(), **values))
            file.flush()
            done = subprocess.run([_program("mbsync"), "-c", file.name, "-q", "public"], capture_output=True, check=False)
        assert done.returncode == 0, f"mbsync exited with code {done.returncode}: {done.stderr.decode(errors='replace')}"

    def _configure(self, settings: str) -> None:
        home = self._home
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "key.pem"]
        subject = ["-subj", f"/CN={HOST}", "-addext", f"subjectAltName=IP:{HOST}"]
        unprivileged.run([_program("openssl"), "req", "-x509", "-days", "2", *key, *subject, "-out", self.ca_file], home)
        for name, secret in (("passwords", PASSWORD), ("tokens", TOKEN)):
            (home / name).write_text(f"{USER}:{{PLAIN}}{secret}::::::nodelay=y\n")
        identity = {"uid": UID, "gid": GID, "account": pwd.getpwuid(UID).pw_name, "group": grp.getgrgid(GID).gr_name}
        address = {"host": HOST, "port": self.port, "tls_port": self._tls_port}
        namespace = {"root": ROOT, "separator": self._separator, "layout": LAYOUTS[self._layout]}
        (home / "dovecot.conf").write_text(CONFIGURATION.format(home=home, settings=settings, **identity, **address, **namespace))
        (home / "dovecot.log").touch()
        self._storage.mkdir()
        self._create_root()
        _change_owner(home)

    def _create_root(self) -> None:
        if self._layout == "fs":
            for name in ("cur", "new", "tmp"):
                (self._storage / name).mkdir()
            _change_owner(self._storage)

    def _clear_storage(self) -> None:
        for path in list(self._storage.iterdir()):
            if path.is_dir():
                shutil.rmtree(path)
            elif not path.match(COUNTER_FILES):
                path.unlink()

    def _doveadm(self, *args: str) -> bytes:
        command = [_program("doveadm"), "-c", self._home / "dovecot.conf", *args]
        done = subprocess.run(command, capture_output=True, check=False, **unprivileged.process_options(self._home))
        assert done.returncode == 0, f"doveadm {args} exited with code {done.returncode}: {done.stderr.decode(errors='replace')}"
        return done.stdout

    def _statuses(self) -> dict[str, dict[str, str]]:
        """Return the status of each selectable mailbox. This also indexes new files."""
        outputs = (self._doveadm("-f", "json", "mailbox", "status", "guid uidnext uidvalidity", each) for each in self._patterns)
        return {self._path(status["mailbox"]): status for output in outputs for status in json.loads(output)}

    def _query(self, mailbox: str, subject: str) -> list[str]:
        # A name would be taken for a pattern.
        return ["mailbox-guid", self._statuses()[mailbox]["guid"], *(["subject", subject] if subject else ["all"])]

    def _directory(self, mailbox: str) -> Path:
        return Path(self._doveadm("mailbox", "path", self._name(mailbox)).decode().removesuffix("\n"))

    def _name(self, mailbox: str) -> str:
        return self._separator.join([ROOT, *mailbox.split("/")]) if mailbox else ROOT

    def _path(self, name: str) -> str:
        return "/".join(name.split(self._separator)[1:])


Send = Callable[[bytes], bytes]
Fault = Callable[[bytes, Send], bytes]
"""Gets a command and a function that sends one to the server. Returns the response, or raises ConnectionError to hang up."""


class Proxy(socketserver.ThreadingTCPServer):
    """A loopback proxy at `url` that passes each command through `fault`, and keeps it in `commands`."""

    daemon_threads = True

    def __init__(self, target_port: int) -> None:
        super().__init__((HOST, 0), socketserver.BaseRequestHandler)
        self._target_port, self.url = target_port, _url("imap", self.server_address[1])
        self.fault: Fault = lambda command, send: send(command)
        self.commands: list[bytes] = []

    def finish_request(self, request: socket.socket, client_address: object) -> None:
        with (
            socket.create_connection((HOST, self._target_port)) as upstream,
            upstream.makefile("rb") as responses,
            request.makefile("rb") as commands,
            suppress(ConnectionError),
        ):

            def send(command: bytes) -> bytes:
                upstream.sendall(command)
                lines = [_read_line(responses)]
                while lines[-1].startswith(b"* "):
                    lines.append(_read_line(responses))
                return b"".join(lines)

            request.sendall(_read_line(responses))
            while True:
                self.commands.append(command := _read_line(commands))
                request.sendall(self.fault(command, send))


def _read_line(stream: BinaryIO) -> bytes:
    """Read a line with its literals. A client must use LITERAL+."""
    parts = [stream.readline()]
    while size := re.search(rb"\{(\d+)\+?\}\r\n\Z", parts[-1]):
        parts += [stream.read(int(size[1])), stream.readline()]
    if not parts[-1]:
        raise ConnectionError
    return b"".join(parts)


@contextmanager
def running(*, layout: str = "fs", separator: str = "/", settings: str = "") -> Iterator[Server]:
    """Start a server, or skip the test if a program is missing.

    The user `ann` logs in with `PASSWORD` (PLAIN, LOGIN) or `TOKEN` (XOAUTH2, OAUTHBEARER). Loopback needs no STARTTLS.

    Args:
        layout: With "fs", the root `Public` is a selectable mailbox, so `contents` always has the key "". With "maildir++",
            it is not selectable, and names cannot contain a dot.
        separator: The hierarchy separator that clients see.
        settings: Text appended to Dovecot's configuration.
    """
    for name in ("dovecot", "doveadm", "imap-login", "openssl"):
        _program(name)
    with unprivileged.temporary_home() as home:
        server = Server(home, layout, separator)
        server._configure(settings)
        command = [_program("dovecot"), "-F", "-c", home / "dovecot.conf"]
        options = unprivileged.process_options(home)
        with (
            (home / "dovecot.log").open("ab") as log,
            subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True, **options) as master,
        ):
            try:
                deadline = time.monotonic() + START_TIMEOUT_S
                while "starting up" not in server.log:  # logged once the ports are open
                    assert master.poll() is None and time.monotonic() < deadline, f"Dovecot did not start: {server.log}"
                    time.sleep(0.01)
                yield server
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(master.pid, signal.SIGKILL)  # an orderly shutdown takes seconds, and the data is discarded


def _program(name: str) -> str:
    directories = os.pathsep.join([*os.get_exec_path(), "/usr/sbin", "/usr/lib/dovecot"])
    return shutil.which(name, path=directories) or pytest.skip(
        f"{name} is not installed. Install Debian's dovecot-imapd, isync and openssl."
    )


def _url(scheme: str, port: int) -> str:
    return f"{scheme}://{USER}@{HOST}:{port}/{ROOT}"


def _free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


def _change_owner(directory: Path) -> None:
    for path in (directory, *directory.rglob("*")):
        os.chown(path, UID, GID)
