"""`Lake.mail`, the view `current_mail` and `pfspark search`."""

from __future__ import annotations

import hashlib
import json
import shutil
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.search import Criteria
from pfspark.mail import contents
from pfspark.mail.mime import MAIL_BYTES
from pfspark.query.items import mail_rows
from pfspark.spark.data.conversion import rows_of
from tests.support.hosts import Sites
from tests.support.lakes import DAY
from tests.support.syncs import post_row_batch
from tests.support.table_sync import session_setting

pytestmark = pytest.mark.integration

OFFER = """\
From: Jean Dupont <Jean@example.com>
To: team@example.com
Cc: =?utf-8?q?Zo=C3=AB_Martin?= <boss@example.com>
Bcc: secret@example.com
Subject: Offer
Date: Mon, 5 Jan 2026 23:59:59 +0000
Message-ID: <1@example.com>
Content-Type: multipart/mixed; boundary=b

--b

100% off in the Straße (it's ${true})
>From Paris
--b
Content-Type: application/pdf; name=offer.pdf

PDF
--b--
""".encode()
REPLY = b"""\
From: notjean@example.com
To: Jean@example.com
Subject: Re: Offer
Date: Tue, 6 Jan 2026 01:00:00 +0100
References: <1@example.com>
Content-Type: text/html

<p>Ten <b>un</b>its
"""


@pytest.fixture(scope="module")
def mail_lake(new_lake_path: Path, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lake]:
    """PFS1 has mail, a document, a batch and a deleted item in /Sales and /Sales/West. PFS2 has the offer in /Paris."""
    at = f"{DAY}00:00:00Z"
    with Lake.open(shutil.copytree(new_lake_path, tmp_path_factory.mktemp("mail") / "lake"), spark) as lake:
        lake.folder_create("PFS1", "/Sales/West", ["PFS1"], at=at)
        lake.folder_create("PFS1", "/Sales/East", ["PFS2"], at=at)
        lake.folder_create("PFS2", "/Paris", ["PFS2"], at=at)
        lake.post("PFS1", "/Sales", OFFER, properties={"envelope": "From a Mon Jan  5 09:00:00 2026\n"}, at=at)
        lake.post("PFS1", "/Sales", b"Subject: Undated offer\n\n", at=at)
        lake.post("PFS1", "/Sales", b"Subject: Deleted offer\n\n", name="deleted", at=at)
        lake.delete("PFS1", "/Sales", "deleted", at=at)
        for store, folder, body in (("PFS1", "/Sales/West", REPLY), ("PFS2", "/Paris", OFFER), ("PFS2", "/Paris", OFFER)):
            lake.post(store, folder, body, at=at)
        post_row_batch(lake, "PFS1", "/Sales", "Rows offer", at=at)
        lake.round(at)
        yield lake


def test_mail_has_a_row_for_each_undeleted_item(mail_lake: Lake) -> None:
    document, offer, undated = mail_lake.mail("PFS1", "/Sales").toArrow().sort_by("item").to_pylist()
    assert list(offer.items()) == list({
        "org": "main", "store": "PFS1", "path": "/Sales", "item": "PFS1:2", "version": "PFS1:2",
        "hash": hashlib.sha256(OFFER).hexdigest(), "size": len(OFFER), "message_id": "<1@example.com>", "in_reply_to": None,
        "references": [], "subject": "Offer", "sender": "Jean@example.com", "sender_name": "Jean Dupont",
        "to": ["team@example.com"], "cc": ["boss@example.com"], "bcc": ["secret@example.com"],
        "sent_at": datetime(2026, 1, 5, 23, 59, 59, tzinfo=UTC), "text": "100% off in the Straße (it's ${true})\nFrom Paris",
        "attachments": [
            {"name": "offer.pdf", "media_type": "application/pdf", "size": 3, "sha256": hashlib.sha256(b"PDF").hexdigest()}
        ],
        "unparsed": None, "recipient_names": ["Zoë Martin"],
    }.items())  # fmt: skip
    assert list(document.values())[7:] == [None] * 12 + ["no_headers", None]
    assert (undated["subject"], undated["sent_at"], undated["text"]) == ("Undated offer", None, "")


@pytest.mark.exhaustive
def test_view_and_mail_exports_leave_out_the_batches_of_a_table(mail_lake: Lake, tmp_path: Path) -> None:
    query = "SELECT * FROM {} WHERE store = 'PFS1' AND path = '/Sales'"
    assert [mail_lake.sql(query.format(view)).count() for view in ("current_mail", "current_items")] == [3, 5]
    for form in ("mbox", "eml", "maildir"):
        assert mail_lake.export_mail("PFS1", "/Sales", tmp_path / form, form, left_out=lambda *each: pytest.fail(str(each))) == 3


