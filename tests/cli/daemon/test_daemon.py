"""The daemon: commands behave as they do in-process, and clients never hang when it fails."""

from __future__ import annotations

import contextlib
import json
import os
import pty
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import typer

from pfspark import cli
from pfspark.cli import daemon
from pfspark.cli.daemon import client
from pfspark.cli.daemon.protocol import Channel
from pfspark.config.resources import build_fingerprint
from tests.support.processes import environment

pytestmark = pytest.mark.integration

MAIN = "from pfspark.__main__ import main; from pfspark.cli.daemon import client; client.QUEUE_TIMEOUT_S = 300; main()"
FAKE_DAEMON = """
import sys, time
from pathlib import Path
from pfspark.cli import daemon as engine
from pfspark.cli.daemon import server
from pfspark.spark.data import limits
server.jvm_is_healthy = lambda: True
server.interrupt_jvm = lambda at_once: print("Java ends at once" if at_once else "its jobs end", file=sys.stderr, flush=True)
def run(words):
    if words[-1] == "cache":
        print(limits.cache_rows())
    if words[-1] == "sleep":
        print("asleep", flush=True)
        time.sleep(60)
    print(words, sys.stdin.read().strip(), Path.cwd().name, file=sys.stderr)
    return 7
engine.IDLE_S = float(sys.argv[2])
server.Engine(Path(sys.argv[1]), run, *map(int, sys.argv[3:])).serve()
"""
"""A daemon without Spark that echoes its request or sleeps."""
CLIENT_WITH_FAKE_DAEMON = f"""
import subprocess
from types import SimpleNamespace
from pfspark.__main__ import main
from pfspark.cli.daemon import client
def started(words, **how):
    return subprocess.Popen([words[0], "-c", {FAKE_DAEMON!r}, words[-2], "60", words[-1]], **how)
client.subprocess = SimpleNamespace(Popen=started, DEVNULL=subprocess.DEVNULL)
main()
"""
"""A client that starts the fake daemon instead of a real one."""


