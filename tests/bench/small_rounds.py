"""Time small rounds on a new lake, using only the public API so that any release can run this file.

    python small_rounds.py LAKE SETTINGS_JSON CYCLES

With settings, the script supplies a session. Otherwise pfspark starts its own, or uses `SPARK_REMOTE`. A cycle posts one item at
each of three stores, sends them in one round and receives them in the next. The lake is left with the posts of one more cycle.
"""

import json
import sys
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from time import perf_counter

STORES = ["PFS1", "PFS2", "PFS3"]
START = datetime(2026, 1, 5, tzinfo=UTC)
FIRST_ROUNDS = 2
"""The first item is sent in one round and received in the next."""


def main(where, settings, cycles, calls):
    """Return the seconds of each measure, the `calls` of each round (`compute.py`), and when the last posts are due."""
    seconds, started = defaultdict(list), perf_counter()
    from pyspark.sql import SparkSession

    from pfspark import Lake

    spark = SparkSession.builder.config(map=settings).getOrCreate() if settings else None
    times = (START + timedelta(minutes=5 * n) for n in range(1000))

    def post_everywhere():
        at = next(times)
        for store in STORES:
            lake.post(store, "/Sales", f"{store} at {at}".encode(), at=at)
        return at

    def timed_round(kind, at, table):
        before, calls_before = perf_counter(), len(calls)
        result = lake.round(at)
        seconds[kind].append(perf_counter() - before)
        seconds[f"{kind} calls"].append(len(calls) - calls_before)
        assert result.counts[table] >= len(STORES)

    with Lake.create(where, spark) as lake:
        lake.organization(profile="modern", start=START)
        for store in STORES:
            lake.store(store, "Redmond")
        lake.folder_create("PFS1", "/Sales", STORES, at=START)
        lake.post("PFS1", "/Sales", b"first", name="first", at=START)
        for _ in range(FIRST_ROUNDS):
            lake.round(next(times))
        assert lake.read("PFS2", "/Sales", "first") == b"first"
        seconds["first item"].append(perf_counter() - started)
        for _ in range(cycles):
            timed_round("send", post_everywhere(), "changes")
            timed_round("receive", next(times), "receipts")
        if calls:
            lake.close()
            last_round = START + timedelta(minutes=5 * (FIRST_ROUNDS + 2 * cycles))
            seconds["idle job calls"].append(scheduled_job(where, calls, last_round)[0])
            lake.post("PFS1", "/Sales", b"scheduled", at=(at := next(times)))
            for name, value in zip(("job calls", "job"), scheduled_job(where, calls, at), strict=True):
                seconds[name].append(value)
        return {**seconds, "due": post_everywhere().isoformat()}


def scheduled_job(where, calls, until):
    """Return the calls and the seconds of a command that opens the lake and runs what is due."""
    from pfspark import cli

    before, started = len(calls), perf_counter()
    assert cli.run(["run", "--until", until.isoformat(), "--lake", where]) == 0
    return len(calls) - before, perf_counter() - started


if __name__ == "__main__":
    print(json.dumps(main(sys.argv[1], json.loads(sys.argv[2]), int(sys.argv[3]), globals().get("calls", ()))))
