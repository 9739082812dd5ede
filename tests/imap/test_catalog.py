"""A sync of a lake in a catalog, through Spark Connect."""

from __future__ import annotations

import json
from pathlib import Path
from uuid import uuid4

import pytest

from tests.support.imap_sync import mail, subjects
from tests.support.processes import python

SCRIPT = """
import json, sys
from pyspark.sql import SparkSession
from pfspark import Lake
from pfspark.errors import OtherWriterError
from pfspark.lake.sync import contents
remote, schema, source, target = sys.argv[1:]
seen = []

def sync(url, **options):
    counts = lake.sync_imap(url, "A", "/Shared", direction="both", delete=True, **options)["/Shared/Sales"]
    seen.append({name: amount for name, amount in counts.items() if amount})

def second_sync(done, total):
    try:
        sync(source)
    except OtherWriterError as error:
        seen.append(error.exit_code)

with Lake.create(schema, SparkSession.builder.remote(remote).getOrCreate()) as lake:
    lake.organization(profile="modern")
    lake.store("A", "S")
    lake.folder_create("A", "/Shared", ["A"])
    sync(source, progress=second_sync)
    lake.round()
    sync(target)
    lake.delete("A", "/Shared/Sales", "a")
    lake.post("A", "/Shared/Sales", b"Subject: posted\\n\\ntext\\n")
    lake.post("A", "/Shared/Sales", b"Subject: streamed\\n\\ntext\\n")
    lake.round()
    contents.PAGE_ROWS = 1
    sync(target)
print(json.dumps(seen))
"""


@pytest.mark.exhaustive
def test_sync_through_connect(service, server, other):
    server.append("Sales", mail("a"), mail("b"))
    schema, root = f"spark_catalog.imap_{uuid4().hex}", Path(__file__).parents[2]
    done = python(SCRIPT, service, schema, server.url, other.url, cwd=root, SPARK_CONNECT_MODE_ENABLED="1")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout.splitlines()[-1]) == [4, {"pulled": 2}, {"pushed": 2}, {"pushed": 2, "known": 1, "expunged": 1}]
    assert subjects(other) == {"Sales": ["b", "posted", "streamed"]}
