"""Random work in the directories of separate hosts, whose passes and rounds run in any order.

Users also edit and delete conflict copies, keep files open and change the exclusions, and passes are killed.
"""

import itertools
import os
import random
import shutil
from contextlib import ExitStack, suppress

import pytest

from pfspark.lake import Lake
from tests.support.file_sync import contents, put
from tests.support.hosts import Sites, declaration
from tests.support.selection import only
from tests.support.shortcuts import without_shortcuts
from tests.support.syncs import Killed, killing, sync

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

TURNS, CHANGES = 4, 20
"""How many passes and flushes each site has, and how many changes precede a pass."""
KINDS = {
    "create": 3, "edit": 3, "edit in conflict": 5, "delete in conflict": 1, "open": 2, "save": 1, "rename": 1, "delete": 1,
    "rename directory": 0.3, "delete directory": 0.2, "mkdir": 0.5,
}  # fmt: skip
PATTERNS = ([], [], ["d1"], ["f2.txt"])


class Users:
    """Every content is unique. `kept` has those that no user has overwritten or deleted."""

    def __init__(self, rng, stack):
        self.rng, self.stack, self.numbers, self.kept = rng, stack, itertools.count(), set()
        self.open_files = {}

    def change(self, root):
        rng, [kind] = self.rng, self.rng.choices([*KINDS], [*KINDS.values()])
        free = [root / name for name in contents(root) if not self.is_open(root / name)]
        files, directories = ([path for path in free if path.is_dir() == each] for each in (False, True))
        if "conflict" in kind:
            files = [path for path in files if any(path.parent.glob(f"{path.name[:2]}*conflict*"))]
        new = root / f"d{rng.randrange(8)}" / rng.choice(["", "sub"]) / f"f{rng.randrange(9)}.txt"
        if kind == "create" or not (files and directories):
            self.write(new)
        elif kind.startswith("edit"):
            self.write(rng.choice(files))
        elif kind == "open":
            path = rng.choice(files)
            self.open_files[path] = self.stack.enter_context(path.open("r+"))
        elif kind == "save":
            self.save([*self.open_files][:1])
        elif kind == "mkdir":
            new.parent.mkdir(parents=True, exist_ok=True)
        elif kind == "delete directory":
            self.kept -= {*contents(directory := rng.choice(directories)).values()}
            shutil.rmtree(directory)
        elif kind.startswith("delete"):
            self.kept.discard((path := rng.choice(files)).read_text())
            path.unlink()
        else:
            path = rng.choice(files if kind == "rename" else directories)
            path.rename(path.with_name(f"renamed {next(self.numbers)}"))

    def is_open(self, path):
        return any(each.is_relative_to(path) for each in self.open_files)

    def replacing(self, old):
        self.kept.discard(old)
        self.kept.add(text := f"content {next(self.numbers):04}")
        return text

    def write(self, path):
        if not self.is_open(path):
            put(path.parent, {path.name: self.replacing(path.read_text() if path.exists() else None)})

    def save(self, paths):
        for file in map(self.open_files.pop, paths):
            with file:
                os.pwrite(file.fileno(), self.replacing(file.read()).encode(), 0)

    def free_space(self, root, patterns, elsewhere):
        """Remove the excluded files that another site has. That is no deletion, so their contents stay in `kept`."""
        copies = contents(elsewhere)
        for name, text in contents(root).items():
            if text and copies.get(name) == text and {*patterns} & {*name.split("/")} and not self.is_open(root / name):
                (root / name).unlink()


def run_pass(lake, root, store, rng, patterns):
    """Run a pass that may be killed at a commit or before it renames a file. Return whether it ended normally."""
    point, rename = rng.choice([None, None, "commit", "file"]), os.rename
    with ExitStack() as stack, suppress(Killed):
        if point:
            stack.enter_context(without_shortcuts())
            lake = stack.enter_context(Lake.open(lake.where, lake._context.tables.spark))
        if point == "commit":
            lake._context.tables.hook = killing(rng.randrange(4, 22))
        elif point == "file":
            hook, patch = killing(2), stack.enter_context(pytest.MonkeyPatch.context())  # the first is the marker
            patch.setattr(os, "rename", lambda *args, **fds: (fds and hook("rename"), rename(*args, **fds)))
        sync(lake, root, store, delete=True, exclude=patterns, left_out=lambda *each: None)
        return True
    return False


@pytest.mark.parametrize("seed", only(1, among=range(1, 6)))
def test_directories_converge_and_keep_all_content(seed, spark, tmp_path):
    """Even seeds have three sites, of which one starts with a copy of the tree."""
    roots = {store: tmp_path / f"share {store}" for store in ("AB" if seed % 2 else "ABC")}
    declared = declaration(tmp_path, {store.lower(): [store] for store in roots}, {"/Shared": [*roots]})
    with Sites.create(spark, declared) as sites, ExitStack() as stack:
        users, lakes = Users(rng := random.Random(seed), stack), {store: sites[store.lower()] for store in roots}

        def exchange(*stores):
            """Let each site pull, pass and send. Return whether nothing was left to do."""
            counts = set()
            for store in stores:
                lakes[store].run(flush=True)
                counts |= sync(lakes[store], roots[store], store, delete=True).keys()
                counts |= {"rounds"} if lakes[store].run(flush=True) else set()
            return counts <= {"known"}

        names = [f"d{directory}/f{number}.txt" for directory in range(8) for number in range(6)]
        for name in names:
            users.write(roots["A"] / name)
        roots["B"].mkdir()
        if "C" in roots:
            shutil.copytree(roots["A"], roots["C"])
        exchange(*roots)
        for name, store in itertools.product(rng.sample(names, 10), "AB"):
            users.write(roots[store] / name)
        exchange(*"ABBA")
        assert all(len([*roots[store].rglob("*conflict*")]) == 10 for store in "AB")

        for _ in range(TURNS):
            for store, action in rng.sample([*itertools.product(roots, ("pass", "flush"))], 2 * len(roots)):
                if action == "flush":
                    lakes[store].run(flush=True)
                    continue
                for _ in range(CHANGES):
                    users.change(roots[store])
                if run_pass(lakes[store], roots[store], store, rng, patterns := rng.choice(PATTERNS)):
                    users.free_space(roots[store], patterns, roots["B" if store == "A" else "A"])
        users.save([*users.open_files])
        assert any(exchange(*roots) for _ in range(8)), "The sites do not come to rest."
    assert len(users.kept) > 20 and users.kept - {*contents(roots["A"]).values()} == set()
    assert all(contents(root) == contents(roots["A"]) for root in roots.values())
