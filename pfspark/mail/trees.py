"""Write a folder hierarchy as a tree of mbox files, a tree of .eml files or a Maildir++."""

from __future__ import annotations

import itertools
import json
import os
import unicodedata
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from pfspark.mail.folder_names import ALIAS_FILE, to_file_name, to_maildir_name
from pfspark.mail.maildir import write_maildir
from pfspark.mail.staging import staged, write_errors, write_private
from pfspark.mail.writing import Message, write_eml, write_mbox

_NAME_BYTES = 255


class TreeFolder(NamedTuple):
    """A folder to export: the ID of its parent (None for the root) and its unescaped name."""

    parent: str | None
    name: str


def write_tree(
    folders: Mapping[str, TreeFolder],
    contents: Iterable[tuple[str, Iterable[Message]]],
    target: str | os.PathLike[str],
    form: str,
) -> int:
    """Write folders to a new or empty directory and return the number of messages.

    Args:
        folders: The folders by ID, parents first.
        contents: The ID and items of each folder that has items, in any order.
        target: Directory for the root folder.
        form: `"mbox"`, `"eml"` or `"maildir"`.

    Raises:
        MailError: If the target cannot be written. No partial tree remains.
    """
    paths, aliases = _layout(folders, maildir=form == "maildir")
    with staged(target) as stage:
        # Folders arrive in any order and each writer needs an empty directory, so the tree is assembled afterwards.
        # No encoded folder name starts with a dash.
        parts = {folder: stage / f"-{number}" for number, folder in enumerate(folders)}
        counts = {folder: _write_folder(items, parts[folder], form) for folder, items in contents}
        for folder, part in parts.items():
            if folder not in counts:
                _write_folder((), part, form)
            with write_errors(Path(target)):
                if folders[folder].parent is None:
                    for name in os.listdir(part):
                        os.rename(part / name, stage / name)
                    part.rmdir()
                else:
                    if form == "maildir":
                        write_private(part / "maildirfolder", b"")
                    part.rename(stage / paths[folder])
        if form == "maildir":
            # Clients that list only subscribed folders need this file. Dovecot reads this format and upgrades it.
            subscriptions = "".join(f"{path.removeprefix('.') or 'INBOX'}\n" for path in paths.values())
            with write_errors(Path(target)):
                write_private(stage / "subscriptions", subscriptions.encode())
        if aliases:
            with write_errors(Path(target)):
                write_private(stage / ALIAS_FILE, json.dumps(aliases, indent=2).encode())
    return sum(counts.values())


def _write_folder(items: Iterable[Message], directory: Path, form: str) -> int:
    with write_errors(directory):
        directory.mkdir(mode=0o700)
    if form == "mbox":
        return write_mbox(items, directory / "mbox")
    return write_eml(items, directory) if form == "eml" else write_maildir(items, directory)


def _layout(folders: Mapping[str, TreeFolder], *, maildir: bool) -> tuple[dict[str, str], dict[str, str]]:
    """Return the relative directory of each folder, and a map from shortened or numbered names to the original names."""
    names = {_comparable(folder.name) for folder in folders.values()}
    numbers = itertools.count(2)
    # Maildir++ puts a whole path into one file name, so reserve enough bytes for a shortened name at each deeper level.
    reserved = dict.fromkeys(folders, 0)
    for folder, (parent, _) in reversed(list(folders.items())):
        if maildir and parent is not None:
            reserved[parent] = max(reserved[parent], reserved[folder] + len(f"._{2 * len(folders)}"))
    paths: dict[str, str] = {}
    aliases: dict[str, str] = {}
    used: set[str] = set()

    def path_of(parent: str, name: str) -> str:
        if maildir:
            return f"{paths[parent]}.{to_maildir_name(name, top_level=not paths[parent])}"
        return os.path.join(paths[parent], to_file_name(name))

    def fits(folder: str, parent: str, name: str) -> bool:
        try:
            return len(os.path.basename(path_of(parent, name)).encode()) + reserved[folder] <= _NAME_BYTES
        except UnicodeEncodeError:  # Names from Outlook can contain unpaired surrogates.
            return False

    for folder, (parent, name) in folders.items():
        if parent is None:
            paths[folder] = ""
            continue
        chosen = name
        if not name or not fits(folder, parent, name) or _comparable(path_of(parent, name)) in used:
            while _comparable(chosen) in names:
                prefix, suffix = name[:40], f"_{next(numbers)}"
                while prefix and not fits(folder, parent, prefix + suffix):
                    prefix = prefix[:-1]
                chosen = prefix + suffix
            aliases[chosen] = name
        paths[folder] = path_of(parent, chosen)
        used.add(_comparable(paths[folder]))
    return paths, aliases


def _comparable(name: str) -> str:
    """Return a key under which names are equal if a file system that ignores case and normalization would confuse them."""
    return unicodedata.normalize("NFC", name).casefold()
