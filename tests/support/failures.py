"""What can happen to the machine of a site that replicates a schema."""

from __future__ import annotations

import os
import shutil
import time
from datetime import timedelta
from pathlib import Path

from pfspark.errors import NotArrivedError
from tests.support.schemas import Schema
from tests.support.table_sync import Copy, forget_logs


class Snapshot:
    """A copy of a site's lake and tables, to which they can return."""

    def __init__(self, site: Schema) -> None:
        self._site, self._lake = site, site.sites.path(site.host)
        site.sites.stop(site.host)
        self._copies = {each: shutil.copytree(each, each.with_name(f"{each.name}.snapshot")) for each in (self._lake, site.path)}

    def restore_lake(self) -> None:
        self._restore(self._lake)

    def restore_machine(self) -> None:
        self._restore(self._lake), self._restore(self._site.path)

    def _restore(self, directory: Path) -> None:
        self._site.sites.stop(self._site.host)
        shutil.rmtree(directory), shutil.copytree(self._copies[directory], directory)
        forget_logs(self._site.sites.spark)


def rejoin(site: Schema, *, keeps_tables: bool = False) -> None:
    site.sites.destroy(site.host), site.sites.init(site.host, rejoin=True)
    if not keeps_tables:
        shutil.rmtree(site.path)


def misdate_last_commit(table: Copy, lead: timedelta = timedelta(days=365)) -> None:
    """Give a table's last commit the times that it would have under a clock that is ahead."""
    file, at = table.path / "_delta_log" / f"{table.version:020}.json", time.time() + lead.total_seconds()
    before, _, after = file.read_text().partition('"timestamp":')
    file.write_text(f'{before}"timestamp":{int(at * 1000)}{after.lstrip("0123456789")}')
    file.with_name(f".{file.name}.crc").unlink()
    os.utime(file, (at, at))
    forget_logs(table.spark)


def arrivals(site: Schema) -> dict[tuple[str, str], str | None]:
    """Return what `tables wait` finds missing right now, by the names of the table and the other site."""
    try:
        records = site.lake.wait_for_tables(at_most=timedelta(0))
    except NotArrivedError as error:
        records = error.records
    return {(each["table"].rpartition("/")[2], each["site"]): each["missing"] for each in records}
