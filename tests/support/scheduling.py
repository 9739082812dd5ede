"""The order of the tests, and their distribution over xdist workers.

Each worker has its own JVM, prepared plans and result cache, and pays for warming them up. Related tests therefore run in the
same worker: the tests form one queue, sorted by directory, and two workers take files from its opposite ends.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from xdist.scheduler import LoadScopeScheduling

if TYPE_CHECKING:
    from xdist.remote import Producer
    from xdist.workermanage import WorkerController

FRONT = ("sim", "tables", "hosts", "imap", "files", "lake", "documents", "query", "cli")
BACK = ("spark", "replication", "storage", "maintenance", "deployment")
"""The directories at the ends of the queue. The others are in between. Their files are quick, so the workers end together."""


@cache
def uses_shared_run(file: Path) -> bool:
    return "def shared_run_scenarios(" in file.read_text()


def scope_of(root: Path, nodeid: str) -> str:
    """Return the name of the group of tests that share a test's fixtures, and therefore run in the same process."""
    file = nodeid.partition("::")[0]
    return "shared run" if uses_shared_run(root / file) else file


def position(item: pytest.Item) -> tuple[bool, int, Path]:
    """Return the sort key of a test."""
    directory = item.path.relative_to(Path(__file__).parents[1]).parts[0]
    order = (*FRONT, None, *BACK)
    return not uses_shared_run(item.path), order.index(directory if directory in order else None), item.path


class FromBothEnds(LoadScopeScheduling):
    """Sends all tests of the shared run to one worker, and distributes the others file by file."""

    def __init__(self, config: pytest.Config, log: Producer) -> None:
        config.option.loadscopereorder = False
        super().__init__(config, log)

    def _split_scope(self, nodeid: str) -> str:
        return scope_of(self.config.rootpath, nodeid)

    def _assign_work_unit(self, node: WorkerController) -> None:
        if self.nodes.index(node) % 2:
            self.workqueue.move_to_end(next(reversed(self.workqueue)), last=False)
        super()._assign_work_unit(node)
