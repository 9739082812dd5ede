"""Parses scenario steps, and resolves their paths and item names as of each step's time."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from pfspark import cntext
from pfspark.config.files import grammar, values
from pfspark.errors import CnSetError, UsageError
from pfspark.model import paths
from pfspark.model.units import invalid_value, show_duration, unknown_name

FolderRef = tuple[str, int | str]
"""A folder reference: `("initial", index)` in the file's folders, `("step", number)` of its creation, or `("id", "PFS1:7")`."""
STEP_BASE = re.compile("step ([0-9]{1,9})")
"""The `base` of an edit that names the version which a step made."""


@dataclass(frozen=True)
class Step:
    """A timed action. `number` is its 1-based position in the file.

    `args` are typed (sizes in bytes, durations, times) and resolved, so other modules never need to interpret paths:

    | command (`verb`) | args |
    |---|---|
    | post | store, folder, folder_ref, count, size, item (None: no name) |
    | modify, delete | store, folder, folder_ref, item, item_ref (number of the post step, or an ID), base, modify also size |
    | upsert, delete_by_name | store, folder, folder_ref, name, upsert also size |
    | create_folder | store, path, name, parent_ref (None: the root), replicas, properties |
    | rename_folder, delete_folder | store, folder, folder_ref, rename_folder also name |
    | move_folder | store, folder, folder_ref, to, to_ref (None: the root) |
    | set_folder | store, folder, folder_ref, properties |
    | add_replica, remove_replica | store, folder, folder_ref, replica |
    | cut, heal, down, up | stores |
    | restore | store, to |
    | suspend, resume | |
    | clock | wrong |
    | show | what |
    | why | store, folder, folder_ref, item (a name or change numbers; None: everything that the replica lacks) |
    """

    number: int
    at: datetime
    verb: str
    args: Mapping[str, Any]

    def about(self) -> dict[str, str | None]:
        """Return the fields that identify the step in a refusal: the command as `type`, and `folder` and `item` as written."""
        item = self.args.get("name" if self.verb in ("upsert", "delete_by_name") else "item")
        return {"type": self.verb, "folder": self.args.get("folder", self.args.get("path")), "item": item}


def parse(entries: list[Any], stores: list[str], start: datetime) -> list[Step]:
    """Parse step entries in file order, without resolving their references."""
    context = grammar.ParseContext(stores=stores, start=start)
    steps = []
    for number, entry in enumerate(entries, 1):
        with values.error_context(f"step {number}"):
            config = grammar.Step.read(entry, context)
            actions = config.commands()
            if len(actions) != 1:
                commands = ", ".join(grammar.COMMANDS)
                raise UsageError(f"The step specifies {' and '.join(actions) or 'no action'}. Use exactly one of: {commands}.")
            if config.at < start:
                with values.error_context("at"):
                    raise invalid_value(entry["at"], "a time at or after the start")
            [(command, args)] = actions.items()
            steps.append(Step(number, config.at, command, args))
    return steps


