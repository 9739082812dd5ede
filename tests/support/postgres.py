"""Logical replication between temporary PostgreSQL clusters, which listen only on Unix sockets in a private directory."""

from __future__ import annotations

import os
import shutil
import signal
import struct
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support import unprivileged
from tests.support.mail_corpus import DIGITS, Corpus, Fingerprint

COPY_HEADER, COPY_TRAILER = b"PGCOPY\n\xff\r\n\0" + bytes(8), b"\xff\xff"
START_TIMEOUT_S = 60
STATEMENT_TIMEOUT = "15min"


def find_programs() -> Path | None:
    """Return the directory of the server's programs, if installed. Debian keeps them out of the PATH."""
    if initdb := shutil.which("initdb"):
        return Path(initdb).resolve().parent
    installed = (initdb.parent for initdb in Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    return max(installed, key=lambda programs: float(programs.parent.name), default=None)


@dataclass(frozen=True)
class Cluster:
    """A cluster whose data directory also contains its socket."""

    programs: Path
    directory: Path

    @property
    def connection(self) -> str:
        return f"host={self.directory} user=bench dbname=postgres"

    def sql(self, *statements: str, stdin: bytes = b"") -> str:
        """Run each statement in its own transaction, and return the rows as text."""
        commands = [f"--command={each}" for each in (f"SET statement_timeout = '{STATEMENT_TIMEOUT}'", *statements)]
        psql = [self.programs / "psql", "-XAtq", "--set=ON_ERROR_STOP=1", f"--dbname={self.connection}"]
        return unprivileged.run([*psql, *commands], self.directory, stdin)

    def insert(self, mails: Sequence[tuple[str, bytes]]) -> None:
        """Add hashes and bodies in one transaction."""
        rows = (struct.pack(f"!hi64si{len(body)}s", 2, 64, digest.encode(), len(body), body) for digest, body in mails)
        self.sql("COPY mail FROM STDIN (FORMAT binary)", stdin=b"".join([COPY_HEADER, *rows, COPY_TRAILER]))

    def wait_for(self, digest: str) -> None:
        """Wait until a mail is visible. The server polls the index, which takes almost no CPU time from the replication."""
        loop = f"WHILE NOT EXISTS (SELECT FROM mail WHERE hash = '{digest}') LOOP PERFORM pg_sleep(0.01); END LOOP"
        self.sql("SET enable_seqscan = off", f"DO $$ BEGIN {loop}; END $$")

    def fingerprint(self) -> Fingerprint:
        """Return the fingerprint of the bodies that match their key."""
        prefix = f"('x' || left(hash, {DIGITS}))::bit({4 * DIGITS})::bigint"
        row = self.sql(f"SELECT count(*), coalesce(sum({prefix}), 0) FROM mail WHERE hash = encode(sha256(body), 'hex')")
        return Fingerprint(*map(int, row.split("|")))


@contextmanager
def running_cluster(programs: Path, directory: Path, wal_level: str = "replica") -> Iterator[Cluster]:
    """Start a new cluster with an empty table `mail`. Apart from its address and `wal_level`, it has the default settings."""
    home, log = directory.parent, directory.with_suffix(".log")
    unprivileged.run([programs / "initdb", "--username=bench", "--auth=trust", "--no-locale", "--no-sync", directory], home)
    command = [programs / "postgres", "-D", directory, "-k", directory, "--listen_addresses=", f"--wal_level={wal_level}"]
    with (
        log.open("wb") as output,
        subprocess.Popen(command, stdout=output, stderr=output, **unprivileged.process_options(home)) as server,
    ):
        try:
            deadline = time.monotonic() + START_TIMEOUT_S
            while "ready to accept connections" not in log.read_text():
                assert server.poll() is None and time.monotonic() < deadline, f"PostgreSQL did not start: {log.read_text()}"
                time.sleep(0.05)
            cluster = Cluster(programs, directory)
            cluster.sql("CREATE TABLE mail (hash text PRIMARY KEY, body bytea NOT NULL)")
            yield cluster
        finally:
            server.send_signal(signal.SIGQUIT)  # without a final checkpoint, because the data is discarded


def replicate(programs: Path, corpus: Corpus) -> Iterator[tuple[str, float]]:
    """Replicate a corpus from one publisher to two concurrent subscribers in two ways. Yield each way's name and seconds.

    Both are timed from enabling the subscriptions until the last mail is visible at both subscribers. Loading the publisher
    and verifying the copies are not timed.

    - Change stream: the subscriptions exist before the load, so they decode and apply its transactions of up to 10,000 rows.
    - Initial copy: the subscriptions are created after the load, so they copy the table.
    """
    with ExitStack() as stack:
        home = stack.enter_context(unprivileged.temporary_home())
        publisher = stack.enter_context(running_cluster(programs, home / "publisher", wal_level="logical"))
        subscribers = [stack.enter_context(running_cluster(programs, home / name)) for name in ("paris", "tokyo")]
        publisher.sql("CREATE PUBLICATION mail FOR TABLE mail")
        subscribe(publisher, subscribers, copy_data=False)
        for mails in corpus.batches():
            publisher.insert(mails)
            last, _ = mails[-1]
        yield "change stream", _catch_up(publisher, subscribers, corpus, last)
        for subscriber in subscribers:
            subscriber.sql(f"DROP SUBSCRIPTION {subscriber.directory.name}", "TRUNCATE mail")
        subscribe(publisher, subscribers, copy_data=True)
        yield "initial copy", _catch_up(publisher, subscribers, corpus, last)


def subscribe(publisher: Cluster, subscribers: Sequence[Cluster], *, copy_data: bool) -> None:
    for subscriber in subscribers:
        subscriber.sql(
            # By default, a worker starts no sooner than five seconds after the previous one, which would count as work.
            "ALTER SYSTEM SET wal_retrieve_retry_interval = '50ms'",
            "SELECT pg_reload_conf()",
            f"CREATE SUBSCRIPTION {subscriber.directory.name} CONNECTION '{publisher.connection}' PUBLICATION mail "
            f"WITH (enabled = false, copy_data = {copy_data})",
        )


def _catch_up(publisher: Cluster, subscribers: Sequence[Cluster], corpus: Corpus, last: str) -> float:
    """Enable the subscriptions and return the seconds until both have the `last` mail, which commits after all others."""
    for cluster in (publisher, *subscribers):
        cluster.sql("CHECKPOINT")
    os.sync()
    began = time.perf_counter()
    for subscriber in subscribers:
        subscriber.sql(f"ALTER SUBSCRIPTION {subscriber.directory.name} ENABLE")
    for subscriber in subscribers:
        subscriber.wait_for(last)
    seconds = time.perf_counter() - began
    assert [subscriber.fingerprint() for subscriber in subscribers] == [corpus.fingerprint] * len(subscribers)
    return seconds
