"""Read mail into Arrow tables with local worker processes, without Spark."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import takewhile

import pyarrow as pa

from pfspark.config import capabilities
from pfspark.errors import MailError
from pfspark.mail.files import Source
from pfspark.mail.mime import MIB
from pfspark.mail.rows import (
    BATCH_BYTES,
    MAIL_SCHEMA,
    RANGE_BYTES,
    RANGE_SCHEMA,
    Range,
    as_arrow,
    grouped_ranges,
    parse,
    total_bytes,
)

GROUP_BYTES = MIB
"""Input bytes per unit of work. This bounds how long the other workers wait to return their results."""
MAX_INLINE_GROUPS = 4
"""The maximum number of groups to parse in this process. Starting a worker takes about as long as parsing them."""


def read_locally(
    sources: Iterable[Source],
    *,
    batch_bytes: int = BATCH_BYTES,
    progress: Callable[[int, int], object] = lambda done_bytes, total_bytes: None,
) -> Iterator[pa.Table]:
    """Yield the rows of `executors.read_batches` in source order, as tables of about `batch_bytes` of input each.

    `progress(done_bytes, total_bytes)` is called while each table fills, and after the caller has processed it.

    Raises:
        MailError: If a worker process exits early.
    """
    group_bytes = min(batch_bytes, GROUP_BYTES)
    groups = grouped_ranges(sources, group_bytes, group_bytes)
    done, total = 0, sum(map(total_bytes, groups))
    buffered: list[pa.RecordBatch] = []
    input_bytes = parsed_bytes = 0
    with closing(_parse_groups(groups)) as parsed:
        for group, batches in zip(groups, parsed, strict=True):
            for batch in batches:
                if parsed_bytes >= max(batch_bytes, RANGE_BYTES):  # a gzip or PST file can expand to any size
                    yield pa.Table.from_batches(buffered, MAIL_SCHEMA)
                    buffered, input_bytes, parsed_bytes = [], 0, 0
                buffered.append(batch)
                parsed_bytes += batch.nbytes
            input_bytes += total_bytes(group)
            if input_bytes >= batch_bytes or group is groups[-1]:
                yield pa.Table.from_batches(buffered, MAIL_SCHEMA)
                buffered, input_bytes, parsed_bytes = [], 0, 0
            done += total_bytes(group)
            progress(done, total)


def _parse_groups(groups: Sequence[list[Range]]) -> Generator[Iterator[pa.RecordBatch]]:
    """Yield the parsed messages of each group, in order."""
    if len(groups) <= MAX_INLINE_GROUPS or capabilities.exceed_the_account():  # a worker might be unable to read the files
        for group in groups:
            yield parse([as_arrow(group, RANGE_SCHEMA)], RANGE_BYTES)
        return
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1  # macOS has no affinity
    count = min(cores, len(groups))
    with ExitStack() as stack:
        workers = [stack.enter_context(_start_worker(groups[first::count])) for first in range(count)]
        for index in range(len(groups)):
            yield takewhile(len, workers[index % count])  # an empty batch ends each group


@contextmanager
def _start_worker(groups: Sequence[list[Range]]) -> Iterator[Iterator[pa.RecordBatch]]:
    """Start a worker, and yield its output. Unlike `multiprocessing`, this needs no guard in the caller's main module."""
    script = f"import sys; sys.path[:] = {sys.path!r}; from pfspark.mail.processes import work; work()"
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", script], stdin=pipe, stdout=pipe, stderr=pipe) as process:
        try:
            _submit(process, groups)
            yield _output(process)
        finally:
            process.kill()


def _submit(process: subprocess.Popen[bytes], groups: Sequence[list[Range]]) -> None:
    assert process.stdin is not None
    try:
        with process.stdin, pa.ipc.new_stream(process.stdin, RANGE_SCHEMA) as stream:
            for group in groups:
                stream.write_batch(as_arrow(group, RANGE_SCHEMA))
    except OSError as error:
        raise _exit_error(process) from error


def _output(process: subprocess.Popen[bytes]) -> Iterator[pa.RecordBatch]:
    try:
        yield from pa.ipc.open_stream(process.stdout)
    except (OSError, pa.ArrowInvalid) as error:
        raise _exit_error(process) from error
    raise _exit_error(process)  # the caller reads no further than the end of its last group


def _exit_error(process: subprocess.Popen[bytes]) -> MailError:
    assert process.stderr is not None
    process.kill()
    last_line = process.stderr.read().decode("utf-8", "replace").strip().rpartition("\n")[2]
    return MailError(
        f"A mail parser process exited unexpectedly (exit code {process.wait()}; {last_line or 'no error output'}). "
        "Imported messages are kept. Run the same import again to add the rest."
    )


def work() -> None:
    """Parse the range groups on stdin, one Arrow batch each, and write each group's messages and then an empty batch."""
    # Read all input before writing, or both processes could block on full pipes.
    groups = list(pa.ipc.open_stream(sys.stdin.buffer))
    with pa.ipc.new_stream(sys.stdout.buffer, MAIL_SCHEMA) as stream:
        for group in groups:
            for mails in parse([group], RANGE_BYTES):
                if mails.num_rows:
                    stream.write_batch(mails)
            stream.write_batch(as_arrow([], MAIL_SCHEMA))
            sys.stdout.buffer.flush()
