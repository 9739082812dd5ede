"""One catalog lake that a Spark Connect client creates and runs, with rounds that all features share.

delta-rs cannot open its tables, so every read and write goes through the server. Such a lake and its rounds are expensive.

A feature is a generator in `connect_features`. It edits its own folders, yields the stage that it waits for, and records
observations in `seen`. Features that wait for the same stage continue in the order of their definition. One that raises ends
alone. They run in a client process, because PySpark cannot mix a classic session and a Connect session.
"""

from __future__ import annotations

import logging
import os
import pickle
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from enum import Enum, auto
from logging.handlers import BufferingHandler
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple
from uuid import uuid4

from pfspark.lake import Lake
from tests.support.processes import ROOT, environment

INTERVAL = timedelta(minutes=5)
MANAGED_TABLES = {
    "spark.databricks.delta.properties.defaults.enableDeletionVectors": "true",
    "spark.databricks.delta.properties.defaults.enableRowTracking": "true",
    "spark.databricks.delta.properties.defaults.checkpointPolicy": "v2",
    "spark.databricks.delta.autoCompact.enabled": "true",
    "spark.databricks.delta.autoCompact.minNumFiles": "8",
}
"""The features that managed tables on Databricks may have. The low threshold makes compactions happen within the story."""
CLUSTERING = {"rounds": "round", "edits": "at", "content": "hash", "state": "folder"}
"""Databricks may also choose clustering columns. These tables get frequent checkpoints too, so that the story reads some."""


class After(Enum):
    """The stages of the story, in order. A feature starts before the first."""

    ROUND_1 = auto()
    """The folders exist at PFS1."""
    ROUND_2 = auto()
    """They exist at PFS2 too."""
    ROUND_3 = auto()
    """PFS3 was disconnected in this round, and has lost the messages of the previous one."""
    ROUND_4 = auto()
    IDLE = auto()
    """No edit is pending and no message is in flight. Do not edit here, because the requests of a small round are counted."""
    COUNTED_ROUND = auto()
    """Edits may stay pending, and a feature may maintain the lake."""
    MAINTENANCE = auto()
    BACKUP = auto()
    """A feature may damage the lake, if it repairs it."""
    DAMAGE = auto()
    """A feature may take over as the writer."""


class Feature(NamedTuple):
    steps: Callable[[Story, SimpleNamespace], Iterator[After]]
    folders: Mapping[str, Sequence[str]]


FEATURES: dict[str, Feature] = {}


def feature(folders: Mapping[str, Sequence[str]] | None = None):
    """Register a feature, with the replica list of each folder that it needs."""

    def register(steps):
        FEATURES[steps.__name__] = Feature(steps, folders or {})
        return steps

    return register


class Story:
    """The lake of the stores PFS1, PFS2 and PFS3, as the features see it.

    Attributes:
        now: The time of the next round. It is ahead of the system time, so edits with a default time are due too.
        round: The number of the last shared round.
        warnings: The warnings that the last shared round logged.
    """

    def __init__(self, url: str, directory: Path, folders: Mapping[str, Sequence[str]]) -> None:
        from tests.support.connect_requests import RequestCounter

        self.url, self.directory, self.requests = url, directory, RequestCounter(url)
        os.environ["SPARK_REMOTE"] = url  # commands then use the same session
        self.spark, self.schema = self.requests.spark, f"spark_catalog.connect_{uuid4().hex}"
        start = datetime.now(UTC).replace(minute=0, second=0, microsecond=0)
        self.now, self.round, self.warnings = start + timedelta(hours=2), 0, []
        for name, value in MANAGED_TABLES.items():
            self.spark.conf.set(name, value)
        self.lake = Lake.create(self.schema, self.spark)
        for table, column in CLUSTERING.items():
            self.spark.sql(f"ALTER TABLE {self.schema}.{table} CLUSTER BY ({column})")
            self.spark.sql(f"ALTER TABLE {self.schema}.{table} SET TBLPROPERTIES (delta.checkpointInterval = 8)")
        stores = {store: {"site": "Redmond"} for store in ("PFS1", "PFS2", "PFS3")}
        replicas = {path: {"replicas": list(each)} for path, each in folders.items()}
        policy = {"deleted_item_retention": "1m"}  # so that maintenance purges bodies
        self.lake.apply({"profile": "modern", "policy": policy, "start": start, "stores": stores, "folders": replicas}, at=start)

    def advance_to(self, stage: After) -> None:
        if stage.name.startswith("ROUND"):
            with logged("pfspark", logging.WARNING) as self.warnings:
                self.round = self.lake.round(self.now, disconnected=["PFS3"] if stage is After.ROUND_3 else []).round
            self.now += INTERVAL
        elif stage is After.IDLE:
            self.lake.run(self.now + 2 * INTERVAL)
            self.now += 3 * INTERVAL