class _PathResolver:
    """Tracks which folder each path refers to over time (R149), assuming that every edit is accepted.

    Stores can disagree about the hierarchy, so a folder's former path still refers to it until another folder takes that path.
    If two folders share a path, a store prefers the one that it created, and otherwise the newer one.
    """

    def __init__(self, folders: Mapping[str, FolderRef], ids: Mapping[str, FolderRef]) -> None:
        """Start with the initial folders, by path and by ID."""
        self.ids = ids
        self.nodes: dict[FolderRef, tuple[FolderRef | None, str]] = {}
        self.creators: dict[FolderRef, str] = {}
        self.deleted: set[FolderRef] = set()
        self.current: dict[str, list[FolderRef]] = {}
        self.former: dict[str, FolderRef] = {}
        for path, ref in folders.items():
            parent, _, name = path.rpartition("/")
            self.nodes[ref] = folders.get(parent), name
        self._reindex()

    def find(self, path: str, store: str) -> FolderRef:
        candidates = self.current.get(path, [])
        own = [ref for ref in candidates if self.creators.get(ref) == store]
        if candidates or path in self.former:
            return (own or candidates or [self.former[path]])[-1]
        known = sorted(self.current)
        listed = ", ".join(known[:8]) + (f" and {len(known) - 8} more" if len(known) > 8 else "")
        raise unknown_name("folder", path, known, " at that time", expected=listed)

    def create(self, ref: FolderRef, parent: FolderRef | None, name: str, store: str) -> None:
        self.creators[ref] = store
        self.nodes[ref] = parent, name
        self._index(ref)  # it has no subfolders yet, so no other path changes
        if (path := self._path(ref)) is not None:  # keeps the path resolvable if another store deleted an ancestor
            self.former[path] = ref

    def rename(self, ref: FolderRef, name: str) -> None:
        if ref in self.nodes:
            self.nodes[ref] = self.nodes[ref][0], name
            self._reindex()

    def move(self, ref: FolderRef, parent: FolderRef | None) -> None:
        if ref in self.nodes:
            self.nodes[ref] = parent, self.nodes[ref][1]
            self._reindex()

    def delete(self, ref: FolderRef) -> None:
        self.deleted.add(ref)
        self._reindex()

    def _ancestry(self, ref: FolderRef) -> list[FolderRef]:
        return paths.ancestry(ref, self.nodes, lambda each: self.nodes[each][0])

    def _path(self, ref: FolderRef) -> str | None:
        """Return the folder's path as stores display it, or None if an ancestor is unknown."""
        ancestry = self._ancestry(ref)
        top = self.nodes[ancestry[-1]][0] if ancestry else ref
        if top is not None and top not in self.nodes:
            return None
        return paths.display_path([self.nodes[each][1] for each in ancestry], reaches_root=top is None)

    def _reindex(self) -> None:
        self.former |= {path: refs[-1] for path, refs in self.current.items()}
        self.current = {}
        for ref in self.nodes:
            self._index(ref)

    def _index(self, ref: FolderRef) -> None:
        if self.deleted.isdisjoint(self._ancestry(ref)) and (path := self._path(ref)) is not None:
            self.current.setdefault(path, []).append(ref)


def resolve(
    steps: Iterable[Step],
    folders: Mapping[str, FolderRef],
    start: datetime,
    item_ids: Mapping[FolderRef, Mapping[str, str]] | None = None,
    ids: Mapping[str, FolderRef] | None = None,
    stores: Sequence[str] | None = None,
) -> tuple[Step, ...]:
    """Return the steps in time order, with paths and item names resolved to references.

    Args:
        steps: The parsed steps.
        folders: The initial folders by path.
        start: The start time of the simulation.
        item_ids: The item IDs of each initial folder, by item name.
        ids: The initial folders whose IDs are known, by ID.
        stores: All stores that can have issued a change number, or None if the list is unknown.
    """
    tree = _PathResolver(folders, ids or {})
    items: dict[FolderRef, dict[str, int | str]] = {ref: dict(by_name) for ref, by_name in (item_ids or {}).items()}
    resolved = []
    for step in sorted(steps, key=lambda step: step.at):
        with values.error_context(f"step {step.number} (at {show_duration(step.at - start)})"), values.error_context(step.verb):
            args = dict(step.args)
            _validate_origins(args, ("folder", "to"), stores)
            if "folder" in args:
                with values.error_context("folder"):
                    args["folder_ref"] = _folder_ref(tree, args["folder"], args["store"])
            if step.verb == "post" and args["item"] is not None:
                with values.error_context("item"):
                    _register_item(items.setdefault(args["folder_ref"], {}), args["item"], args["count"], step.number)
            elif step.verb == "why" and args["item"] is not None:
                folder_items = items.get(args["folder_ref"], {})
                if args["item"] not in folder_items and _try_parse_cnset(args["item"]):
                    _validate_origins(args, ("item",), stores)
                else:
                    with values.error_context("item"):
                        _item_ref(folder_items, args["item"], args["folder"])
            elif step.verb in ("modify", "delete"):
                with values.error_context("item"):
                    args["item_ref"] = _item_ref(items.get(args["folder_ref"], {}), args["item"], args["folder"])
                if args["item_ref"] == args["item"]:
                    _validate_origins(args, ("item",), stores)
                if (base := args.get("base")) is not None and not (cntext.is_number(base) or STEP_BASE.fullmatch(base)):
                    with values.error_context("base"):
                        raise invalid_value(base, "a version such as PFS1:7, or the step that made it, such as 'step 3'")
            if step.verb == "restore" and args["to"] < start:
                raise UsageError(f"to: Restore time {args['to']:%Y-%m-%dT%H:%M:%SZ} is before the start. Use a later time.")
            _apply_hierarchy_step(tree, step, args)
        resolved.append(replace(step, args=args))
    return tuple(resolved)


