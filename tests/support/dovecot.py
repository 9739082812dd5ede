"""Synchronize one Maildir mailbox to another directory with Dovecot 2.3's `doveadm`, without a server."""

from __future__ import annotations

import os
import time
from itertools import chain
from pathlib import Path

from tests.support import unprivileged
from tests.support.mail_corpus import Corpus, Fingerprint
from tests.support.unprivileged import GID, UID


def sync(doveadm: str, corpus: Corpus) -> float:
    """Return the seconds of one `doveadm sync` from a mailbox with the corpus to one empty Maildir.

    Writing and indexing the source and verifying the copy are not timed. Dovecot has its default durability.
    """
    with unprivileged.temporary_home() as home:
        (home / "dovecot.conf").write_text(
            f"base_dir = {home}/run\nstate_dir = {home}/state\nmail_location = maildir:{home}/source\nlog_path = /dev/stderr\n"
            f"mail_uid = {UID}\nmail_gid = {GID}\nfirst_valid_uid = 1\nssl = no\nstats_writer_socket_path =\n"
            "mail_save_crlf = yes\n"  # otherwise the copies have other line endings, and so other hashes
        )
        _write_maildir(home / "source", corpus)
        for path in home.rglob("*"):
            os.chown(path, UID, GID)
        command = [doveadm, "-c", home / "dovecot.conf"]
        unprivileged.run([*command, "index", "INBOX"], home)
        os.sync()
        began = time.perf_counter()
        unprivileged.run([*command, "sync", f"maildir:{home}/target"], home)
        seconds = time.perf_counter() - began
        copies = chain((home / "target" / "cur").iterdir(), (home / "target" / "new").iterdir())
        assert Fingerprint.of_bodies(file.read_bytes() for file in copies) == corpus.fingerprint
        return seconds


def _write_maildir(directory: Path, corpus: Corpus) -> None:
    for name in ("cur", "new", "tmp"):
        (directory / name).mkdir(parents=True)
    for number, (_, body) in enumerate(chain.from_iterable(corpus.batches())):
        # As after a delivery by Dovecot, the name contains the sizes, so that it need not read the file for them.
        (directory / "cur" / f"1767571200.M{number}P1.bench,S={len(body)},W={len(body)}:2,").write_bytes(body)
