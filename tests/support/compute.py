"""Run a script on Apache Spark along the code path that one kind of Databricks compute takes.

    python -P compute.py dedicated SETTINGS_JSON SCRIPT [ARGUMENT ...]
    python -P compute.py serverless URL SCRIPT [ARGUMENT ...]
    python -P compute.py interpreting URL SCRIPT [ARGUMENT ...]

Dedicated compute has a classic session. Serverless compute has a Spark Connect session that cannot be cloned, and that generates
code as Spark does by default. It also has the restrictions of `managed_tables.py`. `interpreting` is the same with the server's
own settings for plans, which takes less time.

The script gets the global `calls`, which grows by one entry for each Py4J call or Connect query.
This file does not import pfspark, so that it can run any release.
"""

import json
import os
import runpy
import sys
from contextlib import ExitStack

SPARK_DEFAULTS = {
    "spark.sql.codegen.factoryMode": "FALLBACK",
    "spark.sql.codegen.wholeStage": "true",
    "spark.sql.adaptive.enabled": "true",
    "spark.sql.optimizer.excludedRules": "",
}


def command(kind, session, script, *arguments):
    """Return the command line that runs a script. `session` has the settings or the URL."""
    return [sys.executable, "-P", __file__, kind, json.dumps(session) if kind == "dedicated" else session, script, *arguments]


def counted(owner, method):
    original, calls = getattr(owner, method), []

    def counting(*args, **kwargs):
        calls.append(None)
        return original(*args, **kwargs)

    setattr(owner, method, counting)
    return calls


def dedicated(settings):
    from py4j.java_gateway import GatewayClient
    from pyspark.sql import SparkSession

    return SparkSession.builder.config(map=json.loads(settings)).getOrCreate(), counted(GatewayClient, "send_command")


def interpreting(url):
    os.environ["SPARK_REMOTE"] = url
    from pyspark.sql import SparkSession
    from pyspark.sql.connect.client import SparkConnectClient

    spark = SparkSession.builder.getOrCreate()
    del type(spark).cloneSession
    return spark, counted(SparkConnectClient, "_execute_plan_request_with_metadata")


def serverless(url):
    spark, calls = interpreting(url)
    for name, value in SPARK_DEFAULTS.items():
        spark.conf.set(name, value)
    return spark, calls


if __name__ == "__main__":
    _, kind, session, *sys.argv = sys.argv
    spark, calls = {"dedicated": dedicated, "serverless": serverless, "interpreting": interpreting}[kind](session)
    os.environ["DATABRICKS_RUNTIME_VERSION"] = "19.0"
    try:
        with ExitStack() as restrictions:
            if kind != "dedicated":
                managed = runpy.run_path(os.path.join(os.path.dirname(__file__), "managed_tables.py"))
                restrictions.enter_context(managed["hiding_files"](spark, lambda path: ".db/" in path))
                restrictions.enter_context(managed["enforcing_retention"](spark))
            runpy.run_path(sys.argv[0], {"calls": calls}, "__main__")
    finally:
        spark.stop()