@pytest.mark.exhaustive
def test_view_parses_only_the_selected_bodies_and_each_once(
    mail_lake: Lake, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = tmp_path / "calls"

    def logged(raw: bytes) -> contents.Contents:  # runs in a worker, which has the original function
        from pfspark.mail.contents import parse_contents

        with log.open("a") as file:
            file.write(f"{len(raw)}\n")
        return parse_contents(raw)

    monkeypatch.setattr(contents, "parse_contents", logged)
    query = "SELECT text FROM current_mail WHERE store = 'PFS2' AND path = '/Paris' AND subject = 'Offer'"
    assert [row["text"].splitlines()[1] for row in mail_lake.sql(query).collect()] == [">From Paris"] * 2
    assert log.read_text().split() == [str(len(OFFER))]


@pytest.mark.exhaustive
def test_criteria_are_literal_and_ignore_case(mail_lake: Lake) -> None:
    offer, reply, midnight = ["Offer"], ["Re: Offer"], datetime(2026, 1, 6, tzinfo=UTC)
    cases = [
        (Criteria(["OFFER"]), ["Offer", "Re: Offer", "Undated offer"]), (Criteria(["offer", "units"]), reply),
        (Criteria(["strasse", "100%", "(it's ${true})"]), offer), (Criteria(["o%r"]), []), (Criteria(["o.*r"]), []),
        (Criteria(["' OR ''='"]), []), (Criteria(["offer.pdf"]), offer), (Criteria(["<b>"]), []),
        (Criteria(sender="jean@EXAMPLE.com"), offer), (Criteria(sender="dupont"), offer),
        (Criteria(sender="@example.com"), offer + reply), (Criteria(sender="_"), []),
        (Criteria(recipient="boss@example.com"), offer), (Criteria(recipient="secret@example.com"), []),
        (Criteria(recipient="jean"), reply), (Criteria(since=midnight), reply), (Criteria(until=midnight), offer + reply),
        (Criteria(has_attachment=True), offer), (Criteria(["(it\u2019s  ${true}) from Páris"]), offer),
        (Criteria(["offer 100%"]), []), (Criteria(recipient="zoe martin"), offer),
        (Criteria(recipient="Boss <boss@example.com>"), offer), (Criteria(sender="Jean Dupont <jean@example.org>"), []),
    ]  # fmt: skip
    rows = mail_lake.mail("PFS1").select("subject", *(criteria.condition() for criteria, _ in cases)).collect()
    found = [(criteria, sorted(row[0] for row in rows if row[index])) for index, (criteria, _) in enumerate(cases, 1)]
    assert found == cases


@pytest.mark.exhaustive
def test_results_do_not_depend_on_the_conversion_through_pandas(spark: SparkSession) -> None:
    """Spark 4.0 converts a function's arguments so, and pandas 3 makes `nan` of a null string."""
    nameless = b"Subject: Nameless\nContent-Type: application/pdf\n\nPDF"
    bodies = [OFFER, REPLY, b"To: team@example.com\n\nNo sender, no subject", nameless, b"{}", None]
    items = spark.createDataFrame(
        [("main", "PFS1", "/", str(index), "1", body and str(index), 1, body, False, None) for index, body in enumerate(bodies)],
        "org string, store string, path string, item string, version string, hash string, size bigint, body binary, "
        "deleted boolean, properties array<struct<name:string,value:string>>",
    ).coalesce(1)
    searches = [Criteria(["nan"]), Criteria(sender="nan"), Criteria(sender="jean@example.com"), Criteria(recipient="team")]

    def results() -> list[tuple[object, ...]]:
        conditions = (each.condition().alias(f"found_{index}") for index, each in enumerate(searches))
        return [tuple(row) for row in mail_rows.parsed(items).select("*", *conditions).collect()]

    expected = results()
    assert [[index for index, row in enumerate(expected) if row[each]] for each in range(-4, 0)] == [[], [], [0], [0, 2]]
    assert [row[-6] for row in expected] == [None] * 4 + ["no_headers", "no_body"]
    with session_setting(spark, "spark.sql.legacy.execution.pythonUDF.pandas.conversion.enabled", "true"):
        assert results() == expected


@pytest.mark.exhaustive
def test_search_returns_a_dataframe_of_the_newest_matches(mail_lake: Lake) -> None:
    found = mail_lake.search("PFS1", "offer")
    assert found.columns == mail_lake.mail("PFS1", "/Sales").columns
    assert [row["subject"] for row in found.collect()] == ["Re: Offer", "Offer", "Undated offer"]
    limited = mail_lake.search("PFS1", ["offer"], "/Sales", recursive=True, sender="jean", until=date(2026, 1, 5), limit=2)
    assert [row["subject"] for row in limited.collect()] == ["Offer"]


def test_search_prints_the_newest_matches_and_what_it_left_out(mail_lake: Lake, run: Callable[..., str]) -> None:
    notes = (
        "Warning: Skipped 1 folder without an active replica at PFS1. Run `pfspark referrals`.\n"
        "Showing 2 of 3 matching mails. Raise --limit to see more.\nSkipped 1 item that could not be parsed as mail."
    )
    args = ("offer", "--store", "PFS1", "--folder", "/Sales", "--recursive", "--limit", "2", "--json")
    records = map(json.loads, run("search", *args, "--lake", mail_lake._context.where, stderr=notes).splitlines())
    assert [(each["folder"], each["item"], each["sent_at"], len(each["attachments"])) for each in records] == [
        ("/Sales/West", "PFS1:1", "2026-01-06T00:00:00Z", 0),
        ("/Sales", "PFS1:2", "2026-01-05T23:59:59Z", 1),
    ]


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("args", "expected", "note"),
    [
        (["--folder", "/Sales"], ["2026-01-05 23:59:59 Jean@example.com Offer /Sales PFS1:2 1", "Undated offer"], "Skipped 1"),
        (["--since", "2026-01-05", "--until", "2026-01-05"], ["Offer /Sales PFS1:2"], "Skipped 1"),
        (["--folder", "/", "--recursive", "--to", "jean@example.com"], ["Re: Offer"], "Skipped 1"),
        (["absent"], [], "no mail matches"),
        (["--limit", "0"], [], "Showing 0 of 3"),
    ],
)
def test_search_prints_a_table(mail_lake: Lake, run: Callable[..., str], args: list[str], expected: list[str], note: str) -> None:
    output = run("search", *args, "--store", "PFS1", "--lake", mail_lake._context.where, stderr=note)
    rows = [" ".join(line.split()) for line in output.splitlines() if "PFS1:" in line]
    assert all(text in row for text, row in zip(expected, rows, strict=True))


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        (["--store", "PFS9"], 2, "Unknown store 'PFS9'"),
        (["--store", "PFS1", "--folder", "/Sails"], 2, "Unknown folder"),
        (["--store", "PFS1", "--folder", "/Sales/East"], 1, "Store PFS1 has no active replica of '/Sales/East'"),
        (["--store", "PFS1", "--until", "Monday"], 2, "Invalid value 'Monday'"),
        (["--store", "PFS1", "--since", "2026-01-06", "--until", "2026-01-05"], 2, "--since is later than --until"),
        (["--store", "PFS1", "\udcff"], 2, "not valid UTF-8"),
        (["--store", "PFS1", "--as-of", "99"], 1, "has no round 99"),
    ],
)
def test_invalid_search_is_explained(mail_lake: Lake, run: Callable[..., str], args: list[str], code: int, message: str) -> None:
    assert run("search", *args, "--lake", mail_lake._context.where, code=code, stderr=message) == ""


