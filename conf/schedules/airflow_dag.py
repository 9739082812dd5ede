"""Airflow DAGs that run rounds every 15 minutes, and maintenance and an audit nightly. Each task is one spark-submit.

To replicate tables, set SCHEMA. `replicate` then takes the place of `run`, and a third DAG verifies the tables every week.

Copy submit.py next to this file, and create the pool first: `airflow pools set pfspark 1 "pfspark writers"`. Its single slot
keeps the tasks of all DAGs from overlapping, and so from waiting for each other. Alert on exit code 3 from `check` (overdue work)
and `audit` (a violated invariant). The `run` task writes RESULTS on the driver's machine. See `pfspark docs deployment`.
"""

from __future__ import annotations

from pathlib import Path

import pendulum
from airflow.providers.apache.spark.operators.spark_submit import SparkSubmitOperator
from airflow.sdk import DAG

LAKE = "/srv/pfspark/lake"  # must be reachable from the driver and all executors; a schema needs a persistent catalog
SCHEMA = ""  # a schema, or a directory of Delta tables
POOL = "pfspark"
APPLICATION = str(Path(__file__).absolute().with_name("submit.py"))
RESULTS = "/srv/pfspark/run_results.json"
SESSION = {
    "spark.jars.packages": "io.delta:delta-spark_4.3_2.13:4.5.0",
    "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
    "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
    "spark.sql.session.timeZone": "UTC",
}


def submitted(task: str, *words: str) -> SparkSubmitOperator:
    """Create a task that runs one pfspark command through conf/schedules/submit.py."""
    return SparkSubmitOperator(
        task_id=task, application=APPLICATION, application_args=[*words, "--lake", LAKE], conf=SESSION, pool=POOL
    )


with DAG("pfspark_rounds", schedule="*/15 * * * *", start_date=pendulum.datetime(2026, 1, 1), catchup=False, max_active_runs=1):
    if SCHEMA:
        rounds = submitted("replicate", "replicate", SCHEMA)
    else:
        rounds = submitted("run", "run", "--until", "now", "--results", RESULTS)
    rounds >> submitted("check", "status", "--check", "--max-age", "6h")

with DAG("pfspark_nightly", schedule="7 3 * * *", start_date=pendulum.datetime(2026, 1, 1), catchup=False, max_active_runs=1):
    submitted("maintain", "maintain") >> submitted("audit", "audit")

if SCHEMA:
    with DAG("pfspark_verify", schedule="7 5 * * 0", start_date=pendulum.datetime(2026, 1, 1), catchup=False, max_active_runs=1):
        submitted("verify", "replicate", SCHEMA, "--verify")
