"""Long rounds show their phase in a terminal or a notebook, and short ones show nothing."""

import re
import sys
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from pfspark import Lake
from pfspark.errors import UsageError
from pfspark.lake.reading.display import progress_display
from pfspark.spark.jobs import labels, round_progress
from pfspark.spark.jobs.threads import inheriting_thread_pool
from tests.support.lakes import DAY, two_stores


@pytest.fixture
def at_once(monkeypatch):
    monkeypatch.setattr(round_progress, "DELAY_S", 0)
    monkeypatch.setattr(round_progress, "REFRESH_S", 0.001)


def test_line_names_the_phase_of_the_oldest_running_step(at_once):
    lines = SimpleQueue()

    def wait_for(start):
        while not lines.get(timeout=30).startswith(start):
            pass

    with round_progress.reporting(lines.put):
        step = round_progress.CURRENT.get().step
        with step("pfspark: loading.latest"):
            wait_for("round: prepare (0 steps done, ")
        with step("pfspark round 7: transfer.survey"):
            wait_for("round 7: pull from peers (1 step done, ")
        with step("pfspark round 7: pack_changes: packing.pack"):
            with step("pfspark round 7: append: changes"):
                pass
            wait_for("round 7: pack changes (3 steps done, ")
        with step("pfspark round 7: probes.non_empty"):
            wait_for("round 7: write changes (4 steps done, ")
    assert [lines.get() for _ in range(lines.qsize())][-1] == ""


def test_short_round_shows_nothing(monkeypatch):
    monkeypatch.setattr(round_progress, "DELAY_S", 3600)
    lines = []
    with round_progress.reporting(lines.append), round_progress.CURRENT.get().step("pfspark round 1: append: changes"):
        pass
    assert lines == []


def test_waiting_for_work_starts_no_display():
    with round_progress.reporting(pytest.fail, may_wait=True), round_progress.CURRENT.get().step("pfspark: scheduling.due"):
        assert round_progress.CURRENT.get()._refresher.ident is None


def test_jobs_of_pool_threads_count(spark):
    def job():
        with labels.labelled(spark, "pfspark round 1: append: changes"):
            pass

    with round_progress.reporting(print), inheriting_thread_pool(spark, 1) as pool:
        pool.submit(job).result()
        assert round_progress.CURRENT.get()._done == 1


@pytest.mark.exhaustive
def test_rounds_of_a_lake_show_their_phases_in_a_terminal(spark, tmp_path, at_once, capsys, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    with Lake.create(tmp_path / "lake", spark) as lake:
        two_stores(lake)
        number = lake.round(f"{DAY}00:00:00Z").round
        lake.run(f"{DAY}00:05:00Z")
    stdout, stderr = capsys.readouterr()
    *lines, erased, rest = stderr.split("\r")
    assert (stdout, erased.strip(), rest) == ("", "", "") and len(erased) == len(lines[-1].rstrip())
    assert all(re.fullmatch(r"(round( \d+)?: [a-z_ ]+ \(\d+ steps? done, \d+ s\))? *", line) for line in lines)
    assert {f"round {number}", f"round {number + 1}"} <= {line.partition(":")[0] for line in lines}


def test_no_display_without_a_terminal_or_when_switched_off(capsys, monkeypatch):
    assert progress_display() is None
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert progress_display() is not None
    monkeypatch.setenv("PFSPARK_PROGRESS", "OFF")
    assert progress_display() is None
    monkeypatch.setenv("PFSPARK_PROGRESS", "no")
    with pytest.raises(UsageError, match=r"Invalid PFSPARK_PROGRESS value 'no'\. Use on or off"):
        progress_display()


def test_notebook_updates_one_output_and_escapes_its_text(monkeypatch):
    """IPython is not a dependency, so a stand-in has the two functions that are used."""
    updates = []

    def display(formats, *, raw, display_id):
        updates.append(formats)
        return SimpleNamespace(update=lambda formats, *, raw: updates.append(formats))

    shell = SimpleNamespace(kernel=object())
    monkeypatch.setitem(
        sys.modules, "IPython", SimpleNamespace(get_ipython=lambda: shell, display=SimpleNamespace(display=display))
    )
    show = progress_display()
    show("<b>\x1b")
    show("")
    assert updates == [{"text/plain": "<b>", "text/html": "<div>&lt;b&gt;</div>"}, {"text/plain": "", "text/html": ""}]
