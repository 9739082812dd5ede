"""Read the folders and items of a PST file."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import lru_cache

from pfspark.errors import MailError
from pfspark.mail.files import RawMessage, extracted_message
from pfspark.mail.outlook.checksums import has_wrong_checksum
from pfspark.mail.outlook.conversion import convert, is_user_item
from pfspark.mail.outlook.items import ConversionError, Tag
from pfspark.mail.outlook.libpff import DAMAGED, File, Handle, Node
from pfspark.mail.outlook.properties import Properties

_NODE_TYPE, _FOLDER, _SEARCH_FOLDER, _MESSAGE = 0x1F, 2, 3, 4
_MAX_DEPTH = 200
_ORPHANS = ("Orphaned items",)


def open_archive(path: str) -> Archive:
    """Open a PST file, or return it from a one-entry cache.

    Opening reads the whole index, and an import calls this function once per folder.
    """
    status = os.stat(path)
    try:
        # A forked process must not share its parent's file offset.
        return _cached(path, (os.getpid(), status.st_ino, status.st_size, status.st_ctime_ns))
    except ConversionError as error:
        raise MailError(f"File {path!r} cannot be opened: {error}.") from error


@lru_cache(maxsize=1)
def _cached(path: str, _version: tuple[int, ...]) -> Archive:
    return Archive(path)


@dataclass
class _Folder:
    """The contents of the folder at one path. Sibling folders with the same name are merged into one."""

    identifiers: list[int] = field(default_factory=list)
    orphans: list[int] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)


class Archive:
    """A PST file, with folder paths relative to the top folder that Outlook shows."""

    def __init__(self, path: str) -> None:
        self._path, self._file = path, File(path)
        self.folders: dict[tuple[str, ...], _Folder] = {(): _Folder()}
        self._visited: set[int] = set()
        with self._file.open("file_get_message_store") as store:
            self._top = int.from_bytes(Properties(store.get, []).binary(Tag.TOP_FOLDER)[-4:], "little")
        with self._file.open("file_get_root_folder") as root:
            self._visit(root, (), visible=not self._top)
        self._find_orphans()

    def read(self, path: tuple[str, ...]) -> Iterator[RawMessage]:
        """Yield the items of a folder, and then the problems of the folder itself."""
        for position, entry in enumerate(self._entries(self.folders[path])):
            if isinstance(entry, str):
                yield extracted_message(position, None, entry)
                continue
            try:
                with entry as item:
                    converted = convert(item, position)
            except ConversionError as error:
                converted = extracted_message(position, None, f"item {position + 1} cannot be read: {error}")
            yield converted

    def _entries(self, folder: _Folder) -> Iterator[AbstractContextManager[Node] | str]:
        for identifier in folder.identifiers:
            try:
                with self._file.open("file_get_item_by_identifier", identifier) as node:
                    found = node.number("folder_get_number_of_sub_messages")
                    yield from _messages(node)
                    if found < (declared := Properties(node.get, []).integer(Tag.CONTENT_COUNT)):
                        yield f"only {found} of the folder's {declared} items were found: {DAMAGED}"
            except ConversionError as error:
                yield f"the folder's items cannot be listed: {error}"
        for index in folder.orphans:
            yield self._file.open("file_get_orphan_item_by_index", index)
        yield from folder.problems
        # Damage to the file as a whole is reported once, with the top folder.
        if folder is self.folders[()] and (self._file.is_damaged() or has_wrong_checksum(self._path)):
            yield f"items in any folder may be altered or missing: {DAMAGED}"

    def _add(self, path: tuple[str, ...]) -> _Folder:
        for length in range(len(path) + 1):
            self.folders.setdefault(path[:length], _Folder())
        return self.folders[path]

    def _visit(self, node: Node, path: tuple[str, ...], *, visible: bool) -> None:
        identifier = node.number("item_get_identifier")
        if identifier & _NODE_TYPE == _SEARCH_FOLDER:  # its items are stored in other folders
            return
        if identifier in self._visited or len(path) > _MAX_DEPTH:
            raise ConversionError(f"it is listed twice or nested more than {_MAX_DEPTH} deep")
        self._visited.add(identifier)
        if identifier == self._top:
            path, visible = (), True
        if visible or _may_contain_user_items(node):
            self._add(path).identifiers.append(identifier)
        for index in range(node.number("folder_get_number_of_sub_folders")):
            problems: list[str] = []
            try:
                with node.open("folder_get_sub_folder", index) as child:
                    name = Properties(child.get, problems).text(Tag.DISPLAY_NAME) or "Unnamed"
                    self._visit(child, (*path, name), visible=visible)
            except ConversionError as error:
                problems.append(str(error))
            for problem in problems:
                self._add(path).problems.append(f"subfolder {index + 1} cannot be read completely: {problem}")

    def _find_orphans(self) -> None:
        for index in range(self._file.number("file_get_number_of_orphan_items")):
            try:
                with self._file.open("file_get_orphan_item_by_index", index) as node:
                    kind = node.number("item_get_identifier") & _NODE_TYPE
                if kind == _MESSAGE:
                    self._add(_ORPHANS).orphans.append(index)
                elif kind == _FOLDER:
                    raise ConversionError(DAMAGED)
            except ConversionError as error:
                self.folders[()].problems.append(f"a folder or item without a parent cannot be read: {error}")


def _messages(folder: Handle) -> Iterator[AbstractContextManager[Node]]:
    for index in range(folder.number("folder_get_number_of_sub_messages")):
        yield folder.open("folder_get_sub_message", index)


def _may_contain_user_items(folder: Node) -> bool:
    """Return whether a hidden folder may contain users' items, as Recoverable Items does, rather than only Outlook's own data."""
    try:
        for message in _messages(folder):
            with message as item:
                if is_user_item(item):
                    return True
    except ConversionError:
        return True  # reading the folder reports the damage
    return False
