"""Random work in the directories of three hosts, whose passes and rounds run in any order.

Users also edit and delete conflict copies, keep files open and change the exclusions, and passes are killed. No text may be lost,
no text that a user removed may return unless it is the last copy of a file, and nothing private may become public.
"""

import itertools
import os
import random
import re
import shutil
from contextlib import ExitStack, contextmanager, suppress

import pytest

from pfspark.lake import Lake
from tests.support.file_sync import contents, put
from tests.support.hosts import Sites, declaration
from tests.support.shortcuts import without_shortcuts
from tests.support.syncs import Killed, killing, sync

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

CHANGES = 25
"""How many changes precede a pass."""
KINDS = {
    "create": 3, "edit": 3, "edit in conflict": 5, "delete in conflict": 3, "open": 2, "save": 1, "rename": 1, "delete": 1,
    "rename directory": 0.3, "delete directory": 0.2, "mkdir": 0.5,
}  # fmt: skip
PATTERNS = ([], [], ["d1"], ["f2.txt"])
PRIVATE = {"d0", "d2", "d4", "d6", "f0.txt", "f3.txt", "f4.txt"}


def place_of(name):
    """Return a path without the suffixes of conflicts and equal names."""
    return re.sub(r" \([^()]*\)", "", str(name))


class Share:
    """The directory of one site. A *copy* is a text with its place, so a move removes one copy and creates another.

    Attributes:
        removed: The copies that users of this site have deleted, overwritten or moved.
        unseen: Those that they have removed since the last complete pass.
        patterns: The exclusions of that pass and of any later one.
        private: The places and texts that have had a private mode.
        choices: For all sites, each copy that a user has deleted, with each that the user kept in its place.
    """

    def __init__(self, root, choices):
        self.choices = choices
        self.root, self.removed, self.unseen, self.patterns, self.private = root, set(), set(), set(), set()
        self.was_killed = False

    def copies(self):
        return {(text, place_of(name)) for name, text in contents(self.root).items() if text}

    @contextmanager
    def changing(self):
        """Note what users remove. After a kill, the sync cannot know which version they saw, and keeps both."""
        copies, names = self.copies(), contents(self.root)
        yield
        left = self.copies()
        if not {text for text, _ in left} - {text for text, _ in copies}:  # an edit makes no choice
            self.choices.update((gone, kept) for gone in copies - left for kept in left if gone[1] == kept[1])
        if not self.was_killed:
            self.unseen |= copies - left
        self.restrict(name for name in contents(self.root).keys() - names.keys() if place_of(name) in self.private)

    def restrict(self, names):
        for name in names:
            (self.root / name).chmod(0o700 if (self.root / name).is_dir() else 0o600)

    def after_pass(self, patterns=(), *, is_complete=True):
        """Return the violations. The removal of an excluded file is no deletion."""
        self.patterns, self.was_killed = self.patterns | {*patterns}, not is_complete
        if not is_complete:
            return set()
        self.removed |= {(text, place) for text, place in self.unseen if self.patterns.isdisjoint(place.split("/"))}
        self.unseen, self.patterns, public = set(), {*patterns}, set()
        for name, text in contents(self.root).items():
            if (self.root / name).stat().st_mode & 0o077:
                public |= {(name, each) for each in self.private & {place_of(name), text}}
            elif self.patterns.isdisjoint(place_of(name).split("/")):
                self.private |= {place_of(name), text} - {None}
        return {("public", self.root.name, *each) for each in public} | self.returned(self.removed)

    def returned(self, removed):
        crossed = {gone for gone, kept in self.choices if (kept, gone) in self.choices}
        return {("returned", self.root.name, *each) for each in (self.copies() & removed) - crossed}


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
            self.save(self.open_in(root)[:1])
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

    def open_in(self, root):
        return [each for each in self.open_files if each.is_relative_to(root)]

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
            lake = stack.enter_context(Lake.open(lake._context.where, lake._context.tables.spark))
        if point == "commit":
            lake._context.tables.hook = killing(rng.randrange(4, 22))
        elif point == "file":
            hook, patch = killing(2), stack.enter_context(pytest.MonkeyPatch.context())  # the first is the marker
            patch.setattr(os, "rename", lambda *args, **fds: (fds and hook("rename"), rename(*args, **fds)))
        sync(lake, root, store, delete=True, exclude=patterns, left_out=lambda *each: None)
        return True
    return False


@pytest.mark.parametrize("seed", range(1, 6))
def test_directories_converge_and_keep_all_content(seed, spark, tmp_path):
    """In each turn, each site has one pass and one flush. C starts with a copy of the tree."""
    turns, roots = 2 if seed == 1 else 4, {store: tmp_path / f"share {store}" for store in "ABC"}
    choices, violations = set(), set()
    shares = {store: Share(root, choices) for store, root in roots.items()}
    declared = declaration(tmp_path, {store.lower(): [store] for store in roots}, {"/Shared": [*roots]})
    with Sites.create(spark, declared) as sites, ExitStack() as stack:
        users, lakes = Users(rng := random.Random(seed), stack), {store: sites[store.lower()] for store in roots}

        def exchange(store):
            """Let a site pull, pass and send. Return whether nothing was left to do."""
            lakes[store].run(flush=True)
            counts = sync(lakes[store], roots[store], store, delete=True)
            violations.update(shares[store].after_pass())
            return not lakes[store].run(flush=True) and counts.keys() <= {"known"}

        names = [f"d{directory}/f{number}.txt" for directory in range(8) for number in range(6)]
        for name in names:
            users.write(roots["A"] / name)
        roots["B"].mkdir()
        shutil.copytree(roots["A"], roots["C"])
        for store, share in shares.items():
            exchange(store)
            share.restrict(name for name in contents(share.root) if os.path.basename(name) in PRIVATE)
        for name, store in itertools.product(rng.sample(names, 10), "AB"):
            users.write(roots[store] / name)
        for store in "ABBAC":
            exchange(store)
        assert all(len([*root.rglob("*conflict*")]) == 10 for root in roots.values())

        for _ in range(turns):
            for store, action in rng.sample([*itertools.product(roots, ("pass", "flush"))], 2 * len(roots)):
                if action == "flush":
                    lakes[store].run(flush=True)
                    continue
                for _ in range(CHANGES):
                    with shares[store].changing():
                        users.change(roots[store])
                is_complete = run_pass(lakes[store], roots[store], store, rng, patterns := rng.choice(PATTERNS))
                violations |= shares[store].after_pass(patterns, is_complete=is_complete)
                if is_complete:
                    users.free_space(roots[store], patterns, roots["B" if store == "A" else "A"])
        for share in shares.values():
            with share.changing():
                users.save(users.open_in(share.root))
        quiet_streaks = itertools.accumulate(map(exchange, "ABC" * 8), lambda streak, is_quiet: streak + 1 if is_quiet else 0)
        assert len(roots) in quiet_streaks, "The sites do not come to rest."
    assert len(users.kept) > 20 and users.kept - {*contents(roots["A"]).values()} == set()
    assert all(contents(root) == contents(roots["A"]) for root in roots.values())
    violations |= shares["A"].returned({copy for share in shares.values() for copy in share.removed})
    assert not violations, "\n".join(map(str, sorted(violations)))