class Sandbox:
    """A private runtime directory and environment for a daemon and its clients."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder = folder
        self.environment = environment(XDG_RUNTIME_DIR=str(folder), PFSPARK_ENGINE="on", COLUMNS="100")

    @property
    def socket(self) -> Path:
        (self.folder / "pfspark").mkdir(mode=0o700, exist_ok=True)
        return self.folder / "pfspark" / f"{daemon.name(self.environment)}.sock"

    def command(self, *args: str, script: str = MAIN, **kwargs: Any) -> subprocess.Popen[str]:
        argv, pipe = [sys.executable, "-c", script, *args], subprocess.PIPE
        options = {"stdin": pipe, "stdout": pipe, "stderr": pipe, "text": True, **kwargs}
        return subprocess.Popen(argv, env=self.environment, **options)

    def run(self, *args: str, stdin: str = "", **kwargs: Any) -> tuple[int, str, str]:
        with self.command(*args, **kwargs) as child:
            out, err = child.communicate(stdin)
            return child.returncode, out, err

    def run_in_terminal(self, *args: str) -> tuple[int, str]:
        """Run a command with a terminal as stderr, and return its exit code and the terminal output."""
        master, slave = pty.openpty()
        with self.command(*args, script=CLIENT_WITH_FAKE_DAEMON, stderr=slave, stdin=subprocess.DEVNULL) as child:
            os.close(slave)
            output = b""
            with contextlib.suppress(OSError):  # raised once all writers have closed the terminal
                while chunk := os.read(master, 4096):
                    output += chunk
            os.close(master)
            return child.wait(), output.decode()

    def status(self) -> dict[str, Any]:
        return client.status(self.socket) or {}


def children_of(pid: int) -> list[int]:
    return [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.fixture
def sandbox() -> Iterator[Sandbox]:
    with tempfile.TemporaryDirectory() as short:  # socket paths have a length limit
        created = Sandbox(Path(short) / "run")
        yield created
        client.stop(created.socket)


@pytest.fixture
def fake_daemon(sandbox: Sandbox) -> Iterator[subprocess.Popen[bytes]]:
    """Start a daemon without Spark."""
    with subprocess.Popen([sys.executable, "-c", FAKE_DAEMON, str(sandbox.socket), "60"], env=sandbox.environment) as child:
        wait_until(sandbox.status)
        yield child
        child.kill()


def test_command_uses_client_streams_directory_and_exit_code(
    sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes], tmp_path: Path
) -> None:
    (tmp_path / "here").mkdir()
    assert sandbox.run("gaps", "--org", "ä", stdin="a body", cwd=tmp_path / "here") == (
        7,
        "",
        "['gaps', '--org', 'ä'] a body here\n",
    )
    assert sandbox.status() | {"idle_s": 0} == {
        "stamp": build_fingerprint(),
        "pid": fake_daemon.pid,
        "since": sandbox.status()["since"],
        "done": 1,
        "idle_s": 0,
        "doing": None,
    }


def test_each_command_has_its_own_cache_limit(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes]) -> None:
    for value, limit in (("0", 0), ("", 100_000)):
        sandbox.environment["PFSPARK_CACHE_ROWS"] = value
        assert sandbox.run("gaps", "cache")[:2] == (7, f"{limit}\n")


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_closed_streams_are_redirected_to_devnull(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes], closed: str) -> None:
    """The daemon's socket must not take the descriptor of a closed stream."""
    command = shlex.join([sys.executable, "-c", MAIN, "gaps"])
    done = subprocess.run(["sh", "-c", f"{command} {closed}"], env=sandbox.environment, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (7, "")
    assert done.stderr.startswith("['gaps']") == ("2>" not in closed) and "Traceback" not in done.stderr
    assert sandbox.status()["done"] == 1


def test_wait_for_returns_for_unreaped_process() -> None:
    with subprocess.Popen([sys.executable, "-c", "import time; time.sleep(0.3)"]) as child:
        waiting = threading.Thread(target=client.wait_for, args=(child.pid,), daemon=True)
        waiting.start()
        waiting.join(30)  # the child is not reaped meanwhile
        assert not waiting.is_alive(), "wait_for still blocks after the child exited"
        assert os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT), "wait_for returned before the child exited"


@pytest.mark.parametrize(("command", "expected"), [("gaps", "its jobs end"), ("round", "Java ends at once")])
def test_ctrl_c_stops_command_but_not_daemon(
    sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes], command: str, expected: str
) -> None:
    """Spark jobs are canceled. A writing command stops the JVM, which would end the daemon if the JVM were not faked."""
    with sandbox.command(command, "sleep") as child:
        assert child.stdout and child.stdout.readline() == "asleep\n"
        assert sandbox.status()["doing"] == command
        child.send_signal(signal.SIGINT)
        assert child.wait(10) == 130
        assert child.stderr and child.stderr.readline() == f"{expected}\n"
    assert sandbox.run("gaps")[0] == 7


def test_early_ctrl_c_is_not_lost(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes]) -> None:
    channel = client._open_channel(sandbox.socket)
    assert channel
    request = {
        "words": ["gaps", "sleep"],
        "cwd": "/",
        "env": sandbox.environment,
        "umask": 0o022,
        "text": [["utf-8", "strict"]] * 3,
    }
    devnull = os.open(os.devnull, os.O_RDWR)
    channel.send({"ask": "run", **request}, [devnull] * 3)
    assert [channel.receive(), channel.receive()] == [{"heard": True}, {"turn": True}]
    channel.connection.sendall(b'{"go": true}\n{"interrupt": true}\n')
    assert [channel.receive(), channel.receive()] == [{"begun": True}, {"code": daemon.INTERRUPTED}]
    channel.connection.close()
    os.close(devnull)


def test_ctrl_c_before_dispatch_prints_short_message(sandbox: Sandbox) -> None:
    script = """
import pfspark.__main__ as command
def interrupted(words):
    raise KeyboardInterrupt
command._run_in_process = interrupted
command.main()
"""
    assert sandbox.run("show", script=script) == (130, "", "pfspark: stopped\n")


