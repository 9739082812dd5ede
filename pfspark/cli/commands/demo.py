"""`pfspark demo`: a narrated example in which a gap is detected and backfilled."""

from __future__ import annotations

import os
import shlex
import tempfile
import time
from collections.abc import Iterable
from datetime import UTC, datetime
from itertools import chain, count
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pfspark.cli import options
from pfspark.cli.output import screen
from pfspark.cli.output.narrator import Narrator
from pfspark.errors import ViolationError

if TYPE_CHECKING:
    from pfspark.lake import Lake
    from pfspark.replication.round_result import RoundResult

commands = typer.Typer()

ORG = "Tern"
FOLDER = "/Launch"
SITES = {"PFS1": "Redmond", "PFS2": "Redmond", "PFS3": "Paris"}
MONDAY, TUESDAY = datetime(2026, 1, 5, tzinfo=UTC), datetime(2026, 1, 6, tzinfo=UTC)
DAY, EVENING, NIGHT = slice(0, 14), slice(14, 23), slice(23, None)
"""The emails of `conf/demo.mbox`, split by the time of day at which they were written."""


@commands.command(rich_help_panel="Getting started")
def demo(
    lake: options.LakeName = None,
    json: options.Json = False,
    sites: Annotated[
        bool,
        typer.Option("--sites", help="Replicate among three lakes, delete one and rebuild it. --lake names their directory."),
    ] = False,
) -> None:
    """Replicate a mail folder across three stores and recover from an outage."""
    if sites:
        from pfspark.cli import sites_demo

        sites_demo.run(_unused_name(lake or "demo-sites"), json=json)
        return
    started = time.monotonic()
    where = _unused_name(lake or "demo-lake")
    narrator = Narrator(SITES, narrate=not json)
    narrator.panel(
        "pfspark demo",
        "Three stores replicate one mail folder: PFS1 and PFS2 in Redmond, and PFS3 in Paris. Every store accepts writes.",
        "",
        "This demo imports a day of email, briefly disconnects Paris, and shows how it catches up. It runs real "
        f"replication rounds on Delta tables in {where} and skips the time between them.",
    )
    screen.note(("starting Spark …", "dim"))
    from pfspark.lake import Lake
    from pfspark.spark.runtime import temp_dirs

    with Lake.create(where) as created, tempfile.TemporaryDirectory(dir=temp_dirs.create_temp_dir()) as folder:
        walkthrough = _Walkthrough(created, Path(folder), narrator)
        walkthrough.create_folder()
        walkthrough.import_emails()
        walkthrough.disconnect()
        walkthrough.detect_gap()
        walkthrough.backfill()
        walkthrough.query_past_round()
    name = shlex.quote(where)
    narrator.next_steps(
        f"All replicas are in sync. The demo took {time.monotonic() - started:.0f} seconds. Try next:",
        f"pfspark state --as-of {walkthrough.last_disconnected_round} --lake {name}",
        f"pfspark items --store PFS3 --lake {name}",
        f"pfspark export paris.mbox --store PFS3 --folder {FOLDER} --lake {name}",
    )


