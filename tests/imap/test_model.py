"""Random changes at two Dovecot servers, with cut connections, short listings, refusals and kills."""

import itertools
import random
import re
from collections import Counter
from contextlib import suppress

import pytest

from pfspark import Lake
from pfspark.errors import ImapUnavailableError
from tests.support.shortcuts import without_shortcuts
from tests.support.syncs import (
    Killed,
    answer,
    exchange,
    killing,
    lake_with_stores,
    mail,
    subjects,
    sync,
    without_mailbox,
    without_oldest_uid,
)

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

STEPS, CHANGES = 4, 12
MIN_KEPT = 21
"""Users delete no mail below this number, so that every seed leaves enough of it to check for losses."""


class Users:
    """Each mail is moved or deleted at only one server, because concurrent moves rightly give two copies.

    Attributes:
        kept: The mail that nobody has deleted.
        deleted: The mail that was deleted by itself. That of a deleted mailbox may have been moved at the other server.
        recorded: For each store, the mail that its last complete pass has seen. A sync takes no other mail for deleted.
    """

    def __init__(self, rng):
        self.rng, self.numbers, self.owners = rng, itertools.count(), {}
        self.kept, self.deleted, self.recorded = set(), set(), {"A": set(), "B": set()}

    def append(self, server, mailbox):
        subject = f"mail {next(self.numbers):03}"
        server.append(mailbox, mail(subject))
        self.kept.add(subject)
        self.owners[subject] = self.rng.choice("AB")

    def change(self, store, server):
        rng, mailboxes = self.rng, {name: mails for name, mails in subjects(server).items() if name}
        kind = rng.choice(["append"] * 4 + ["delete", "move"] * 3 + ["rename", "delete mailbox", "new mailbox"])
        mailbox, own = rng.choice(sorted(mailboxes)), self.recorded[store] & self.kept
        candidates = [
            (name, each) for name, mails in mailboxes.items() for each in mails if each in own and self.owners[each] == store
        ]
        if kind in ("delete", "move") and candidates:
            source, subject = rng.choice(candidates)
            if kind == "delete" and len(self.kept) > MIN_KEPT:
                server.expunge(source, subject)
                self.kept.remove(subject)
                self.deleted.add(subject)
            elif source != mailbox:
                server.move(source, mailbox, subject)
        elif kind == "rename":
            server.rename(mailbox, f"renamed {next(self.numbers)}")
        elif kind == "delete mailbox" and len(self.kept - {*mailboxes[mailbox]}) >= MIN_KEPT:
            self.kept -= {*mailboxes[mailbox]}
            server.delete(mailbox)
        else:
            self.append(server, f"new {next(self.numbers)}" if kind == "new mailbox" else mailbox)


def faults(rng, unlisted):
    listings = itertools.count()

    def fault(command, send):
        verb, chance = re.match(rb"\S+ ?(?:UID )?(\w*)", command)[1], rng.random()
        if verb in (b"APPEND", b"FETCH", b"EXPUNGE", b"CREATE", b"RENAME", b"DELETE") and chance < 0.08:
            return answer(command, "NO Internal error")
        response = send(command)
        if chance > (0.85 if verb in (b"APPEND", b"EXPUNGE") else 0.99):
            raise ConnectionError
        if verb == b"LIST" and next(listings) == 1:
            return without_mailbox(response, unlisted)
        return without_oldest_uid(response) if verb == b"SEARCH" and chance < 0.3 else response

    return fault


@pytest.mark.parametrize("seed", range(1, 6))
def test_servers_converge_and_have_each_mail_once(seed, spark, server, other, tmp_path):
    users = Users(rng := random.Random(seed))
    servers, options = {"A": server, "B": other}, {"delete_folders": True, "left_out": lambda *each: None}
    with lake_with_stores(tmp_path / "lake", spark) as lake, server.proxied() as first, other.proxied() as second:
        proxies = {"A": first, "B": second}
        for number in range(30):
            users.append(servers["AB"[number % 2]], f"box {number % 9}")
        for step in range(STEPS + 1):
            for store, proxy in proxies.items():
                for _ in range(CHANGES if step > 1 else 0):
                    users.change(store, servers[store])
                if step > 1:
                    proxy.fault = faults(random.Random(rng.random()), rng.choice(sorted(subjects(servers[store]))))
                with (
                    without_shortcuts(),
                    Lake.open(lake._context.where, spark) as process,
                    suppress(Killed, ImapUnavailableError),
                ):
                    if step > 1 and rng.random() < 0.5:
                        process._context.tables.hook = killing(rng.randrange(2, 18))
                    if "unkept" not in sync(process, proxy, store, delete=True, **options):
                        users.recorded[store] = {*itertools.chain(*subjects(servers[store]).values())}
            lake.run(flush=True)
        first.fault = second.fault = lambda command, send: send(command)
        assert not any("unkept" in totals for totals in exchange(lake, proxies, delete_folders=True))
    assert subjects(server) == subjects(other)
    copies = Counter(itertools.chain(*subjects(server).values()))
    assert {subject: copies[subject] for subject in users.kept if copies[subject] != 1} == {}
    assert len(users.kept) >= MIN_KEPT and len(users.deleted) > 5 and users.deleted.isdisjoint(copies)