def test_command_uses_client_encoding(sandbox: Sandbox) -> None:
    sandbox.environment["PYTHONIOENCODING"] = "latin-1"
    with sandbox.command("gaps", "ü✓", script=CLIENT_WITH_FAKE_DAEMON, text=False) as child:
        assert child.communicate("ö".encode("latin-1"))[1].startswith("['gaps', 'ü\\u2713'] ö".encode("latin-1"))


def test_killed_client_cancels_its_command(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes]) -> None:
    with sandbox.command("gaps", "sleep") as child:
        assert child.stdout and child.stdout.readline() == "asleep\n"
        child.kill()
    wait_until(lambda: sandbox.status()["doing"] is None)
    assert sandbox.run("gaps")[0] == 7


def test_client_reports_daemon_killed_during_command(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes]) -> None:
    with sandbox.command("gaps", "sleep") as child:
        assert child.stdout and child.stdout.readline() == "asleep\n"
        fake_daemon.kill()
        assert child.wait(10) == 1
        assert child.stderr and "The engine exited while running this command" in child.stderr.read()


def test_client_falls_back_after_queue_timeout(
    sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "QUEUE_TIMEOUT_S", 0.2)
    with sandbox.command("gaps", "sleep") as child:
        assert child.stdout and child.stdout.readline() == "asleep\n"
        channel = client._open_channel(sandbox.socket)
        assert channel and client._submit(channel, ["gaps"]) is None
        child.kill()
    assert sandbox.run("gaps")[0] == 7
    assert sandbox.status()["done"] == 2  # the abandoned command never ran


@pytest.mark.parametrize("begun", [False, True])
def test_client_falls_back_only_if_command_has_not_started(begun: bool, capsys: pytest.CaptureFixture[str]) -> None:
    client_socket, server_socket = socket.socketpair()

    def serve() -> None:
        with server_socket:
            channel = Channel(server_socket)
            _, files = channel.receive_with_fds()
            for file in files:
                os.close(file)
            channel.send({"heard": True})
            channel.send({"turn": True})
            assert channel.receive() == {"go": True}
            if begun:
                channel.send({"begun": True})

    serving = threading.Thread(target=serve)
    serving.start()
    assert client._submit(Channel(client_socket), ["gaps"]) == (1 if begun else None)
    serving.join()
    assert ("exited while running" in capsys.readouterr().err) == begun


def test_suspended_daemon_is_not_mistaken_for_new_one(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes]) -> None:
    fake_daemon.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, fake_daemon.pid, os.WSTOPPED | os.WNOWAIT)
    try:
        with sandbox.command("gaps", script=CLIENT_WITH_FAKE_DAEMON) as child:
            assert child.communicate("")[1].startswith("['gaps']") and child.returncode == 7
        assert sandbox.status()["pid"] != fake_daemon.pid and sandbox.status()["done"] == 1
    finally:
        fake_daemon.send_signal(signal.SIGCONT)


def test_interrupted_start_kills_new_daemon(sandbox: Sandbox) -> None:
    """Otherwise the next command could mistake it for the daemon that it starts itself."""
    slow = CLIENT_WITH_FAKE_DAEMON.replace('"-c", ', '"-c", "import time; time.sleep(2)\\n" + ')
    with sandbox.command("gaps", script=slow, start_new_session=True) as child:
        wait_until(lambda: children_of(child.pid))
        [started] = children_of(child.pid)
        os.killpg(child.pid, signal.SIGINT)
        assert child.wait(10) == daemon.INTERRUPTED
    wait_until(lambda: client._is_zombie(started) or not Path(f"/proc/{started}").exists())
    with sandbox.command("gaps", script=CLIENT_WITH_FAKE_DAEMON) as child:
        assert child.communicate("")[1].startswith("['gaps']") and child.returncode == 7
    assert sandbox.status()["done"] == 1


