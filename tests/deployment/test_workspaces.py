"""Two catalog hosts that reach each other only through shares."""

import pytest

from tests.support.processes import python

SCRIPT = """
import logging, os, sys
from pyspark.sql import SparkSession
from tests.support import share

logging.getLogger("pfspark").addHandler(logging.StreamHandler(sys.stdout))
share.two_workspaces(SparkSession.builder.getOrCreate(), sys.argv[1])
sys.stdout.flush()
os._exit(0)
"""


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_hosts_replicate_backfill_and_pass_their_checks_through_shares(service, tmp_path):
    """The client is another process, because PySpark cannot mix a classic session and a Connect session."""
    done = python(SCRIPT, str(tmp_path), SPARK_REMOTE=service, SPARK_CONNECT_MODE_ENABLED="1")
    assert done.returncode == 0, done.stdout + done.stderr[-9000:]
    assert [line for line in done.stdout.splitlines() if "is not a host of organization" not in line] == []