class _Walkthrough:
    """The steps of the demo."""

    def __init__(self, lake: Lake, folder: Path, narrator: Narrator) -> None:
        from pfspark.config.resources import conf_folder
        from pfspark.mail.files import split_mbox
        from pfspark.mail.writing import Message

        self._lake = lake
        self._folder = folder
        self._narrator = narrator
        self._mails = [Message("", each.envelope, each.raw or b"") for each in split_mbox(conf_folder() / "demo.mbox")]
        self._last_round = 0
        self.last_disconnected_round = 0
        """The last round before Paris reconnected."""

    def create_folder(self) -> None:
        self._lake.organization(ORG, "exchange_2007", start=_at(MONDAY, 23))
        for name, site in SITES.items():
            self._lake.store(name, site, org=ORG)
        self._lake.link("Redmond", "Paris", cost=10, org=ORG)
        self._lake.folder_create("PFS1", FOLDER, list(SITES), org=ORG, at=_at(MONDAY, 23))
        self._narrator.chapter(
            "1. Create a folder",
            f"PFS1 creates {FOLDER}. The folder hierarchy replicates as a special folder with ID 1-1. When a store gains a "
            "replica, it sends a status request to the other replicas.",
        )
        self._run(_at(MONDAY, 23))

    def import_emails(self) -> None:
        self._narrator.chapter(
            "2. Import email",
            "Email is imported at PFS1, then at PFS2. Each email gets its store's next change number. Every 15 minutes, "
            "each store broadcasts its new changes.",
        )
        self._import("PFS1", DAY, _at(MONDAY, 23, 5))
        self._run(_at(MONDAY, 23, 15))
        self._import("PFS2", EVENING, _at(MONDAY, 23, 20))
        self._run(_at(MONDAY, 23, 30))
        self._compare()

    def disconnect(self) -> None:
        self._narrator.chapter(
            "3. Disconnect Paris",
            "The connection fails while PFS2's changes are in flight. PFS1 receives them, but PFS3 does not. Messages are "
            "not acknowledged, so the loss goes unnoticed. PFS2 then imports and sends one more email.",
        )
        self._import("PFS2", NIGHT, _at(MONDAY, 23, 40))
        self._run(_at(MONDAY, 23, 45), disconnected=["PFS3"])
        self._compare()
        self.last_disconnected_round = self._last_round

    def detect_gap(self) -> None:
        self._narrator.chapter(
            "4. Reconnect and detect the gap",
            "The last email reaches PFS3 with the set of changes that PFS2 holds. PFS3 records the missing ones in its "
            "backfill array. It waits before requesting them, because they may still be in flight.",
        )
        self._run(_at(TUESDAY, 0))
        self._narrator.print_records(self._lake.lines("gaps", org=ORG))

    def backfill(self) -> None:
        self._narrator.chapter(
            "5. Backfill the missing changes",
            "No store in Paris has the changes, so PFS3 waits 12 hours, as Exchange 2007 does. It then sends a backfill "
            "request to the best source, which returns exactly the missing changes.",
        )
        self._run(_at(TUESDAY, 12, 30))
        if not self._compare():
            raise ViolationError("The replicas are not in sync after the demo. Please report this as a pfspark bug.")

    def query_past_round(self) -> None:
        self._narrator.chapter(
            "6. Query a past round",
            f"The tables keep their history. As of round {self.last_disconnected_round}, before it reconnected, PFS3 held:",
        )
        records = self._lake.lines("state", self.last_disconnected_round, org=ORG)
        self._narrator.print_state([record for record in records if (record["store"], record["folder"]) == ("PFS3", FOLDER)])

    def _import(self, store: str, part: slice, at: datetime) -> None:
        from pfspark.mail.writing import write_mbox

        file = self._folder / f"{part.start}.mbox"
        write_mbox(self._mails[part], file)
        counts = self._lake.import_mail(file, store, FOLDER, org=ORG, at=at)
        self._narrator.print_import(counts, store, at)

    def _run(self, until: datetime, disconnected: Iterable[str] = ()) -> None:
        self._lake.run(until, progress=self._on_round, disconnected=disconnected)

    def _on_round(self, result: RoundResult) -> None:
        from pfspark.lake.rounds import round_records

        self._narrator.print_records(round_records(self._lake._context, result))
        self._last_round = result.round or self._last_round

    def _compare(self) -> bool:
        """Print each store's applied CNSet for the folder, and return whether the replicas are in sync."""
        records = [record for record in self._lake.lines("state", org=ORG) if record["folder"] == FOLDER]
        in_sync = len(records) == len(SITES) and len({record["applied"] for record in records}) == 1
        self._narrator.print_state(records, f"{FOLDER} is " + ("in sync" if in_sync else "not in sync"))
        return in_sync


def _unused_name(lake: str) -> str:
    """Return the first of `lake`, `lake-2`, `lake-3`, … that does not exist."""
    names = chain([lake], (f"{lake}-{n}" for n in count(2)))
    return next(name for name in names if not os.path.lexists(name))


def _at(day: datetime, hour: int, minute: int = 0) -> datetime:
    return day.replace(hour=hour, minute=minute)
