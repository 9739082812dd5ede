"""Write folders as directories, and their items as files."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from pfspark.documents.names import file_names, unescape_item_name
from pfspark.mail.staging import staged, write_errors, write_private
from pfspark.mail.trees import TreeFolder


class Document(NamedTuple):
    """A version to export. `identifier` is the item ID or, if the version lost a conflict, its own number.

    `mtime_ns` is the item property of that name or, if the version has none, the time of its edit.
    """

    folder: str
    name: str
    identifier: str
    is_loser: bool
    mtime_ns: int
    body: bytes | Iterable[bytes]
    is_executable: bool = False


def write_documents(folders: Mapping[str, TreeFolder], documents: Iterable[Document], target: str | os.PathLike[str]) -> int:
    """Write a tree to a new or empty directory, and return the number of files.

    The file system decides which names are equal, so names that differ by case stay unchanged wherever it can hold both.

    Args:
        folders: The folders by ID, parents first.
        documents: The files. Of those with equal names, the first gets no suffix.
        target: Directory for the root folder.

    Raises:
        MailError: If the target cannot be written. No partial tree remains.
    """
    with staged(target) as stage:

        def create(parent: str, names: Iterator[bytes], make: Callable[[Path], None]) -> str:
            while True:
                relative = os.path.join(parent, os.fsdecode(next(names)))
                with write_errors(Path(target, relative)), suppress(FileExistsError):
                    make(stage / relative)
                    return relative

        paths: dict[str, str] = {}
        for folder, (parent, name) in folders.items():
            names = file_names(name, folder, is_directory=True)
            paths[folder] = "" if parent is None else create(paths[parent], names, partial(Path.mkdir, mode=0o700))
        count = 0
        for each in documents:
            names = file_names(unescape_item_name(each.name), each.identifier, is_loser=each.is_loser)
            create(paths[each.folder], names, partial(_write, each))
            count += 1
    return count


def _write(document: Document, path: Path) -> None:
    write_private(path, document.body, is_executable=document.is_executable)
    os.utime(path, ns=(document.mtime_ns, document.mtime_ns))
