"""Fill an export directory so that a failure leaves no partial result."""

from __future__ import annotations

import errno
import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from pfspark.config.file_modes import restrict_or_warn
from pfspark.errors import MailError

_REMEDY = "Choose a new or empty directory that is writable and has enough free space."


@contextmanager
def staged(target: str | os.PathLike[str]) -> Iterator[Path]:
    """Yield a private staging directory whose entries move to the target on success.

    It is created inside the target, because the target can be a mount point or have a read-only parent.

    Raises:
        MailError: If the target is a link, is not empty or cannot be written.
    """
    root = Path(os.path.abspath(target))
    with ExitStack() as rollback:
        with write_errors(root):
            if not os.path.lexists(root):
                root.mkdir(mode=0o700, parents=True)
                rollback.callback(_remove_if_empty, root)
            if root.is_symlink():
                raise OSError(errno.ELOOP, "It is a symbolic link")
            _expect_entries(root, [])
            restrict_or_warn(root)  # names are data too
            stage = Path(tempfile.mkdtemp(prefix=".", suffix=".half", dir=root))
            rollback.callback(shutil.rmtree, stage, ignore_errors=True)
        yield stage
        with write_errors(root):
            _expect_entries(root, [stage.name])
            for name in os.listdir(stage):
                os.rename(stage / name, root / name)
                rollback.callback(os.rename, root / name, stage / name)
            stage.rmdir()
        rollback.pop_all()


def write_private(path: Path, content: bytes | Iterable[bytes], *, is_executable: bool = False) -> None:
    """Create a file that only its owner can read."""
    with open(path, "xb", opener=lambda name, flags: os.open(name, flags, 0o700 if is_executable else 0o600)) as file:
        file.writelines([content] if isinstance(content, bytes) else content)


@contextmanager
def write_errors(target: str | os.PathLike[str], remedy: str = _REMEDY) -> Iterator[None]:
    """Convert errors in the block to a MailError about the target.

    Do not read input rows inside the block, or their errors would be blamed on the target.
    """
    try:
        yield
    except (OSError, ValueError) as error:
        cause = error.strerror if isinstance(error, OSError) and error.strerror else error
        raise MailError(f"The export to {os.fspath(target)!r} failed: {cause}. {remedy}") from error


def _expect_entries(directory: Path, names: list[str]) -> None:
    if os.listdir(directory) != names:
        raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY))


def _remove_if_empty(directory: Path) -> None:
    with suppress(OSError):
        directory.rmdir()
