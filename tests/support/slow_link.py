"""A link with a delay: an sshfs mount of a local directory, and a TCP relay on loopback.

sshfs runs this file in place of `ssh`. It starts an SFTP server and delays the packets, so no SSH server is needed. The link is
controlled through files: `state` has the round trip and whether it is down, and `requests` gets one byte for each request.
"""

import os
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from queue import SimpleQueue

SFTP_SERVER = "/usr/lib/openssh/sftp-server"


def in_thread(function, *args):
    threading.Thread(target=function, args=args, daemon=True).start()


class Link:
    def __init__(self, directory):
        self.directory = Path(directory)
        self._state, self._checked_at = (0.0, False), 0.0

    def set(self, round_trip_s, *, is_down=False):
        self.directory.mkdir(exist_ok=True)
        (self.directory / "new").write_text(f"{round_trip_s} {is_down:d}")
        (self.directory / "new").rename(self.directory / "state")

    def _current(self):
        if time.monotonic() - self._checked_at > 0.1:
            self._state, self._checked_at = [*map(float, (self.directory / "state").read_text().split())], time.monotonic()
        return self._state

    @property
    def requests(self):
        return (self.directory / "requests").stat().st_size

    def forward(self, read, write):
        """Pass on what `read` returns, half a round trip later."""
        packets = SimpleQueue()

        def deliver():
            with suppress(OSError):
                for due, packet in iter(packets.get, None):
                    while (remaining := due - time.monotonic()) > 0 or self._current()[1]:
                        time.sleep(remaining if remaining > 0 else 0.1)
                    write(packet)

        in_thread(deliver)
        with suppress(OSError):
            while packet := read():
                packets.put((time.monotonic() + self._current()[0] / 2, packet))
        packets.put(None)

    @contextmanager
    def mounted(self, source, point):
        """Mount a directory read-only and without a cache."""
        point.mkdir(parents=True)
        options = f"ro,dir_cache=no,ssh_command={sys.executable} -I {__file__} {self.directory}"
        subprocess.run(["sshfs", f"localhost:{source}", point, "-o", options], check=True)
        try:
            yield point
        finally:
            subprocess.run(["fusermount3", "-uz", point], check=True)

    @contextmanager
    def relayed(self, port):
        """Yield a port on loopback that leads to another one."""

        def serve():
            with suppress(OSError):
                while True:
                    client = sockets.enter_context(listener.accept()[0])
                    ends = client, sockets.enter_context(socket.create_connection(("127.0.0.1", port)))
                    for source, target in (ends, ends[::-1]):
                        in_thread(self.forward, lambda source=source: source.recv(1 << 20), target.sendall)

        with ExitStack() as sockets, socket.create_server(("127.0.0.1", 0)) as listener:
            in_thread(serve)
            yield listener.getsockname()[1]


def serve_sftp(link):
    server = subprocess.Popen([SFTP_SERVER, "-R"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    counter = os.open(link.directory / "requests", os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def request():
        length = sys.stdin.buffer.read(4)
        os.write(counter, b".")
        return length + sys.stdin.buffer.read(int.from_bytes(length))

    in_thread(link.forward, lambda: server.stdout.read(1 << 20), lambda packet: os.write(1, packet))
    link.forward(request, server.stdin.write)


if __name__ == "__main__":
    serve_sftp(Link(sys.argv[1]))
