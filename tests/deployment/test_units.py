"""What the systemd units and their children can do. tests/files/test_samba.py runs a sync and its JVM in the same way."""

import subprocess
import sys

import pytest

from tests.support import units
from tests.support.processes import environment
from tests.support.units import BACKUP, LAKE, SHARE, STATE, TABLES
from tests.support.unprivileged import IS_ROOT, temporary_home

pytestmark = [pytest.mark.integration, pytest.mark.skipif(not IS_ROOT or sys.platform != "linux", reason="needs root on Linux")]

WRITABLE = {
    "pfspark-sync": [LAKE, SHARE, STATE],
    "pfspark-replicate": [LAKE, TABLES, STATE],
    "pfspark-verify": [LAKE, STATE],
    "pfspark-maintain": [LAKE, STATE],
    "pfspark-backup": [LAKE, STATE, BACKUP],
    "pfspark": [LAKE, STATE],
}
ONLY_READ = {"pfspark-verify": [TABLES]}
COMMAND = """
import subprocess, threading
from pfspark import __main__
from pfspark.cli.daemon import client
from pfspark.mail import discovery, processes

def command(args):
    child = threading.Thread(target=subprocess.run, args=[["grep", "-cE", "^Cap(Inh|Prm|Eff|Amb):.0+$", "/proc/self/status"]])
    child.start()
    child.join()
    processes.MAX_INLINE_GROUPS = 0
    print(*next(processes.read_locally(discovery.discover(args[1:]).sources))["subject"])

__main__._run_in_process, client.connect = command, None
__main__.main()
"""


@pytest.mark.parametrize("name", WRITABLE)
def test_unit_writes_only_its_own_directories(name):
    unit = units.settings(f"{name}.service")
    assert all(map(unit.getboolean, ("PrivateDevices", "ProtectKernelTunables", "ProtectControlGroups", "NoNewPrivileges")))
    candidates = [LAKE, SHARE, TABLES, STATE, BACKUP, f"{STATE}/.ssh", "srv/pfspark", "home", "opt/jars", "."]
    script = 'cd "$0"; for each; do if touch "$each/new"; then echo "$each"; fi; done'
    with temporary_home() as root:
        units.install(root)
        written = subprocess.check_output([*units.launcher(unit, root), "sh", "-ec", script, root, *candidates], text=True)
    assert written.split() == WRITABLE[name]
    for path in (each.partition("=")[2] for each in unit["Environment"].split() if "=/" in each):
        assert path[1:].startswith((*WRITABLE[name], *ONLY_READ.get(name, ())))


def test_command_reads_private_files_and_its_children_have_no_capabilities(tmp_path):
    """Neither the engine nor a parser process is used, because they could not read the file."""
    (mail := tmp_path / "mail.eml").write_text("From: a@example.org\nSubject: private\n\ntext\n")
    mail.chmod(0o600)
    command = [*units.as_account(units.settings("pfspark-sync.service")), sys.executable, "-B", "-c", COMMAND, "sync", mail]
    assert subprocess.check_output(command, env=environment(PFSPARK_ENGINE="on"), text=True).split() == ["4", "private"]
