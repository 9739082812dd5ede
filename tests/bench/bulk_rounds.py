"""Profile the replication of many mails between two hosts. The imports come from `PYTHONPATH`, so older releases can run this.

    python bulk_rounds.py DIRECTORY SETTINGS_JSON MAILS

It prints the task times as JSON. A fifth of the mails warms the session up. A tenth of a million would fit into the driver cache,
and leave the code of distributed steps uncompiled.
"""

import json
import os
import shutil
import sys
from datetime import timedelta
from pathlib import Path

from pyspark.sql import SparkSession

from pfspark.rules.transfer import INTACT
from tests.support.hosts import TWO, Sites, declaration
from tests.support.mail_corpus import Corpus
from tests.support.task_metrics import dominated_seconds, executed_stages, profile, task_seconds

MAIL_BYTES = 1_000


def replicate(spark, root, mails):
    """Return the stages of the round that sends new mails, of their pull, and of a bare copy of their bodies."""
    with Sites.create(spark, declaration(root, TWO, {"/Sales": ["PFS1", "PFS2"]})) as sites:
        sites.settle()
        source, target = (sites[host] for host in TWO)
        rows = Corpus.generate(spark, root / "corpus", mails, MAIL_BYTES).rows(spark)
        source.submit(rows.selectExpr("body", "concat('mail ', id) as name"), "PFS1", "/Sales", at=sites.now)
        stages = {}
        for name, lake, minutes in (("source", source, 15), ("pull", target, 16)):
            os.sync()
            with executed_stages(spark) as stages[name]:
                counts = lake.round(sites.now + timedelta(minutes=minutes)).counts
            assert counts["changes"] == mails and counts["messages"]
        with executed_stages(spark) as stages["bare copy"]:
            bodies = spark.read.format("delta").load(str(sites.path("redmond") / "content"))
            bodies.where(INTACT).write.format("delta").save(str(root / "copy"))
    shutil.rmtree(root)
    return stages


def main(directory, settings, mails):
    spark = SparkSession.builder.config(map=settings).getOrCreate()
    replicate(spark, directory / "warm-up", mails // 5)
    stages = replicate(spark, directory / "measured", mails)
    return {name: task_seconds(each) for name, each in stages.items()} | {
        "dominated": dominated_seconds(stages["source"]),
        "profiles": [profile(stages[name]) for name in ("source", "pull")],
    }


if __name__ == "__main__":
    print(json.dumps(main(Path(sys.argv[1]), json.loads(sys.argv[2]), int(sys.argv[3]))))