def _apply_hierarchy_step(tree: _PathResolver, step: Step, args: dict[str, Any]) -> None:
    """Resolve the remaining arguments of a hierarchy step, and apply the step to the tree."""
    match step.verb:
        case "create_folder":
            parent, _, args["name"] = args["path"].rpartition("/")
            with values.error_context("path"):
                args["parent_ref"] = tree.find(parent, args["store"]) if parent else None
            tree.create(("step", step.number), args["parent_ref"], args["name"], args["store"])
        case "set_folder" if not args["properties"]:
            raise UsageError(f"No property is set. Set at least one of: {', '.join(grammar.FolderProperties.known_keys())}.")
        case "rename_folder":
            tree.rename(args["folder_ref"], args["name"])
        case "move_folder":
            with values.error_context("to"):
                args["to_ref"] = None if args["to"] == "/" else _folder_ref(tree, args["to"], args["store"])
            tree.move(args["folder_ref"], args["to_ref"])
        case "delete_folder":
            tree.delete(args["folder_ref"])
        case "restore" if args["to"] > step.at:
            raise UsageError(f"to: Restore time {args['to']:%Y-%m-%dT%H:%M:%SZ} is after this step. Use an earlier time.")


def _validate_origins(args: Mapping[str, Any], keys: Iterable[str], stores: Sequence[str] | None) -> None:
    """Raise UsageError if an ID or CNSet in `args` names an unknown store."""
    for key in keys:
        value = args.get(key)
        if stores is not None and isinstance(value, str) and not value.startswith("/"):
            with values.error_context(key):
                for origin in _try_parse_cnset(value):
                    values.one_of("store", stores)(cntext.split_label(origin)[0])


def _folder_ref(tree: _PathResolver, name: str, store: str) -> FolderRef:
    if name == "/":
        raise UsageError("The root '/' is not a folder. Use a path such as /Sales.")
    return tree.find(name, store) if name.startswith("/") else tree.ids.get(name, ("id", name))


def _register_item(items: dict[str, int | str], name: str, count: int, number: int) -> None:
    if name in items:
        owner = f"step {items[name]}" if isinstance(items[name], int) else f"item {items[name]}"
        raise UsageError(f"Item name {name!r} is already used by {owner}. Choose a name that is unique in the folder.")
    if cntext.is_number(name):
        raise UsageError(f"Item name {name!r} has the form of an item ID. Choose another name.")
    if count > 1:
        raise UsageError(f"Cannot give {count} items the same name. Set count = 1 or omit `item`.")
    items[name] = number


def _try_parse_cnset(text: str) -> cntext.CnSet:
    """Parse a CNSet, or return an empty one if the text is not a CNSet."""
    with suppress(CnSetError):
        return cntext.parse(text)
    return {}


def _item_ref(items: Mapping[str, int | str], name: str, folder: str) -> int | str:
    if name in items or cntext.is_number(name):
        return items.get(name, name)
    expected = f"{', '.join(items)} or an item ID" if items else "an item ID"
    raise unknown_name("item", name, items, f" in {folder} at that time", expected=expected)