@pytest.mark.exhaustive
def test_limits_past_rounds_and_corrupt_bodies(
    mail_lake: Lake, spark: SparkSession, tmp_path: Path, run: Callable[..., str]
) -> None:
    where, at = str(shutil.copytree(mail_lake._context.where, tmp_path / "lake")), f"{DAY}00:01:00Z"
    with Lake.open(where, spark) as lake:
        before = lake.rounds().count()
        lake.modify("PFS1", "/Sales/West", "PFS1:1", b"Subject: huge\n\n" + b"x" * MAIL_BYTES, at=at)
        lake.post("PFS1", "/Sales/West", b"Content-Type: message/rfc822\n\n" * 5000, at=at)
        lake.round(at)
        assert sorted(row["unparsed"] for row in lake.mail("PFS1", "/Sales/West").collect()) == ["too_deep", "too_large"]
        assert [row["text"] for row in lake.mail("PFS1", "/Sales/West", before).collect()] == ["Ten units"]
        digest = hashlib.sha256(OFFER).hexdigest()
        lake._context.tables.writer.delete("content", f"hash = '{digest}'")
        lake._context.tables.writer.append("content", rows_of("content", [{"hash": digest, "body": b"damaged"}]))
    args = ("search", "units", "--store", "PFS1", "--lake", where)
    assert "Re: Offer" in run(*args, "--as-of", str(before), stderr="Skipped 1")
    run(*args, code=1, stderr="pfspark: Cannot read /Sales at PFS1. The body of PFS1:2 does not match its hash.")


@pytest.mark.exhaustive
def test_host_reads_the_mail_that_it_pulled(two_hosts: Sites, run: Callable[..., str]) -> None:
    """The item `old` is not mail."""
    paris, before = two_hosts["paris"], two_hosts["paris"].rounds().count()
    two_hosts["redmond"].post("PFS1", "/Sales", REPLY, at=two_hosts.now)
    two_hosts.settle()
    assert [row["body"] for row in paris.items("PFS2", "/Sales", since=before, bodies=True).collect()] == [REPLY]
    assert [row["text"] for row in paris.mail("PFS2").orderBy("item").collect()] == [None, "Ten units"]
    rows = paris.sql("SELECT store, subject FROM current_mail ORDER BY item").collect()
    assert [tuple(row) for row in rows] == [("PFS2", None), ("PFS2", "Re: Offer")]
    where = ("--lake", str(two_hosts.path("paris")))
    assert "Re: Offer" in run("search", "units", "--store", "PFS2", *where, stderr="Skipped 1 item that could not be parsed")
    run("search", "--store", "PFS1", *where, code=1, stderr="belongs to host redmond")