def test_interrupt_during_spawn_kills_new_daemon(sandbox: Sandbox) -> None:
    """The interrupt arrives before `Popen` has returned the child process."""
    slow = CLIENT_WITH_FAKE_DAEMON.replace('"-c", ', '"-c", "import time; time.sleep(2)\\n" + ')
    script = slow.replace("    return subprocess.Popen(", "    child = subprocess.Popen(").replace(
        "client.subprocess =",
        "    print(child.pid, flush=True)\n    import os, signal\n    os.kill(os.getpid(), signal.SIGINT)\n"
        "    return child\nclient.subprocess =",
    )
    with sandbox.command("gaps", script=script) as child:
        assert child.stdout
        started = int(child.stdout.readline())
        assert child.wait(10) == daemon.INTERRUPTED
    wait_until(lambda: client._is_zombie(started) or not Path(f"/proc/{started}").exists())


def test_daemon_of_killed_client_is_reused(sandbox: Sandbox) -> None:
    """The next command waits until it listens instead of starting another."""
    slow = CLIENT_WITH_FAKE_DAEMON.replace('"-c", ', '"-c", "import time; time.sleep(1)\\n" + ')
    with sandbox.command("gaps", script=slow) as child:
        wait_until(lambda: children_of(child.pid))
        [started] = children_of(child.pid)
        child.kill()
    with sandbox.command("gaps", script=CLIENT_WITH_FAKE_DAEMON) as child:
        assert child.communicate("")[1].startswith("['gaps']") and child.returncode == 7
    assert (sandbox.status()["pid"], sandbox.status()["done"]) == (started, 1)


def test_stop_reports_busy_daemon_as_running(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes]) -> None:
    with sandbox.command("gaps", "sleep") as child:
        assert child.stdout and child.stdout.readline() == "asleep\n"
        record = json.loads(sandbox.run("engine", "stop", "--json")[1])
        assert (record["running"], record["pid"], record["doing"]) == (True, fake_daemon.pid, "gaps")
        child.kill()
    assert fake_daemon.wait(10) == 0


def test_client_falls_back_if_working_directory_is_deleted(
    sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (gone := tmp_path / "gone").mkdir()
    monkeypatch.chdir(gone)
    gone.rmdir()
    channel = client._open_channel(sandbox.socket)
    assert channel and client._submit(channel, ["gaps"]) is None and sandbox.status()["done"] == 0


def test_terminal_starts_daemon_and_announces_it_once(sandbox: Sandbox) -> None:
    """Scripts and `--no-engine` start no daemon. Later commands reuse the one that a terminal started."""
    del sandbox.environment["PFSPARK_ENGINE"]
    wrong = ("why", "--no-such-word")  # fails in-process without Spark; the fake daemon always returns 7
    assert sandbox.run(*wrong)[0] == sandbox.run_in_terminal("--no-engine", *wrong)[0] == 2
    assert sandbox.status() == {} and not list(sandbox.folder.rglob("*.lock"))
    output = [sandbox.run_in_terminal(*wrong) for _ in range(2)]
    assert [code for code, _ in output] == [7, 7] and sandbox.status()["done"] == 2
    assert [text.count("Started a background engine") for _, text in output] == [1, 0]
    assert client.STARTING_MESSAGE in output[0][1] and client.STARTING_MESSAGE not in output[1][1]
    assert sandbox.run_in_terminal("--no-engine", *wrong)[0] == 2 and sandbox.status()["done"] == 2


def test_starting_message_is_printed_first(sandbox: Sandbox) -> None:
    """The plain message is erased before the progress display or an error appears."""
    wrong = ("why", "--no-such-word")
    prefix = f"{client.STARTING_MESSAGE}\r{' ' * len(client.STARTING_MESSAGE)}\r"
    code, output = sandbox.run_in_terminal(*wrong)
    assert code == 7 and output.startswith(prefix) and "\x1b" in output
    sandbox.environment["PFSPARK_ENGINE"] = "off"
    code, output = sandbox.run_in_terminal(*wrong)
    assert code == 2 and output.startswith(prefix + "pfspark: ") and output.count(client.STARTING_MESSAGE) == 1
    assert sandbox.run_in_terminal("set", "union", "PFS1:1", "PFS1:2") == (0, "")


def test_no_daemon_starts_if_lock_file_is_unwritable(tmp_path: Path) -> None:
    (tmp_path / f"{daemon.name(os.environ)}.lock").mkdir()
    assert client.connect(tmp_path, may_start=True) == (None, False)


def test_stale_socket_is_replaced(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes]) -> None:
    fake_daemon.kill()
    fake_daemon.wait()
    assert sandbox.socket.exists() and sandbox.status() == {}
    with sandbox.command("gaps", script=CLIENT_WITH_FAKE_DAEMON) as child:
        assert child.communicate("")[1].startswith("['gaps']") and child.returncode == 7
    assert sandbox.status()["pid"] != fake_daemon.pid and sandbox.status()["done"] == 1


