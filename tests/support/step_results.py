"""Remember the results of small steps, because many tests replay the same rounds on copies of one lake.

A rule is a deterministic function of its inputs, so Spark computes each distinct step once per test worker. This applies only to
the `spark` fixture: supplied sessions and subprocesses compute every step. So do tests of crashes (see `shortcuts`), the release
set and the benchmarks.
"""

import hashlib
from collections import OrderedDict
from contextlib import contextmanager
from threading import Lock

import pytest

from pfspark.spark.execution import small

CAPACITY = 50_000
MAX_INPUT_ROWS, MAX_RESULT_BYTES = 2_000, 32 << 10

results = OrderedDict()
"""The results by step and input digest, or None to compute every step."""


@contextmanager
def computing_every_step():
    """Turn the result cache off within the block."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(globals(), "results", None)
        yield


def remember_results(monkeypatch, session):
    """Reuse the results of the session's small steps until the patch is undone."""
    compute, lock = small.collect, Lock()

    def collect(spark, step):
        known = results
        if spark is not session or known is None or sum(each.rows.num_rows for each in step.inputs) > MAX_INPUT_ROWS:
            return compute(spark, step)
        key = step.key, _digest(step)
        with lock:
            if key in known:
                known.move_to_end(key)
                return known[key]
        rows = compute(spark, step)
        if rows.get_total_buffer_size() <= MAX_RESULT_BYTES:
            with lock:
                known[key] = rows
                if len(known) > CAPACITY:
                    known.popitem(last=False)
        return rows

    monkeypatch.setattr(small, "collect", collect)


def _digest(step):
    digest = hashlib.sha256()
    for each in step.inputs:
        digest.update(each.rows.schema.serialize())
        for batch in each.rows.to_batches():
            digest.update(batch.serialize())
    return digest.digest()
