"""The shipped unit replicates the tables of another account, when both are set up as in the guide to two sites."""

import re
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support import units
from tests.support.processes import PFSPARK, SHORT_LIVED, environment, kill
from tests.support.samba import STAFF, USERS
from tests.support.schemas import schemas
from tests.support.unprivileged import IS_ROOT, temporary_home
from tests.test_docs import PAGES, blocks

pytestmark = [
    pytest.mark.exhaustive,
    pytest.mark.skipif(not (IS_ROOT and shutil.which("setfacl")), reason="needs root and the Debian package acl"),
]

UNIT = units.settings("pfspark-replicate.service")
ENGINEER = USERS["first"]
JOB = """
import sys
from pyspark.sql import SparkSession
spark = SparkSession.builder.getOrCreate()
for statement in sys.argv[1:]:
    spark.sql(statement)
"""


@pytest.fixture
def root():
    with temporary_home() as root:
        units.install(root)
        can_run = subprocess.run([*units.as_account(UNIT), "test", "-x", sys.executable]).returncode == 0
        assert can_run, f"Other accounts cannot run {sys.executable}. Create the environment from a Python that they can."
        with (root / "passwd").open("a") as accounts:
            accounts.write(f"engineer:x:{ENGINEER}:{ENGINEER}::/tmp:/bin/false\n")
        yield root


def follow_guide(root: Path) -> list[str]:
    """Run the guide's commands below `root`, and return the arguments with which the unit then starts pfspark."""
    [commands] = (each.text for each in blocks("two-machines") if "/srv/tables" in each.text)
    commands = re.sub(r" /(srv|etc)/", rf" {root}/\1/", re.sub(r"(?m)^systemctl .*", "", commands))
    commands = re.sub(r"(?<=[ :])pfspark(?=[ :])", str(units.ACCOUNT), commands).replace("staff", str(STAFF))
    (root / "etc/pfspark").mkdir(parents=True)
    subprocess.run(["sh", "-ec", commands], check=True)
    options = (root / "etc/pfspark/sync.env").read_text().removeprefix("OPTIONS=")
    return shlex.split(UNIT["ExecStart"].replace("${SCHEMA}", str(root / units.TABLES)).replace("$OPTIONS", options))[1:]


def run_job(root: Path, *statements: str) -> None:
    """Run SQL as a member of `staff`, in a session with the setting that the guide asks for."""
    [(name, value)] = re.findall(r"`(spark\.\S+umask-mode)=(\d+)`", PAGES["two-machines"].read_text())
    settings = SHORT_LIVED | {name: value, "spark.driver.extraClassPath": f"{root}/opt/jars/*", "spark.sql.warehouse.dir": "/tmp"}
    arguments = shlex.join([*(part for each in settings.items() for part in ("--conf", "=".join(each))), "pyspark-shell"])
    account = ["setpriv", f"--reuid={ENGINEER}", f"--regid={ENGINEER}", f"--groups={STAFF}"]
    command = [*units.sandbox(UNIT, root), *account, sys.executable, "-B", "-c", JOB, *statements]
    subprocess.run(command, env=environment(PYSPARK_SUBMIT_ARGS=arguments), check=True)


def test_service_and_staff_write_to_each_others_tables(root, spark):
    arguments = follow_guide(root)
    products, orders = (f"delta.`{root / units.TABLES / name}`" for name in ("products", "orders"))
    run_job(root, f"CREATE TABLE {products} USING delta AS VALUES ('desk', 120) AS products(sku, price)")
    with schemas(spark, (root / units.LAKE).parent, "lake", "paris") as (redmond, paris):
        redmond.sites.stop(redmond.host)
        subprocess.run(["chown", "-R", f"{units.ACCOUNT}:{units.ACCOUNT}", root / units.LAKE], check=True)
        shutil.chown(paris.sites.path("paris"), group=units.ACCOUNT), paris.sites.path("paris").chmod(0o750)
        command = [*units.launcher(UNIT, root), sys.executable, "-B", "-c", PFSPARK, *arguments]
        service = subprocess.Popen(command, env=environment(PFSPARK_LAKE=str(root / units.LAKE)), start_new_session=True)

        def wait_until(has_arrived):
            deadline = time.monotonic() + 600
            while not has_arrived():
                assert service.poll() is None and time.monotonic() < deadline
                time.sleep(10)
                paris.replicate(folder="/tables")

        def has_reached_redmond():
            exists = any((root / units.TABLES).glob("orders/_delta_log/*.json"))
            return exists and spark.table(orders).count() and spark.table(products).first() == ("desk", 110)

        try:
            wait_until(lambda: paris.contents() == {"products": [("desk", 120)]})
            paris["products"].sql("UPDATE $t SET price = 110")
            paris["orders"].create("SELECT 1 AS id")
            wait_until(has_reached_redmond)
            run_job(root, f"UPDATE {products} SET price = 100", f"INSERT INTO {orders} VALUES (2)")
            wait_until(lambda: paris.contents() == {"products": [("desk", 100)], "orders": [(1,), (2,)]})
            service.terminate()
            assert service.wait() == 0
        finally:
            kill(service)
