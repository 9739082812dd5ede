"""Bodies, changed items, mail and search on a catalog lake, in sessions that pfspark did not start."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from pfspark.spark.runtime.installation import jar_files
from tests.support.processes import ROOT, SHORT_LIVED, python

CLASSIC_SESSION = """
import os, sys
from pyspark.sql import SparkSession
os.environ["PYSPARK_PYTHON"] = sys.executable
SparkSession.builder.master("local[2]").config(map=%r).getOrCreate()
"""
SCRIPT = r'''
import json, uuid
from pfspark import Lake, cli
from pfspark.spark.session import open_session
spark, where, day = open_session(), f"spark_catalog.reads_{uuid.uuid4().hex}", "2026-01-05T"
mail = b"From: jean@example.com\nSubject: %s\nDate: Mon, 5 Jan 2026 09:00:00 +0100\nContent-Type: text/html\n\n<p>Ten units"

def rows(frame, *columns):
    return sorted(map(list, frame.selectExpr(*columns).collect()), key=repr)

with Lake.create(where, spark) as lake:
    lake.organization(profile="modern", start=day + "00:00:00Z")
    lake.store("PFS1", "Redmond")
    lake.folder_create("PFS1", "/Sales", ["PFS1"], at=day + "00:00:00Z")
    for name, body in (("offer", mail % b"Draft"), ("old", b"old"), ("note", b"note")):
        lake.post("PFS1", "/Sales", body, name=name, at=day + "00:00:00Z")
    first = lake.round(day + "00:00:00Z").round
    lake.items("PFS1", "/Sales", bodies=True).write.format("delta").saveAsTable(where + ".copy")
    lake.modify("PFS1", "/Sales", "offer", mail % b"Offer", at=day + "00:01:00Z")
    lake.delete("PFS1", "/Sales", "old", at=day + "00:01:00Z")
    lake.round(day + "00:01:00Z")
    changed = lake.items("PFS1", "/Sales", since=first, bodies=True)
    changed.createOrReplaceTempView("changed")
    spark.sql(f"""
        MERGE INTO {where}.copy t USING changed s ON t.item = s.item
        WHEN MATCHED AND s.deleted THEN DELETE WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED AND NOT s.deleted THEN INSERT *
    """)
    print(json.dumps({
        "class": type(changed).__module__,
        "changed": rows(changed, "name", "deleted", "size = length(body)"),
        "copy": rows(spark.table(where + ".copy"), "name", "version"),
        "current_items": rows(lake.sql("SELECT * FROM current_items WHERE name <> 'offer'", as_of=first), "string(body)"),
        "current_mail": rows(lake.sql("SELECT * FROM current_mail WHERE store = 'PFS1'", as_of=first), "subject", "unparsed"),
        "mail": rows(lake.mail("PFS1", "/Sales").where("unparsed is null"), "text", "string(sent_at)", "to", "attachments"),
    }))
search = ["search", "UNITS", "--store", "PFS1", "--folder", "/Sales", "--since", "2026-01-05", "--json", "--lake", where]
assert cli.run(search) == 0
spark.sql(f"UPDATE {where}.content SET body = X'00'")
assert cli.run(search) == 1
'''


def check(stdout: str, stderr: str, module: str) -> None:
    results, found = map(json.loads, stdout.splitlines()[-2:])
    assert results == {
        "class": module,
        "changed": [["offer", False, True], ["old", True, None]],
        "copy": [["note", "PFS1:3"], ["offer", "PFS1:4"]],
        "current_items": [["note"], ["old"]],
        "current_mail": [["Draft", None], [None, "no_headers"], [None, "no_headers"]],
        "mail": [["Ten units", "2026-01-05 08:00:00", [], []]],
    }
    assert (found["subject"], found["sender"], found["sent_at"]) == ("Offer", "jean@example.com", "2026-01-05T08:00:00Z")
    assert "pfspark: Cannot read /Sales at PFS1. The body of PFS1:" in stderr


@pytest.mark.exhaustive
def test_reads_work_through_connect(service: str) -> None:
    done = python(SCRIPT, cwd=ROOT, SPARK_REMOTE=service)
    assert done.returncode == 0, done.stderr
    check(done.stdout, done.stderr, "pyspark.sql.connect.dataframe")


@pytest.mark.exhaustive
def test_reads_work_in_a_supplied_classic_session(tmp_path: Path) -> None:
    settings = SHORT_LIVED | {
        "spark.jars": ",".join(map(str, jar_files())),
        "spark.sql.warehouse.dir": str(tmp_path),
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.driver.host": "127.0.0.1",
    }
    done = python(CLASSIC_SESSION % settings + SCRIPT, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    check(done.stdout, done.stderr, "pyspark.sql.classic.dataframe")
