"""Two users edit through a real Samba server, with the manual's settings and the confinement of the shipped unit."""

import json
import os
import re
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.support import samba, units
from tests.support.file_sync import access, acl, contents
from tests.support.processes import kill, start_python
from tests.test_docs import blocks

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

SERVICE = """
import json, pathlib, sys
from concurrent.futures import ThreadPoolExecutor
from pfspark.spark.session import open_session
from tests.support.syncs import exchange, lake_with_stores
where, home = map(pathlib.Path, sys.argv[1:])
spark = ThreadPoolExecutor().submit(open_session).result()  # any thread may be the first to need Spark
with lake_with_stores(where, spark) as lake:
    for _ in sys.stdin:
        notices = set()
        exchange(lake, {store: home / store for store in "AB"}, left_out=lambda path, reason: notices.add(reason))
        print(json.dumps(sorted(notices)), flush=True)
"""


@pytest.fixture
def root():
    """A directory that other users can enter, unlike pytest's."""
    samba.require_samba()
    with tempfile.TemporaryDirectory() as directory:
        units.install(Path(directory))
        yield Path(directory)


@pytest.fixture
def home(root):
    """The parent of both shares."""
    return root / units.SHARE


@pytest.fixture
def open_as(root, home):
    """A function that opens a file of the share A or B as one of the users."""
    import smbclient

    [commands], [section] = ([each.text for each in blocks("directories") if word in each.text] for word in ("chgrp", "[share]"))
    shares, connections = "", {user: {} for user in samba.USERS}
    for store in "AB":
        (share := home / store).mkdir()
        subprocess.run(["sh", "-ec", commands.replace("staff", str(samba.STAFF)).replace("/srv/share", str(share))], check=True)
        shares += section.replace("[share]", f"[{store}]").replace("/srv/share", str(share)) + "\n"
    with samba.running(root / "samba", shares) as port:

        def open_file(user, path, mode):
            login = {"username": user, "password": samba.PASSWORD, "auth_protocol": "ntlm", "connection_cache": connections[user]}
            return smbclient.open_file(f"//127.0.0.1/{path}", mode, port=port, **login)

        yield open_file
        for cache in connections.values():
            smbclient.reset_connection_cache(connection_cache=cache)


@pytest.fixture
def service(root):
    """A process like that of the unit, with its own JVM."""
    launcher = units.launcher(units.settings("pfspark-sync.service"), root)
    process = start_python(SERVICE, str(root / units.LAKE), str(root / units.SHARE), launcher=launcher)
    yield process
    kill(process)


@pytest.fixture
def replicate(service):
    """A function that synchronizes both shares in the service, and returns its notices."""

    def replicate():
        print(file=service.stdin, flush=True)
        return json.loads(service.stdout.readline())

    return replicate


def capabilities_of_children(service):
    """Return the name of each other process of the service, with whether it has a capability."""
    found = set()
    for pid in subprocess.check_output(["ps", "-o", "pid=", "--sid", str(service.pid)], text=True).split():
        if int(pid) != service.pid:
            sets = re.findall(r"Cap(?:Inh|Prm|Eff|Amb):\s(\w+)", status := Path(f"/proc/{pid}/status").read_text())
            found.add((status.split()[1], any(int(each, 16) for each in sets)))
    return found


def test_both_edits_survive_and_both_users_keep_their_access(home, open_as, service, replicate):
    def save(user, path, text):
        with open_as(user, path, "w") as file:
            file.write(text)

    for name in ("plan.txt", "private.txt"):
        save("first", f"A/{name}", f"draft of {name}")
    assert replicate() == []  # a file that is private from the start would be so at B too
    (home / "A/private.txt").chmod(0o600)
    os.setxattr(home / "A/plan.txt", "system.posix_acl_access", acl(samba.USERS["second"], 0o6))
    before = {name: access(home / "A" / name) for name in ("plan.txt", "private.txt")}
    assert replicate() == []
    children = capabilities_of_children(service)  # Spark's launch script can leave a shell beside the JVM
    assert ("java", False) in children and not any(has_capability for _, has_capability in children)
    assert access(home / "B/plan.txt")[:3] == (units.ACCOUNT, samba.STAFF, "0o100660")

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
