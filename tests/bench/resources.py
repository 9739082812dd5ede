"""What this process and its JVM hold after garbage collection. It needs Linux's `/proc`."""

import gc
import os
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType
from typing import NamedTuple

import pyarrow as pa

from pfspark.spark.execution.prepared import PlanCache
from pfspark.spark.runtime import free_memory
from pfspark.storage.delta import delta_log
from pfspark.storage.remote.log import FollowedLog
from pfspark.storage.remote.parquet import ParquetReader

MB = 1 << 20
CLEANER_S = 1.5
"""The time that Spark's cleaner gets to remove the broadcasts and shuffles that a collection has found unused."""
POOLS = ("block-manager-", "tokio-")
"""The names of the threads that Spark and delta-rs start on demand, and end when they have been idle."""


class Sample(NamedTuple):
    """Sizes are in MiB. Threads and open files are those of both processes.

    Attributes:
        heap: The JVM's live objects.
        plans: The number of prepared plans.
        objects: Python's objects, without `cached`.
        cached: Python's objects in the caches of plans, of commits, and of the peers' logs and files.
        arrow: Arrow's buffers, which hold the driver cache.
        resident: All of Python's memory, including that of native libraries.
        threads: Those that are not `pooled`.
        pooled: The threads of `POOLS`.
        scratch: The files in `TMPDIR`, including the JVM's log.
    """

    heap: float
    plans: int
    objects: float
    cached: float
    arrow: float
    resident: float
    threads: int
    pooled: int
    open_files: int
    scratch: float
    scratch_files: int


def sample(spark):
    """Measure a session in which no thread is working."""
    heap, processes = _live_heap(spark), _processes(spark)
    free_memory.release()  # as a service does every minute
    resident = int((processes[0] / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    tracked, seen = gc.get_objects(), set()
    caches = [each for each in tracked if type(each) in (PlanCache, FollowedLog, ParquetReader)]
    cached = _reachable_bytes([delta_log._read_commit, *caches], seen)
    files = (Path(parent, name) for parent, _, names in os.walk(tempfile.gettempdir()) for name in names)
    scratch = [*_of_remaining(os.path.getsize, files)]
    threads = (thread / "comm" for each in processes for thread in (each / "task").iterdir())
    is_pooled = [name.startswith(POOLS) for name in _of_remaining(Path.read_text, threads)]
    return Sample(
        heap=heap / MB,
        plans=sum(len(each._plans) for each in caches if type(each) is PlanCache),
        objects=_reachable_bytes(tracked, seen) / MB,
        cached=cached / MB,
        arrow=pa.total_allocated_bytes() / MB,
        resident=resident / MB,
        threads=is_pooled.count(False),
        pooled=is_pooled.count(True),
        open_files=sum(len(os.listdir(each / "fd")) for each in processes),
        scratch=sum(scratch) / MB,
        scratch_files=len(scratch),
    )


def _of_remaining(read, paths):
    for path in paths:
        with suppress(FileNotFoundError, ProcessLookupError):  # it has gone since the listing
            yield read(path)


def _processes(spark):
    return Path("/proc/self"), Path(f"/proc/{spark.sparkContext._gateway.proc.pid}")


def _live_heap(spark):
    gc.collect()
    while spark.sparkContext._gateway._gateway_client.finalizer_deque:  # a thread of Py4J releases the JVM's objects
        time.sleep(0.1)
    spark._jvm.System.gc()
    time.sleep(CLEANER_S)
    spark._jvm.System.gc()
    # The present usage would include the allocation buffers that threads have taken since.
    bean = spark._jvm.java.lang.Class.forName("java.lang.management.MemoryPoolMXBean")
    usage_after_collection = bean.getMethod("getCollectionUsage", None)  # the implementing class is not accessible
    pools = spark._jvm.java.lang.management.ManagementFactory.getMemoryPoolMXBeans()
    return sum(usage.getUsed() for each in pools if (usage := usage_after_collection.invoke(each, None)) is not None)


def _reachable_bytes(pending, seen):
    """Return the size of the objects that are not `seen` yet. Code is not followed, because everything is reachable from it."""
    total = 0
    while pending:
        if id(each := pending.pop()) not in seen:
            seen.add(id(each))
            total += object.__sizeof__(each) if type(each).__module__ == "pyarrow.lib" else sys.getsizeof(each)
            if not issubclass(type(each), type | ModuleType | FunctionType):
                pending += gc.get_referents(each)
                pending += each if type(each) is dict else ()  # the collector skips keys that are strings
    return total
