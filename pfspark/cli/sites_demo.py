"""`pfspark demo --sites`: a narrated example in which one of three lakes is deleted and rebuilt from its peers."""

from __future__ import annotations

import shlex
import shutil
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pfspark.cli.output import screen
from pfspark.cli.output.narrator import Narrator
from pfspark.config.resources import conf_folder
from pfspark.errors import LakeError, UsageError, ViolationError
from pfspark.lake import Lake
from pfspark.lake.rounds import round_records
from pfspark.model.output_schemas import JsonRecord
from pfspark.storage import locations

FOLDER = "/Launch"
STORES = {"redmond": "PFS1", "paris": "PFS2", "tokyo": "PFS3"}
"""The store of each host."""
START = datetime(2026, 1, 6, 9, tzinfo=UTC)
STEP = timedelta(minutes=15)
"""The time between rounds."""
MAX_STEPS = 20
"""The limit for the rebuild, which needs fewer than half as many."""
ORGANIZATION = f"""\
name = "Tern"
profile = "modern"
start = {START.isoformat()}

[hosts]
redmond = {{ lake = "redmond" }}
paris = {{ lake = "paris" }}
tokyo = {{ lake = "tokyo" }}

[stores]
PFS1 = {{ site = "Redmond", host = "redmond" }}
PFS2 = {{ site = "Paris", host = "paris" }}
PFS3 = {{ site = "Tokyo", host = "tokyo" }}

[[links]]
sites = ["Redmond", "Paris"]
cost = 10
[[links]]
sites = ["Redmond", "Tokyo"]
cost = 20
[[links]]
sites = ["Paris", "Tokyo"]
cost = 20

[folders."{FOLDER}"]
replicas = ["PFS1", "PFS2", "PFS3"]
"""


def run(where: str, *, json: bool) -> None:
    """Run the demo in a new directory.

    Raises:
        UsageError: If `where` is a URL.
        LakeError: If the directory exists or cannot be created.
        ViolationError: If an export differs from the imported mail.
    """
    started, directory = time.monotonic(), _create_directory(where)
    narrator = Narrator({store: host.title() for host, store in STORES.items()}, narrate=not json)
    narrator.panel(
        "pfspark demo --sites",
        "Redmond, Paris and Tokyo each run one store in a lake of their own. There is no server: a lake pulls messages and mail "
        "from the tables of its peers.",
        "",
        "This demo imports a day of email in Redmond, deletes that lake, and gets every byte back. It runs real replication "
        f"rounds on Delta tables in {directory} and skips the time between them.",
    )
    screen.note(("starting Spark …", "dim"))
    with ExitStack() as open_lakes:
        walkthrough = _Walkthrough(directory, open_lakes, narrator)
        walkthrough.import_emails()
        walkthrough.replicate()
        walkthrough.delete_lake()
        walkthrough.rejoin()
        walkthrough.verify()
    redmond, tokyo = (shlex.quote(str(directory / host)) for host in ("redmond", "tokyo"))
    narrator.next_steps(
        f"Redmond is rebuilt, and no email was lost. The demo took {time.monotonic() - started:.0f} seconds. Try next:",
        f"pfspark host list --lake {redmond}",
        f"pfspark items --store PFS3 --lake {tokyo}",
        "pfspark docs hosts",
    )


def _create_directory(where: str) -> Path:
    """Create the demo's directory. It must be new, because the demo deletes a lake in it."""
    if (path := locations.as_directory(where)) is None:
        raise UsageError(f"Cannot run the demo with --sites at {where}. Pass a local directory as --lake.")
    try:
        path.mkdir(parents=True)
    except OSError as error:
        raise LakeError(f"Cannot create {path}: {error.strerror}. Pass a new directory as --lake.") from None
    return path


class _Walkthrough:
    """The steps of the demo. The hosts share one simulated clock."""

    def __init__(self, directory: Path, open_lakes: ExitStack, narrator: Narrator) -> None:
        self._directory = directory
        self._open_lakes = open_lakes
        self._narrator = narrator
        self._file = directory / "org.toml"
        self._mbox = conf_folder() / "demo.mbox"
        self._lakes: dict[str, Lake] = {}
        self._now = START

    def import_emails(self) -> None:
        self._narrator.chapter(
            "1. Create three lakes and import email",
            f"Each lake is created from {self._file}. Redmond creates {FOLDER}, imports the email and runs a round. The "
            "messages stay in its own tables, because lakes never write to each other.",
        )
        self._file.write_text(ORGANIZATION, encoding="utf-8")
        for host in STORES:
            self._create(host)
        counts = self._lakes["redmond"].import_mail(self._mbox, "PFS1", FOLDER, at=self._now)
        self._narrator.print_import(counts, "PFS1", self._now)
        self._now += STEP
        self._round("redmond")

    def replicate(self) -> None:
        self._narrator.chapter(
            "2. Replicate",
            "Paris and Tokyo each run a round. They pull Redmond's messages, copy the bodies and verify each against its hash. "
            "There are now three physical copies.",
        )
        self._round("paris")
        self._round("tokyo")
        self._print_replicas()

    def delete_lake(self) -> None:
        self._narrator.chapter(
            "3. Lose Redmond and export in Tokyo",
            "The lake into which the email was imported is deleted, with all its tables. Tokyo still has every email.",
        )
        self._lakes.pop("redmond").close()
        shutil.rmtree(self._directory / "redmond")
        self._narrator.remark(f"Deleted {self._directory / 'redmond'}")
        self._export("tokyo")

    def rejoin(self) -> None:
        self._narrator.chapter(
            "4. Rebuild Redmond",
            "An empty lake rejoins under the same name, as with `pfspark init --rejoin`. Redmond and Paris then take turns. PFS1 "
            "backfills the hierarchy. It then asks what its peers hold of the email, and requests that at once. Status messages "
            "are not shown.",
        )
        self._create("redmond", rejoin=True)
        for _ in range(MAX_STEPS):
            self._now += STEP
            if STORES["paris"] in self._round("redmond"):
                self._round("paris")
            elif any(record["applied"] for record in self._replicas("redmond")):
                return

    def verify(self) -> None:
        self._narrator.chapter("5. Verify the new lake", "Redmond has its own copy again, and exports it.")
        self._print_replicas()
        self._export("redmond")

    def _create(self, host: str, *, rejoin: bool = False) -> None:
        lake = self._lakes[host] = self._open_lakes.enter_context(Lake.create((self._directory / host).absolute()))
        lake.apply(self._file, host=host, rejoin=rejoin, at=self._now)

    def _round(self, host: str) -> set[str]:
        """Run a round at a host, print the messages that its store sent, and return their recipients."""
        lake = self._lakes[host]
        records = round_records(lake._context, lake.round(self._now))
        sent = [each for each in records if each["kind"] == "message" and each["from"] == STORES[host]]
        self._narrator.print_transfers(sent)
        return {store for message in sent for store in message["to"]}

    def _replicas(self, host: str) -> list[JsonRecord]:
        return [record for record in self._lakes[host].lines("state") if record["folder"] == FOLDER]

    def _print_replicas(self) -> None:
        self._narrator.print_state([record for host in STORES for record in self._replicas(host)], f"{FOLDER} in each lake")

    def _export(self, host: str) -> None:
        target, imported = self._directory / f"{host}.mbox", self._mbox.read_bytes()
        mails = self._lakes[host].export_mail(STORES[host], FOLDER, target)
        if target.read_bytes() != imported:
            raise ViolationError(f"{target} differs from the imported {self._mbox}. Please report this as a pfspark bug.")
        self._narrator.print_export(mails, target, len(imported))
