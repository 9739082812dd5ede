"""Rows that are large once they are decoded arrive with the default heap."""

import pytest

from tests.support.processes import python

COPY = """
from pathlib import Path
from pfspark import Lake
from pfspark.spark.session import open_session

spark, root = open_session(memory="2g"), Path.cwd()
declared = {"profile": "modern", "hosts": {each: {"lake": str(root / each)} for each in ("eu", "us")}}
lakes = {each: Lake.create(str(root / each), spark) for each in declared["hosts"]}
for host, lake in lakes.items():
    lake.apply(declared, host=host)
source, copy = (f"delta.`{root}/{each}_data/sales/t`" for each in lakes)

def replicate():
    for host, lake in lakes.items():
        assert not lake.replicate(root / f"{host}_data" / "sales")["t"]["problem"]
    print(*spark.sql(f"SELECT count(*), sum(length(v)) FROM {copy}").first())

def rows(first):
    return f"SELECT id, rpad(string(id), 1000000, 'x') AS v FROM range({first}, {first + 1200}, 1, 40)"

properties = "TBLPROPERTIES (pfspark.key = 'id', delta.enableChangeDataFeed = true)"
spark.sql(f"CREATE TABLE {source} USING delta {properties} AS {rows(0)}"), replicate()
spark.sql(f"INSERT INTO {source} {rows(1200)}"), replicate()
"""


@pytest.mark.exhaustive
def test_first_copy_and_a_later_load_of_compressible_rows(tmp_path):
    assert python(COPY, cwd=tmp_path).stdout.splitlines() == ["1200 1200000000", "2400 2400000000"]
