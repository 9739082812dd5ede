"""Spark's task metrics by stage, from an event log that covers one block of code."""

import json
from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

from pfspark.spark.jobs.labels import DESCRIPTION
from tests.support.inline_tasks import scheduling_tasks

DOMINANT = 2 / 3
"""One task dominates a stage if it has more than this share of it: twice as much as all other tasks together."""


@dataclass
class Stage:
    """The step that started a stage, and one value per task."""

    step: str = ""
    seconds: list[float] = field(default_factory=list)
    cpu_seconds: list[float] = field(default_factory=list)
    shuffled_rows: list[int] = field(default_factory=list)


def is_dominated(values):
    return max(values, default=0) > DOMINANT * sum(values)


@contextmanager
def executed_stages(spark):
    """Yield a list that holds the stages of the block once the block has ended. The session needs no event log of its own."""
    context, jvm = spark.sparkContext._jsc.sc(), spark._jvm
    settings = context.getConf().set("spark.eventLog.compress", "false").set("spark.eventLog.rolling.enabled", "false")
    stages = []
    with TemporaryDirectory() as directory:
        listener = jvm.org.apache.spark.scheduler.EventLoggingListener(
            "tasks", jvm.scala.Option.empty(), jvm.java.net.URI(Path(directory).as_uri()), settings, context.hadoopConfiguration()
        )
        context.listenerBus().waitUntilEmpty()
        listener.start()
        context.addSparkListener(listener)
        try:
            with scheduling_tasks():
                yield stages
        finally:
            context.listenerBus().waitUntilEmpty()
            context.removeSparkListener(listener)
            listener.stop()
        with (Path(directory) / "tasks").open() as lines:
            stages += _stages(map(json.loads, lines))


def _stages(events):
    stages = defaultdict(Stage)
    for event in events:
        if event["Event"] == "SparkListenerStageSubmitted":
            label = event.get("Properties", {}).get(DESCRIPTION) or "no label"
            stages[event["Stage Info"]["Stage ID"]].step = label.partition(": ")[2] or label
        elif event["Event"] == "SparkListenerTaskEnd" and (metrics := event.get("Task Metrics")):
            stage = stages[event["Stage ID"]]
            stage.seconds.append(metrics["Executor Run Time"] / 1e3)
            stage.cpu_seconds.append(metrics["Executor CPU Time"] / 1e9)
            stage.shuffled_rows.append(metrics["Shuffle Read Metrics"]["Total Records Read"])
    return stages.values()


def task_seconds(stages):
    return sum(sum(stage.seconds) for stage in stages)


def dominated_seconds(stages):
    """Return the task time of the stages that one task dominates, which include all stages with a single task."""
    return task_seconds(stage for stage in stages if is_dominated(stage.seconds))


def profile(stages, min_seconds=0.2):
    """Format the task time of each step as a table."""
    by_step = defaultdict(list)
    for stage in stages:
        by_step[stage.step].append(stage)
    steps = sorted({"all": stages, **by_step}.items(), key=lambda each: -task_seconds(each[1]))
    lines = [
        f"{task_seconds(own):7.1f} {sum(sum(stage.cpu_seconds) for stage in own):6.1f} {dominated_seconds(own):10.1f} "
        f"{len(own):7}  {step[:80]}"
        for step, own in steps
        if task_seconds(own) >= min_seconds
    ]
    return "\n".join([" task s  CPU s  dominated  stages  step", *lines])