def test_daemon_exits_when_idle(sandbox: Sandbox) -> None:
    with subprocess.Popen([sys.executable, "-c", FAKE_DAEMON, str(sandbox.socket), "0.5"], env=sandbox.environment) as child:
        assert child.wait(30) == 0
    assert not sandbox.socket.exists()


def test_client_does_not_wait_for_suspended_daemon(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes]) -> None:
    fake_daemon.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, fake_daemon.pid, os.WSTOPPED | os.WNOWAIT)
    results: list[object] = []
    connecting = threading.Thread(target=lambda: results.append(client._connect_if_compatible(sandbox.socket)))
    connecting.start()
    try:
        wait_until(lambda: results)
        assert results == [None]
        assert os.waitid(os.P_PID, fake_daemon.pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT), "the daemon is no longer suspended"
    finally:
        fake_daemon.send_signal(signal.SIGCONT)
        connecting.join()
    wait_until(sandbox.status)


def test_daemon_of_another_build_is_stopped(
    sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "build_fingerprint", lambda: "another")
    assert client._connect_if_compatible(sandbox.socket) is None
    assert fake_daemon.wait(10) == 0


def test_socket_and_directory_are_private(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes]) -> None:
    folder = sandbox.socket.parent
    assert (folder.stat().st_mode & 0o777, sandbox.socket.stat().st_mode & 0o777) == (0o700, 0o600)


@pytest.mark.skipif(os.getuid() != 0, reason="switching users requires root")
@pytest.mark.filterwarnings("ignore:.*use of fork")  # the child takes no lock
def test_other_user_gets_no_reply(sandbox: Sandbox, fake_daemon: subprocess.Popen[bytes]) -> None:
    folder = sandbox.socket.parent
    folder.chmod(0o755)
    (socket_path := sandbox.socket).chmod(0o666)
    child = os.fork()
    if child == 0:
        answered = True
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
            os.chdir(folder)
            os.setuid(65534)
            connection.settimeout(5)
            connection.connect(socket_path.name)
            answered = False
            connection.sendall(b'{"ask": "status"}\n')
            answered = connection.recv(1) != b""
        os._exit(answered)
    assert os.waitpid(child, 0)[1] == 0
    folder.chmod(0o700)
    assert sandbox.status()["done"] == 0


def test_overlong_socket_directory_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (long_path := tmp_path / ("x" * 100)).mkdir()
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(long_path))
    assert daemon.ensure_socket_dir() is None and cli.run(["engine", "status"]) == 1
    expected = f"pfspark: Cannot create the engine socket in {long_path}/pfspark. Set XDG_RUNTIME_DIR to a private directory "
    expected += f"so that this path is at most {daemon.MAX_DIR_BYTES} bytes"
    assert capsys.readouterr().err.startswith(expected)


def test_shared_or_overlong_socket_directory_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    assert daemon.ensure_socket_dir() == tmp_path / "pfspark"
    (tmp_path / "pfspark").chmod(0o755)
    assert daemon.ensure_socket_dir() is None
    (long := tmp_path / ("x" * 80)).mkdir()
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(long))
    assert daemon.ensure_socket_dir() is None


