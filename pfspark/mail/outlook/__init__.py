"""Convert Outlook PST and MSG files to MIME."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from importlib.util import find_spec

from pfspark.errors import MailError
from pfspark.mail.files import RawMessage

Path = str | bytes | os.PathLike[str]


def pst_folders(path: Path) -> list[tuple[str, ...]]:
    """List the folders of a PST file, parents first. The first is `()`, the top folder, which can contain items too.

    Raises:
        MailError: If the file cannot be opened or the `outlook` extra is not installed.
    """
    name = _validate(path)
    from pfspark.mail.outlook.pst import open_archive

    return list(open_archive(name).folders)


def read_pst(path: Path, folder: tuple[str, ...]) -> Iterator[RawMessage]:
    """Convert the items that are directly in one folder of a PST file, one at a time.

    Raises:
        MailError: If the file cannot be opened, the folder does not exist, or the `outlook` extra is not installed.
    """
    name = _validate(path)
    from pfspark.mail.outlook.pst import open_archive

    archive = open_archive(name)
    if folder not in archive.folders:
        raise MailError(f"File {name!r} has no folder {'/'.join(folder)!r}. If the file has changed, run the import again.")
    return archive.read(folder)


def read_msg(path: Path) -> RawMessage:
    """Convert an MSG file. Damage is reported in the result.

    Raises:
        MailError: If the path is not a readable file or the `outlook` extra is not installed.
    """
    name = _validate(path)
    from pfspark.mail.outlook.msg import read

    return read(name)


def _validate(path: Path) -> str:
    name = os.fsdecode(path)
    if not all(map(find_spec, ("olefile", "oxmsg", "pypff"))):
        raise MailError(
            f"Reading {name!r} requires the `outlook` extra. Run `pip install '.[outlook]'` in a clone of the repository."
        )
    try:
        if not stat.S_ISREG(os.lstat(name).st_mode):
            raise MailError(f"Path {name!r} is not a regular file. Specify the file itself; links are not followed.")
        os.close(os.open(name, os.O_RDONLY))
    except OSError as error:
        raise MailError(f"File {name!r} cannot be read: {error.strerror}. Check the path and its permissions.") from error
    return name
