"""Python processes that use the JVM of the test session, so that they can be killed and restarted without starting another."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Sequence

from pyspark import SparkConf, SparkContext
from pyspark.java_gateway import launch_gateway
from pyspark.sql import SparkSession

from pfspark.spark.runtime.jvm_lookups import cache_lookups
from tests.support.plan_cache import enable_plan_cache
from tests.support.processes import start_python


def start_attached(spark: SparkSession, script: str, *args: str, launcher: Sequence[str] = ()) -> subprocess.Popen[str]:
    """Start a script that calls `attach` before it reads anything else from stdin."""
    gateway = spark.sparkContext._gateway.gateway_parameters
    child = start_python(script, *args, launcher=launcher)
    print(json.dumps([gateway.port, gateway.auth_token]), file=child.stdin, flush=True)
    return child


def attach() -> SparkSession:
    """Return a session like one that pfspark starts, on the SparkContext of the process that called `start_attached`."""
    port, token = json.loads(sys.stdin.readline())
    os.environ.update(PYSPARK_GATEWAY_PORT=str(port), PYSPARK_GATEWAY_SECRET=token)
    gateway = launch_gateway()
    cache_lookups(gateway.jvm)
    running = gateway.jvm.org.apache.spark.SparkContext.getOrCreate()
    context = SparkContext(gateway=gateway, jsc=gateway.jvm.JavaSparkContext(running), conf=SparkConf(_jconf=running.getConf()))
    session = SparkSession(context).newSession()
    enable_plan_cache(session)
    return session