def test_needs_spark_is_decided_from_arguments(monkeypatch: pytest.MonkeyPatch) -> None:
    commands = typer.main.get_command(cli.app()).commands
    assert commands.keys() >= client.SPARK_COMMANDS | client.TIME_TRAVEL_COMMANDS
    for args, needs in {
        "why --all": True, "gaps -h": False, "items": True, "items --as-of 3": True, "modify x": True, "post x": False,
        "state": True, "state --as-of 3": True, "run": False, "run --until 2h": True, "run --until-quiet": True,
        "run --flush": True, "sync x": True, "sync x --watch": False,
        "run --until 2h --metrics-port 1": False, "log events": True, "log rounds": False, "log rounds --as-of=3": True,
        "folder list": True, "folder create x": False, "log events --follow": False, "log events -f --store PFS1": False,
        "sql x": True, "status --watch": False, "store add PFS1 Redmond": False, "--no-engine gaps": False, "": False,
    }.items():  # fmt: skip
        assert client.needs_spark(shlex.split(args)) == needs, args
    for name in ("SPARK_REMOTE", "DATABRICKS_RUNTIME_VERSION"):
        with monkeypatch.context() as patch:
            patch.setenv(name, "x")
            assert client.run_in_daemon(["why"]) is None


@pytest.mark.exhaustive
def test_concurrent_commands_start_one_daemon(sandbox: Sandbox, gap_lake_path: Path) -> None:
    """Uses a real daemon, which also writes to the client's directory and stops on request."""
    lake_args = ("--lake", str(gap_lake_path))
    first = [sandbox.command("gaps", "--json", *lake_args) for _ in range(2)]
    outputs = [child.communicate()[0] for child in first]
    assert outputs[0] == outputs[1] and json.loads(outputs[0])["kind"] == "gap"
    status = sandbox.status()
    assert status["done"] == 2
    args = ("export", "out.mbox", "--store", "PFS2", "--folder", "/Sales", "--json", *lake_args)
    code, out, err = sandbox.run(*args, cwd=gap_lake_path.parent)
    assert (code, err, json.loads(out)["kind"]) == (0, "", "export")
    assert (gap_lake_path.parent / "out.mbox").is_file()
    assert (sandbox.status()["pid"], sandbox.status()["done"]) == (status["pid"], 3)
    code, out, _ = sandbox.run("engine", "stop", "--wait", "--json")
    assert (code, json.loads(out)["running"]) == (0, False)
    assert sandbox.run("engine", "status")[1] == "No engine is running.\n"


@pytest.mark.exhaustive
def test_daemon_matches_in_process_behavior(sandbox: Sandbox, gap_lake_path: Path, tmp_path: Path) -> None:
    """Covers results, refusals, usage errors, relative paths and concurrent clients."""
    lake_args = ("--lake", str(gap_lake_path))

    def in_process(*args: str) -> tuple[int, str, str]:
        sandbox.environment["PFSPARK_ENGINE"] = "off"
        try:
            return sandbox.run(*args)
        finally:
            sandbox.environment["PFSPARK_ENGINE"] = "on"

    commands = [
        ("why", "--all", *lake_args), ("gaps", "--folder", "/Sale", *lake_args), ("why", "--no-such-word"),
        ("trace", "nothing", "--folder", "/Sales", *lake_args),
    ]  # fmt: skip
    baseline = [in_process(*args) for args in commands]
    for args, expected in zip(commands, baseline, strict=True):
        assert sandbox.run(*args) == expected, args
    (tmp_path / "there").mkdir()
    assert sandbox.run("report", "page.html", *lake_args, cwd=tmp_path / "there")[0] == 0
    assert (tmp_path / "there" / "page.html").stat().st_size > 5_000
    done = sandbox.status()["done"]
    repeats = 25
    for _ in range(repeats):
        shells = [sandbox.command(*commands[0]) for _ in range(4)]
        assert [(*child.communicate(), child.returncode) for child in shells] == [(*baseline[0][1:], baseline[0][0])] * 4
    assert sandbox.status()["done"] == done + 4 * repeats
