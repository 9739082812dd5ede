"""One step of a repair plan."""

from __future__ import annotations

import shlex
from dataclasses import asdict, dataclass
from typing import Any


@dataclass(frozen=True)
class Remedy:
    """A repair: its action (`what`), the table, file, body, round or store (`target`), a description (`says`) and its command.

    If it `may_lose_data`, the command line applies it only with `--yes`.
    """

    what: str
    target: str
    says: str
    command: str
    org: str | None = None
    may_lose_data: bool = False

    def to_record(self) -> dict[str, Any]:
        """Return the repair as a JSON record."""
        return {"kind": "remedy", **asdict(self)}


def repair_command(where: str, *, may_lose_data: bool = False) -> str:
    """Return the command that applies a repair to the lake at `where`."""
    return shlex.join(("pfspark", "audit", "--repair", *["--yes"] * may_lose_data, "--lake", where))
