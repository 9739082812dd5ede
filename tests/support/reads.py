"""Reads of bodies, changed items, mail and search results, for comparison between kinds of sessions."""

import hashlib
import io
import json
from contextlib import redirect_stderr, redirect_stdout
from uuid import uuid4

from pfspark import cli

FOLDER = "/Reads"
MAIL = b"From: jean@example.com\nSubject: %s\nDate: Mon, 5 Jan 2026 09:00:00 +0100\nContent-Type: text/html\n\n<p>Ten units"
DRAFT, OFFER = MAIL % b"Draft", MAIL % b"Offer"
EXPECTED = {
    "changed": [["offer", False, True], ["old", True, None]],
    "current_mail": [["Draft", None], [None, "no_headers"], [None, "no_headers"]],
    "mail": [["Ten units", "2026-01-05 08:00:00", [], []]],
}
MORE_EXPECTED = {
    "copy": [["note", "PFS1:3"], ["offer", "PFS1:4"]],
    "current_items": [["note"], ["old"]],
    "search": (0, [("Offer", "jean@example.com", "2026-01-05T08:00:00Z")]),
    "search in a damaged body": (1, True),
}


def post_items(lake, at):
    for name, body in (("offer", DRAFT), ("old", b"old"), ("note", b"note")):
        lake.post("PFS1", FOLDER, body, name=name, at=at)


def change_items(lake, at):
    lake.modify("PFS1", FOLDER, "offer", OFFER, at=at)
    lake.delete("PFS1", FOLDER, "old", at=at)


def read_items(lake, posted):
    """Return the module of the DataFrames and the results for `EXPECTED`. `posted` is the round that ingested the posts."""
    changed = lake.items("PFS1", FOLDER, since=posted, bodies=True)
    return type(changed).__module__, {
        "changed": _rows(changed, "name", "deleted", "size = length(body)"),
        "current_mail": _rows(_view(lake, "current_mail", posted), "subject", "unparsed"),
        "mail": _rows(lake.mail("PFS1", FOLDER).where("unparsed is null"), "text", "string(sent_at)", "to", "attachments"),
    }


def read_more(lake, spark, posted):
    """Return the results for `MORE_EXPECTED`. The lake must be in a catalog, and `spark` must be the active session."""
    copy = f"{lake._context.where}.copy_{uuid4().hex}"
    lake.items("PFS1", FOLDER, posted, bodies=True).write.format("delta").saveAsTable(copy)
    lake.items("PFS1", FOLDER, since=posted, bodies=True).createOrReplaceTempView("changed")
    spark.sql(f"""
        MERGE INTO {copy} t USING changed s ON t.item = s.item
        WHEN MATCHED AND s.deleted THEN DELETE WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED AND NOT s.deleted THEN INSERT *
    """)
    results = {
        "copy": _rows(spark.table(copy), "name", "version"),
        "current_items": _rows(_view(lake, "current_items", posted).where("name <> 'offer'"), "string(body)"),
    }
    code, found, _ = _search(lake)
    results["search"] = code, [(each["subject"], each["sender"], each["sent_at"]) for each in found]
    update = f"UPDATE {lake._context.where}.content SET body = X'%s' WHERE hash = '{hashlib.sha256(OFFER).hexdigest()}'"
    spark.sql(update % "00")
    try:
        code, _, stderr = _search(lake)
    finally:
        spark.sql(update % OFFER.hex())
    results["search in a damaged body"] = code, f"pfspark: Cannot read {FOLDER} at PFS1. The body of PFS1:" in stderr or stderr
    return results


def _view(lake, name, as_of):
    return lake.sql(f"SELECT * FROM {name} WHERE store = 'PFS1' AND path = '{FOLDER}'", as_of=as_of)


def _rows(frame, *columns):
    return sorted(map(list, frame.selectExpr(*columns).collect()), key=repr)


def _search(lake):
    args = [
        "search",
        "UNITS",
        "--store",
        "PFS1",
        "--folder",
        FOLDER,
        "--since",
        "2026-01-05",
        "--json",
        "--lake",
        lake._context.where,
    ]
    with redirect_stdout(io.StringIO()) as stdout, redirect_stderr(io.StringIO()) as stderr:
        code = cli.run(args)
    return code, [*map(json.loads, stdout.getvalue().splitlines())], stderr.getvalue()
