"""A Samba server on loopback. Its users exist only for its own processes, through `nss_wrapper`."""

import os
import shutil
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.connect import free_port, wait_for_port
from tests.support.unprivileged import IS_ROOT, NOBODY

USERS, STAFF, PASSWORD = {"first": 4001, "second": 4002}, 4100, "only for tests"
DIRECTORIES = ("private dir", "lock directory", "state directory", "cache directory", "pid directory", "ncalrpc dir")


def require_samba():
    """Skip the test unless a server can run, and return the variables for its programs."""
    path, wrapper = f"{os.defpath}:/usr/sbin", next(Path("/usr/lib").glob("*/libnss_wrapper.so"), None)
    if not (IS_ROOT and wrapper and all(shutil.which(name, path=path) for name in ("smbd", "setfacl", "setpriv"))):
        pytest.skip("needs root and the Debian packages samba, libnss-wrapper and acl")
    return {"PATH": path, "LD_PRELOAD": str(wrapper)}


@contextmanager
def running(home, shares):
    """Serve the `shares`, which are sections of smb.conf, and yield the port."""
    env = require_samba() | {"NSS_WRAPPER_PASSWD": str(home / "passwd"), "NSS_WRAPPER_GROUP": str(home / "group")}
    home.mkdir()
    accounts, port, conf = {"root": 0, "nobody": NOBODY, **USERS}, free_port(), home / "smb.conf"
    (home / "passwd").write_text("".join(f"{name}:x:{id}:{id}::/:/bin/false\n" for name, id in accounts.items()))
    (home / "group").write_text(
        "".join(f"{name}:x:{id}:\n" for name, id in accounts.items()) + f"staff:x:{STAFF}:{','.join(USERS)}\n"
    )
    settings = {
        "interfaces": "127.0.0.1", "bind interfaces only": "yes", "smb ports": port, "disable netbios": "yes",
        "server role": "standalone", "load printers": "no", "multicast dns register": "no", "log file": home / "log",
        **dict.fromkeys(DIRECTORIES, home),
    }  # fmt: skip
    conf.write_text("[global]\n" + "".join(f"{name} = {value}\n" for name, value in settings.items()) + shares)
    for name in USERS:
        subprocess.run(["smbpasswd", "-c", conf, "-s", "-a", name], input=f"{PASSWORD}\n" * 2, text=True, env=env, check=True)
    command = ["smbd", "--foreground", "--no-process-group", "-s", conf, "-l", home]
    with subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, start_new_session=True) as server:
        try:
            wait_for_port(port, server)
            yield port
        finally:
            os.killpg(server.pid, signal.SIGKILL)
