"""Read mail files into rows, and write rows to mail files.

**Messages are stored unchanged.** Each entry of an mbox has two parts:

- `raw` is the message as the file has it, including any `>From ` quoting;
- `envelope` is the `From ` line followed by the closing blank line, if any. It is null for other formats.

An mbox export joins the two and reproduces the file byte for byte. Other exports remove the quoting.

**Every message produces a row.** A message that exceeds a parsing limit or cannot be parsed is stored whole, with a reason
(`mime.Reason`) and any headers that could be extracted. `raw` is null only if the message is unreadable, empty or too large
for a row, or if it is the placeholder that an IMAP server keeps in an mbox.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pfspark.mail.discovery import find
    from pfspark.mail.executors import read, read_batches
    from pfspark.mail.files import Kind, Source, split_mbox
    from pfspark.mail.posts import ENVELOPE, Import, bodies, edits
    from pfspark.mail.processes import read_locally
    from pfspark.mail.writing import write_eml, write_mbox

__all__ = [
    "ENVELOPE", "Import", "Kind", "Source", "bodies", "edits", "find", "read", "read_batches",
    "read_locally", "split_mbox", "write_eml", "write_mbox",
]  # fmt: skip

_EXPORT_MODULES = {
    **dict.fromkeys(("Kind", "Source", "split_mbox"), "files"),
    **dict.fromkeys(("find",), "discovery"),
    **dict.fromkeys(("ENVELOPE", "Import", "bodies", "edits"), "posts"),
    **dict.fromkeys(("read_locally",), "processes"),
    **dict.fromkeys(("write_eml", "write_mbox"), "writing"),
    **dict.fromkeys(("read", "read_batches"), "executors"),
}


def __getattr__(name: str) -> Any:
    """Import an exported name on first use, so that opening a lake does not load the mail parsers."""
    if name in _EXPORT_MODULES:
        return getattr(import_module(f"{__name__}.{_EXPORT_MODULES[name]}"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
