"""The notebooks that simulate scenarios produce the results that they describe.

Their scenarios are played in the shared run. Each notebook therefore runs twice: up to its call of `play`, to learn the
scenarios, and then whole, with the records that the engine produced for them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest

from pfspark.model.output_schemas import JsonRecord
from pfspark.sim import player
from pfspark.sim.scenario import Scenario
from tests.test_notebooks import gaps, run

pytestmark = pytest.mark.exhaustive

NOTEBOOKS = ("02_change_numbers.py", "03_three_generations.py", "04_adding_and_removing_replicas.py", "05_restore.py")
NotebookRunner = Callable[[str], dict[str, Any]]


class PlayCalledError(Exception):
    """Stops a notebook at its call of `play`. The argument is the list of scenarios."""


def scenarios_of(notebook: str) -> list[Scenario]:
    def stop(scenarios: Sequence[Scenario], spark: object) -> None:
        raise PlayCalledError(scenarios)

    with pytest.MonkeyPatch.context() as patch, pytest.raises(PlayCalledError) as stopped:
        patch.setattr(player, "play", stop)
        run(notebook)
    return stopped.value.args[0]


def shared_run_scenarios(config: pytest.Config) -> list[Scenario]:
    return [replace(each, name=f"{notebook}: {each.name}") for notebook in NOTEBOOKS for each in scenarios_of(notebook)]


@pytest.fixture
def run_notebook(scenario_records: dict[str, list[JsonRecord]], monkeypatch: pytest.MonkeyPatch) -> NotebookRunner:
    def run_with_records(notebook: str) -> dict[str, Any]:
        def play(scenarios: Sequence[Scenario], spark: object) -> list[JsonRecord]:
            return [{**record, "org": each.name} for each in scenarios for record in scenario_records[f"{notebook}: {each.name}"]]

        monkeypatch.setattr(player, "play", play)
        return run(notebook)

    return run_with_records


def test_change_numbers_notebook_reproduces_exchange_table(run_notebook: NotebookRunner) -> None:
    namespace = run_notebook("02_change_numbers.py")
    assert len(namespace["tables"]) == 7
    assert namespace["tables"]["T6"].loc["PFS2", "PFS3"] == "PFS1:1-16,PFS2:1-28,PFS3:1-31"
    assert namespace["grids"][6]["PFS3"]["missing"] == "PFS1:12-16,PFS2:21-28"
    assert sorted(gaps(namespace["pictures"][6])) == ["PFS1:12-16", "PFS2:21-28"]
    assert namespace["end"]["converged"]


def test_generations_notebook_differs_in_sources_and_timing(run_notebook: NotebookRunner) -> None:
    namespace = run_notebook("03_three_generations.py")
    assert namespace["requests"].T.to_dict() == {
        "FAR": {"2000": "NEAR:1-5", "2003": "", "2007": "", "modern": ""},
        "NEAR": {"2000": "", "2003": "NEAR:4-5", "2007": "NEAR:4-5", "modern": "NEAR:4-5"},
        "PREF": {"2000": "", "2003": "NEAR:1-3", "2007": "NEAR:1-3", "modern": "NEAR:1-3"},
    }
    hours = {generation: minute / 60 for generation, minute in namespace["moments"]["status sent"].items()}
    assert hours == {"2000": 36.25, "2003": 36.25, "2007": pytest.approx(25 + 5 / 60), "modern": pytest.approx(2 + 5 / 60)}
    assert namespace["moments"]["equal"].to_dict() == {"2000": 2910, "2003": 2910, "2007": 2240, "modern": 155}
    assert {"status_clock", "source_order"} <= set(namespace["options"].index)
    assert all(end["converged"] for end in namespace["ends"].values())


def test_replicas_notebook_adds_and_removes_without_loss(run_notebook: NotebookRunner) -> None:
    namespace = run_notebook("04_adding_and_removing_replicas.py")
    sales = namespace["sales"]
    assert sales[sales["store"] == "PFS1"]["standing"].tolist() == ["active"] * 2 + ["delete pending", "delete now"]
    assert sales[sales["store"] == "PFS2"]["missing"].tolist() == ["PFS1:1-40", "", "PFS1:41-43", "", ""]
    assert sales.iloc[-1][["store", "applied"]].tolist() == ["PFS2", "PFS1:1-43"]
    assert [reason for _, _, reason in namespace["refusals"]] == ["no_replica_here", "no_replica_here", "last_replica"]
    assert [len(gaps(figure)) for figure in namespace["pictures"]] == [1, 0, 1, 0, 0]
    assert namespace["sales_again"].query("store == 'PFS1'")["life"].tolist() == [1, 2, 2]
    assert namespace["plans"].query("store == 'PFS1'")["life"].tolist() == [1, 1, 1]
    assert all(namespace["ends"].values())


def test_restore_notebook_reuses_no_number_and_revives_no_folder(run_notebook: NotebookRunner) -> None:
    namespace = run_notebook("05_restore.py")
    assert [numbers for _, numbers in namespace["posted"]] == ["PFS2:1-2", "PFS2:3-5", "PFS2:6-7", "PFS2:8", "PFS2~2:1"]
    assert namespace["visible_folders"].loc["PFS2"].to_dict() == {
        "before": "/Sales",
        "restored": "/Old, /Sales",
        "final": "/Sales",
    }
    assert namespace["lost"] == {"11:45": "", "12:00": "", "12:30": "PFS2:6-7", "20:00": "PFS2:6-7"}
    assert namespace["held_at_the_end"] == dict.fromkeys(("PFS1", "PFS2"), "PFS2:1-5:8,PFS2~2:1")
    assert namespace["records"][-1]["converged"]
