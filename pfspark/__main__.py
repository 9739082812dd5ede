"""The command-line entry point. Commands that need Spark run in the daemon if possible, and all others in this process."""

from __future__ import annotations

import atexit
import contextlib
import gc
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from pfspark.cli.daemon import INTERRUPTED, LAKE_VARIABLE
from pfspark.cli.output.status_line import show_status
from pfspark.config import capabilities
from pfspark.config.resources import PROJECT_FILE
from pfspark.spark.runtime.lazy_pandas import disable_pandas


def main() -> None:
    """Run the command line, and exit with its code unless that is 0.

    Success returns normally because some callers, such as wheel jobs, treat any SystemExit as a failure.
    """
    if sys.platform == "win32":
        sys.exit("pfspark: Windows is not supported. Install and run pfspark inside WSL (Windows Subsystem for Linux).")
    from pfspark.cli.daemon.client import run_in_daemon  # imports fcntl, which Windows lacks

    open_closed_streams()
    capabilities.withhold_from_children()  # before any thread starts, so that it holds for all
    atexit.register(gc.freeze)  # skipping cycle collection at exit saves 0.1 s per command
    args = sys.argv[1:]
    try:
        configure()
        code = run_in_daemon(args)
        if code is None:
            code = _run_in_process(args)
    except KeyboardInterrupt:
        print("pfspark: stopped", file=sys.stderr)
        code = INTERRUPTED
    if code:
        sys.exit(code)


def serve() -> None:
    """Run as the daemon: start Spark, then serve at the socket named in `sys.argv`."""
    from pfspark.cli.daemon.server import Engine
    from pfspark.spark.session import open_session
    from pfspark.storage import backlog

    socket_path, lock, lake = Path(sys.argv[1]), int(sys.argv[2]), os.environ.get(LAKE_VARIABLE)
    # The JVM keeps the streams that it inherits, so start it before a client's are attached.
    open_session(lasting=backlog.is_large_lake(lake) if lake else False)
    from pfspark.cli import run

    Engine(socket_path, run, lock).serve()


def open_closed_streams() -> None:
    """Redirect closed standard streams (`2>&-`) to /dev/null.

    Otherwise the next file opened would reuse the descriptor and receive the stream's output.
    """
    for fd, (name, mode) in enumerate({"stdin": "r", "stdout": "w", "stderr": "w"}.items()):
        if getattr(sys, name) is None:
            devnull = os.open(os.devnull, os.O_RDWR)
            if devnull != fd:
                os.dup2(devnull, fd)
                os.close(devnull)
            setattr(sys, name, open(fd, mode, closefd=False))  # noqa: SIM115


def configure() -> None:
    """Apply the project file in the working directory, and exit if it is invalid. Import nothing if there is none."""
    if os.path.isfile(PROJECT_FILE):
        from pfspark.config.escaping import terminal_safe
        from pfspark.config.project import apply_project_config
        from pfspark.errors import PfsparkError

        try:
            apply_project_config()
        except PfsparkError as error:
            print(f"pfspark: {terminal_safe(str(error))}", file=sys.stderr)
            sys.exit(error.exit_code)


def _run_in_process(args: Sequence[str]) -> int:
    """Run a command in this process and return its exit code."""
    from pfspark.cli.daemon.client import STARTING_MESSAGE, needs_spark

    uses_spark = needs_spark(args)
    if not uses_spark:
        disable_pandas()
    with show_status(STARTING_MESSAGE) if uses_spark else contextlib.nullcontext():
        from pfspark.cli import run
    return run(args)


if __name__ == "__main__":
    main()
