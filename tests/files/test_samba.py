"""Two users edit through a real Samba server, with the manual's settings and the privileges of the shipped unit."""

import configparser
import json
import os
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.support import samba
from tests.support.file_sync import access, acl, contents
from tests.support.processes import ROOT, kill
from tests.support.shared_jvm import start_attached
from tests.test_docs import blocks

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

SYNC_ACCOUNT = 4000
SERVICE = """
import json, os, pathlib, sys
from tests.support.shared_jvm import attach
from tests.support.syncs import exchange, lake_with_stores
home = pathlib.Path(sys.argv[1])
os.umask(int(sys.argv[2], 8))
with lake_with_stores(home / "lake", attach()) as lake:
    for _ in sys.stdin:
        notices = set()
        exchange(lake, {store: home / store for store in "AB"}, left_out=lambda path, reason: notices.add(reason))
        print(json.dumps(sorted(notices)), flush=True)
"""


@pytest.fixture
def home():
    """A directory that other users can enter, unlike pytest's."""
    samba.require_samba()
    with tempfile.TemporaryDirectory() as directory:
        os.chown(directory, SYNC_ACCOUNT, SYNC_ACCOUNT)
        os.chmod(directory, 0o755)
        yield Path(directory)


@pytest.fixture
def open_as(home):
    """A function that opens a file of the share A or B as one of the users."""
    import smbclient

    [commands], [section] = ([each.text for each in blocks("permissions") if word in each.text] for word in ("chgrp", "[share]"))
    shares, connections = "", {user: {} for user in samba.USERS}
    for store in "AB":
        (share := home / store).mkdir()
        subprocess.run(["sh", "-ec", commands.replace("staff", str(samba.STAFF)).replace("/srv/share", str(share))], check=True)
        shares += section.replace("[share]", f"[{store}]").replace("/srv/share", str(share)) + "\n"
    with samba.running(home / "samba", shares) as port:

        def open_file(user, path, mode):
            login = {"username": user, "password": samba.PASSWORD, "auth_protocol": "ntlm", "connection_cache": connections[user]}
            return smbclient.open_file(f"//127.0.0.1/{path}", mode, port=port, **login)

        yield open_file
        for cache in connections.values():
            smbclient.reset_connection_cache(connection_cache=cache)


@pytest.fixture
def replicate(home, spark):
    """A function that synchronizes both shares in a process like that of the unit, and returns its notices."""
    unit = configparser.ConfigParser()
    unit.read(ROOT / "conf/schedules/pfspark-sync.service")
    capabilities = "-all," + unit["Service"]["AmbientCapabilities"].lower().replace("cap_", "+").replace(" ", ",")
    account = (f"--reuid={SYNC_ACCOUNT}", f"--regid={SYNC_ACCOUNT}", "--clear-groups", "--no-new-privs")
    launcher = ("setpriv", *account, *(f"--{kind}={capabilities}" for kind in ("inh-caps", "ambient-caps", "bounding-set")))
    service = start_attached(spark, SERVICE, str(home), unit["Service"]["UMask"], launcher=launcher)

    def replicate():
        print(file=service.stdin, flush=True)
        return json.loads(service.stdout.readline())

    yield replicate
    kill(service)


def test_both_edits_survive_and_both_users_keep_their_access(home, open_as, replicate):
    def save(user, path, text):
        with open_as(user, path, "w") as file:
            file.write(text)

    for name in ("plan.txt", "private.txt"):
        save("first", f"A/{name}", f"draft of {name}")
    (home / "A/private.txt").chmod(0o600)
    os.setxattr(home / "A/plan.txt", "system.posix_acl_access", acl(samba.USERS["second"], 0o6))
    before = {name: access(home / "A" / name) for name in ("plan.txt", "private.txt")}
    assert replicate() == []
    assert access(home / "B/plan.txt")[:3] == (SYNC_ACCOUNT, samba.STAFF, "0o100660")

    with open_as("first", "A/plan.txt", "r+") as held:
        for name in before:
            save("second", f"B/{name}", f"second user's {name}")
        [notice] = replicate()
        assert notice.startswith("'plan.txt': it is in use")
        held.write("first user's plan.txt")
    assert replicate() == []

    files = contents(home / "A")
    assert files == contents(home / "B")
    assert sorted(files.values()) == ["first user's plan.txt", "second user's plan.txt", "second user's private.txt"]
    assert all(access(home / "A" / name) == before.get(name, before["plan.txt"]) for name in files)
    for user in samba.USERS:
        for path in (f"{store}/{name}" for store in "AB" for name in files):
            if (user, path) == ("second", "A/private.txt"):
                with pytest.raises(OSError, match="0xc0000022"):  # access denied
                    open_as(user, path, "r")
            else:
                save(user, path, "again")
