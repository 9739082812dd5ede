"""Random changes in three directories, with kills and a disconnected site."""

import itertools
import random
import shutil
import subprocess
from contextlib import suppress

import pytest

from pfspark.lake import Lake
from tests.support.file_sync import contents, put
from tests.support.selection import only
from tests.support.shortcuts import without_shortcuts
from tests.support.syncs import Killed, exchange, killing, lake_with_stores, sync

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

STEPS, CHANGES = 3, 12


class Users:
    """Every content is unique. `kept` has those that no user has overwritten or deleted."""

    def __init__(self, rng):
        self.rng, self.numbers, self.kept = rng, itertools.count(), set()

    def change(self, root):
        rng, tree = self.rng, contents(root)
        files, directories = ([name for name, text in tree.items() if (text is None) == each] for each in (False, True))
        kind = rng.choice(["create"] * 3 + ["edit"] * 4 + ["rename", "delete", "rename directory", "delete directory", "mkdir"])
        name = f"d{rng.randrange(5)}/" + rng.choice(["", "sub/"]) + f"f{rng.randrange(4)}.txt"
        if kind == "create" or not (files and directories):
            self.write(root, name, tree)
        elif kind == "edit":
            self.write(root, rng.choice(files), tree)
        elif kind == "mkdir":
            (root / name).parent.mkdir(parents=True, exist_ok=True)
        elif kind == "delete":
            self.kept.discard(tree[file := rng.choice(files)])
            (root / file).unlink()
        elif kind == "delete directory":
            self.kept -= {*contents(directory := root / rng.choice(directories)).values()}
            shutil.rmtree(directory)
        else:
            path = root / rng.choice(files if kind == "rename" else directories)
            path.rename(path.with_name(f"renamed {next(self.numbers)}"))

    def write(self, root, name, tree):
        self.kept.discard(tree.get(name))
        self.kept.add(text := f"content {next(self.numbers)}")
        put(root, {name: text})


@pytest.mark.parametrize("seed", only(1, among=range(1, 6)))
def test_directories_converge_and_keep_all_content(seed, spark, tmp_path):
    users = Users(rng := random.Random(seed))
    roots = {store: tmp_path / store for store in "ABC"}
    with lake_with_stores(tmp_path / "lake", spark, "ABC") as lake:
        for number in range(20):
            users.write(roots["A"], f"d{number % 5}/f{number // 5}.txt", {})
        for store in "BC":
            shutil.copytree(roots["A"], roots[store])
        for step in range(STEPS):
            for store, root in roots.items():
                for _ in range(CHANGES if step else 2):
                    users.change(root)
                with without_shortcuts(), Lake.open(lake.where, spark, ahead=True) as process, suppress(Killed):
                    if step and rng.random() < 0.6:
                        process._context.tables.hook = killing(rng.randrange(4, 22))
                    sync(process, root, store, delete=True)
            lake.run(flush=True, disconnected=["C"] if step == 1 else [])
        lake.run(until_quiet=True)
        assert not any("unkept" in totals for totals in exchange(lake, roots))
    for store in "BC":
        assert subprocess.run(["diff", "-r", "-x", ".pfspark", roots["A"], roots[store]], check=False).returncode == 0
    assert len(users.kept) > 20 and users.kept - {*contents(roots["A"]).values()} == set()
