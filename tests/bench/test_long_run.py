"""A watching directory sync holds no more after thousands of bursts than its caches explain. No timing is asserted.

pytest --bench -s tests/bench/test_long_run.py [--bench-bursts 3000]

The sync has a new process, with the session that pfspark starts for a large lake. A burst is one save of 1 KB, with its pass and
its flush. After every 250, a second host in that process catches up and saves a file. To save time, the pauses are
shortened, the JIT compiler has its default thresholds, the heap uses huge pages, and old Delta log files are deleted. `maintain`
does not run. The last sample is compared with the one after a sixth of the bursts.
`resources.Sample` describes the columns.

The default of 3,000 bursts takes two and a half hours on two Xeon cores of 2 GHz.
"""

import json

from pfspark.spark.data import limits
from pfspark.spark.execution import prepared
from tests.bench.resources import MB, Sample
from tests.support.hosts import TWO
from tests.support.processes import kill, start_python

SAMPLE_INTERVAL = 250
PLAN_MB = 2
NOISE = {"heap": 24, "objects": 2, "resident": 96, "threads": 12, "open_files": 8, "scratch": 1, "scratch_files": 8}
"""The growth that is tolerated, whatever the number of bursts. Thread pools and allocators shrink only after a while."""
COMMITS_AND_LOGS_MB = 48
POOLED_THREADS = 2 * 100 + 512
"""The limits of the two pools of Spark's block manager, and of Tokio's pool for blocking calls."""


def excess(first, last):
    """Return by how much each measure exceeds its limit."""
    allowed = {name: getattr(first, name) + noise for name, noise in NOISE.items()}
    allowed["heap"] += PLAN_MB * (last.plans - first.plans)
    allowed["resident"] += max(0, last.cached + last.arrow - first.cached - first.arrow)
    cache_mb = len(TWO) * limits.MAX_BYTES / MB  # in lakes of this size, all tables together fit into the limit of one
    allowed |= {"plans": prepared.CAPACITY, "arrow": cache_mb, "cached": cache_mb + COMMITS_AND_LOGS_MB}
    allowed["pooled"] = POOLED_THREADS
    return {name: getattr(last, name) - limit for name, limit in allowed.items() if getattr(last, name) > limit}


def show(*cells):
    print(*(f"{round(each, 2) if isinstance(each, float) else each:>13}" for each in cells), flush=True)


def test_watching_sync_does_not_grow(tmp_path, pytestconfig, monkeypatch):
    bursts = pytestconfig.getoption("--bench-bursts")
    baseline, samples = max(1, bursts // 6), {}
    sampled = sorted({*range(baseline, bursts, baseline), *range(SAMPLE_INTERVAL, bursts, SAMPLE_INTERVAL), bursts})
    (tmp_path / "tmp").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "tmp"))
    monkeypatch.delenv("SPARK_LOCAL_DIRS", raising=False)
    script = "import sys; from tests.bench.bursts import main; main(*sys.argv[1:])"
    process = start_python(script, str(tmp_path), *map(str, sampled))
    print()
    show("burst", "CPU s/burst", *Sample._fields)
    try:
        while bursts not in samples:
            line = process.stdout.readline()
            assert line, "the process of the syncs has failed"
            burst, seconds, values = json.loads(line)
            samples[burst] = Sample(*values)
            show(burst, seconds, *values)
    finally:
        kill(process)
    assert excess(samples[baseline], samples[bursts]) == {}