@contextmanager
def logged(name: str, level: int) -> Iterator[list[str]]:
    """Yield a list that receives a logger's messages when the block ends."""
    logger, handler, messages = logging.getLogger(name), BufferingHandler(sys.maxsize), []
    previous = logger.level
    logger.setLevel(level)
    logger.addHandler(handler)
    try:
        yield messages
    finally:
        logger.removeHandler(handler)
        logger.setLevel(previous)
        messages += (record.getMessage() for record in handler.buffer)


@contextmanager
def timed(label: str) -> Iterator[None]:
    """Print the duration of the block. `pytest -rP` shows it."""
    began = time.monotonic()
    try:
        yield
    finally:
        print(f"{time.monotonic() - began:5.0f} s  {label}", flush=True)


def play(url: str, directory: Path, names: Collection[str]) -> dict[str, SimpleNamespace]:
    """Play the named features in a client process. Return their observations, with the traceback of a failure in `error`."""
    script = "import sys; from tests.support import connect_features, connect_story; connect_story.main(*sys.argv[1:])"
    command, log = [sys.executable, "-c", script, url, str(directory), *names], directory / "client.log"
    with log.open("w") as output:
        done = subprocess.run(command, cwd=ROOT, env=environment(SPARK_CONNECT_MODE_ENABLED="1"), stdout=output, stderr=output)
    print(log.read_text(errors="replace"))
    assert done.returncode == 0, "the lake could not be created, or a shared round failed"
    return pickle.loads((directory / "seen.pickle").read_bytes())


def main(url: str, directory: str, *names: str) -> None:
    """Play the features, and exit without finalizers. In that of a session that was not stopped, gRPC can wait forever."""
    features = {name: each for name, each in FEATURES.items() if name in names}
    seen = {name: SimpleNamespace(error="The feature waits for a stage that has passed.") for name in features}
    folders = {path: stores for each in features.values() for path, stores in each.folders.items()}
    steps, exit_code = {}, 0
    try:
        with timed("creation"):
            story = Story(url, Path(directory), folders)
        steps = {name: each.steps(story, seen[name]) for name, each in features.items()}
        _run(story, steps, seen)
    except BaseException:
        traceback.print_exc()
        exit_code = 1
    for each in steps.values():
        each.close()  # stops the servers of a feature that is still waiting
    sys.stderr.flush()
    os._exit(exit_code)


def _run(story: Story, steps: Mapping[str, Iterator[After]], seen: Mapping[str, SimpleNamespace]) -> None:
    waiting: dict[str, After | None] = dict.fromkeys(steps)
    for stage in (None, *After):
        if stage and waiting:
            with timed(stage.name):
                story.advance_to(stage)
        for name in [name for name, awaited in waiting.items() if awaited is stage]:
            try:
                with timed(name):
                    waiting[name] = next(steps[name])
            except Exception as error:
                seen[name].error = None if isinstance(error, StopIteration) else traceback.format_exc()
                del waiting[name]
            (story.directory / "seen.pickle").write_bytes(pickle.dumps(seen))
