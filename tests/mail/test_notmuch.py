"""`pfspark search` compared with notmuch, on the public mails of notmuch's own test suite.

Install notmuch, clone https://github.com/notmuch/notmuch, and run:

pytest tests/mail/test_notmuch.py --notmuch-corpora=notmuch/test/corpora

On the 263 mails of the corpora `default` and `lkml`, both find the same files for each sender, each day, 50 recipients and 11
words.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.search import Criteria
from tests.support.lakes import DAY

CORPORA = ("default", "lkml")
WORDS = ["xapian", "emacs", "maildir", "freebsd", "cifs", "semicolons", "signed-off-by", "mutt", "notmuch", "python", "accentué"]
Notmuch = Callable[..., str]


@pytest.fixture(scope="module")
def corpus(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Path:
    source = pytestconfig.getoption("--notmuch-corpora")
    if source is None or not shutil.which("notmuch"):
        pytest.skip("requires --notmuch-corpora and notmuch")
    directory = tmp_path_factory.mktemp("corpus")
    for name in CORPORA:
        shutil.copytree(source / name, directory / name)
    return directory


@pytest.fixture(scope="module")
def notmuch(corpus: Path, tmp_path_factory: pytest.TempPathFactory) -> Notmuch:
    """A function that runs notmuch on an index of the corpus."""
    home = tmp_path_factory.mktemp("notmuch")
    (home / "config").write_text(f"[database]\npath={home}\nmail_root={corpus}\n")
    environment = os.environ | {"NOTMUCH_CONFIG": str(home / "config"), "TZ": "UTC"}

    def notmuch(*args: str) -> str:
        return subprocess.run(["notmuch", *args], env=environment, capture_output=True, text=True, check=True).stdout

    notmuch("new")
    return notmuch


@pytest.fixture(scope="module")
def corpus_lake(corpus: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lake]:
    with Lake.create(tmp_path_factory.mktemp("corpus lake") / "lake", spark) as lake:
        lake.organization(profile="modern", start=f"{DAY}00:00:00Z")
        lake.store("PFS1", "Redmond")
        lake.folder_create("PFS1", "/Lists", ["PFS1"], at=f"{DAY}00:00:00Z")
        lake.import_mail(corpus, "PFS1", "/Lists", at=f"{DAY}00:00:00Z")
        lake.round(f"{DAY}00:00:00Z")
        yield lake


@pytest.mark.parametrize(
    ("args", "query", "expected"),
    [
        ([], "*", 263),
        (["--from", "cworth@cworth.org"], "from:cworth@cworth.org", 12),
        (["--to", "notmuch@notmuchmail.org"], "to:notmuch@notmuchmail.org", 59),
        (["--has-attachment"], "tag:attachment", 4),
        (["--since", "2009-11-18", "--until", "2009-11-18"], "date:2009-11-18", 30),
    ],
)
def test_command_finds_as_many_mails(
    corpus_lake: Lake, notmuch: Notmuch, run: Callable[..., str], args: list[str], query: str, expected: int
) -> None:
    output = run("search", *args, "--store", "PFS1", "--limit", "1000", "--json", "--lake", corpus_lake._context.where)
    assert len(output.splitlines()) == int(notmuch("count", "--output=files", query)) == expected


def test_senders_days_and_words_select_the_same_files(corpus_lake: Lake, notmuch: Notmuch) -> None:
    mail = corpus_lake.mail("PFS1")
    rows = mail.toArrow().to_pylist()
    recipients = Counter(address.lower() for row in rows for address in row["to"] + row["cc"])
    queries = {f"from:{row['sender'].lower()}": Criteria(sender=row["sender"]) for row in rows}
    queries |= {f"to:{address}": Criteria(recipient=address) for address, _ in recipients.most_common(50)}
    for day in {datetime(*row["sent_at"].timetuple()[:3], tzinfo=UTC) for row in rows}:
        queries[f"date:{day:%Y-%m-%d}"] = Criteria(since=day, until=day + timedelta(days=1, seconds=-1))
    queries |= {f'subject:"{word}" or body:"{word}"': Criteria([word]) for word in WORDS}
    flags = mail.select("hash", *(criteria.condition() for criteria in queries.values())).collect()
    differences = {}
    for index, query in enumerate(queries, 1):
        files = notmuch("search", "--output=files", query).splitlines()
        expected = {hashlib.sha256(Path(file).read_bytes()).hexdigest() for file in files}
        if (found := {row["hash"] for row in flags if row[index]}) != expected:
            differences[query] = len(found - expected), len(expected - found)
    print(len(queries), "queries")
    assert len(queries) > 100 and differences == {}


def test_subjects_and_dates_are_equal(corpus_lake: Lake, notmuch: Notmuch) -> None:
    parsed = {row["message_id"]: row for row in corpus_lake.mail("PFS1").toArrow().to_pylist()}
    threads = json.loads(notmuch("show", "--format=json", "--body=false", "*"))
    messages = list(_messages(threads))
    assert {f"<{message['id']}>" for message in messages} == parsed.keys()
    for message in messages:
        row = parsed[f"<{message['id']}>"]
        assert row["sent_at"].timestamp() == message["timestamp"]
        assert row["subject"].split() == message["headers"]["Subject"].split()


def _messages(tree: list | dict) -> Iterator[dict]:
    if isinstance(tree, dict):
        yield tree
    else:
        for branch in tree:
            yield from _messages(branch)
