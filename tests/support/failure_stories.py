"""What users do to one table at three sites around a failure, and which rows each site may therefore end with.

The checks know nothing of versions or records. Users change only rows whose latest value their site shows, so no story has a
conflict.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from deltalake import DeltaTable

from tests.support.schemas import Schema
from tests.support.table_sync import FEED

FIRST_ROWS = 10
SECRET = "s3cr3t"
"""The value of the local column in the first rows of a table that `has_list`."""


@dataclass
class Row:
    """The `values` that one ID has had, each with the host that wrote it. None stands for no row.

    Attributes:
        kept: The position of the earliest value with which it may end.
        received: That of the latest value that a site other than its writer has shown.
    """

    values: list[tuple[str | None, str]]
    kept: int
    received: int = 0

    def positions(self, value: str | None) -> list[int]:
        return [position for position, (each, _) in enumerate(self.values) if each == value]


@dataclass(eq=False)
class FailureStory:
    """One table at all sites. Its copies `may_part` for a while once a restored site has sent a second history."""

    table: str
    has_key: bool
    has_feed: bool
    has_list: bool
    rows: dict[int, Row] = field(default_factory=dict)
    problems: dict[str, str | None] = field(default_factory=dict)
    events: int = 0
    may_part: bool = False
    log: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def create(self, site: Schema) -> None:
        properties = (FEED if self.has_feed else {}) | ({"pfspark.key": "id"} if self.has_key else {})
        local = f", '{SECRET}' AS note" if self.has_list else ""
        site[self.table].create(f"SELECT int(id), 'first' AS v{local} FROM range(0, {FIRST_ROWS}, 1, 1)", properties)
        self.rows = {id: Row([(None, site.host), ("first", site.host)], kept=1) for id in range(FIRST_ROWS)}

    def read(self, site: Schema) -> list[tuple[int, str]]:
        if not ((path := site.path / self.table) / "_delta_log").exists():
            return []
        columns = DeltaTable(path).to_pyarrow_table(engine="datafusion").to_pydict()
        return sorted(zip(columns["id"], columns["v"], strict=True))

    def play(self, site: Schema) -> None:
        """In one statement, insert a row, delete one that an earlier event has written, and update some others."""
        self.events += 1
        value, shown = f"event {self.events}", dict(self.read(site))
        current = [id for id, row in self.rows.items() if row.kept == len(row.values) - 1 and shown.get(id) == row.values[-1][0]]
        present = sorted((id for id in current if id in shown), key=lambda id: (-len(self.rows[id].values), id))
        changes = (
            {100 + self.events: value} | dict.fromkeys(present[:1]) | dict.fromkeys([*present[1:2], *present[2:][-2:]], value)
        )
        source = ", ".join(f"({id}, {repr(each) if each else 'NULL'})" for id, each in changes.items())
        site.sites.spark.sql(  # the site's lake may be unreachable
            f"MERGE INTO delta.`{site.path / self.table}` AS t "
            f"USING (SELECT * FROM VALUES {source} AS rows(id, v)) AS s ON t.id = s.id "
            "WHEN MATCHED AND s.v IS NULL THEN DELETE WHEN MATCHED THEN UPDATE SET v = s.v "
            "WHEN NOT MATCHED THEN INSERT (id, v) VALUES (s.id, s.v)"
        )
        for id, each in changes.items():
            row = self.rows.setdefault(id, Row([(None, site.host)], kept=0))
            row.values.append((each, site.host))
            row.kept += 1
        self.log.append(f"{site.host}: {changes}")

    def note_restored_machine(self, site: Schema) -> None:
        """Allow the loss of the changes that no other site has shown, and that the machine no longer has."""
        shown = dict(self.read(site))
        for id, row in self.rows.items():
            while row.kept > row.received and row.values[row.kept][1] == site.host and row.values[row.kept][0] != shown.get(id):
                row.kept -= 1

    def note_call(self, site: Schema, result: dict | None) -> bool:
        """Return whether a call has changed anything, or has another problem."""
        counts = {name: count for name, count in (result or {}).items() if count and name != "problem"}
        earlier, problem = self.problems.get(site.host), (result or {}).get("problem")
        self.problems[site.host], shown = problem, dict(self.read(site))
        self.log.append(f"{site.host}: call {counts or ''} {(problem or '').partition(self.table)[2][:200]}")
        if "differs" in (problem or "") and not self.may_part:
            self.fail(f"{site.host} reports a difference.")
        # Without a key, an update can arrive before the one that it follows, so only rest rules out two values of one ID.
        if len({*self.read(site)}) < len(self.read(site)):
            self.fail(f"{site.host} has doubled rows: {self.read(site)}")
        for id, row in self.rows.items():
            positions = row.positions(shown.get(id)) if id in shown or (row.values[row.received][0] and shown) else []
            row.received = max([row.received, *(each for each in positions if row.values[each][1] != site.host)])
        return bool(counts) or problem != earlier

    def check_arrival(self, site: Schema, other: Schema) -> None:
        """Check the claim of `tables wait` that another site has this site's changes."""
        ours, theirs = dict(self.read(site)), dict(self.read(other))
        for id, row in self.rows.items():
            if min(row.positions(ours.get(id))) > max(row.positions(theirs.get(id))):
                self.fail(f"A wait at {site.host} has succeeded, but {other.host} has {theirs.get(id)} for {id}.")

    def check_rest(self, sites: list[Schema]) -> None:
        if any(self.problems.values()):
            self.fail(f"Problems remain: {self.problems}")
        if any(self.read(each) != self.read(sites[0]) for each in sites):
            self.fail(f"The tables differ: { {each.host: self.read(each) for each in sites} }")
        if len(shown := dict(self.read(sites[0]))) < len(self.read(sites[0])):
            self.fail(f"Rows are doubled: {self.read(sites[0])}")
        for id, row in self.rows.items():
            if max(row.positions(shown.get(id))) < row.kept:
                self.fail(f"Row {id} is {shown.get(id)} instead of {row.values[row.kept][0]}.")
        if conflicts := sites[0][self.table].conflicts():
            self.fail(f"Rows that one site has changed are conflicts: {conflicts}")

    def check_local_values(self, source: Schema) -> None:
        notes = source[self.table].values("note")
        if lost := [id for id, note in notes.items() if id < FIRST_ROWS and note != SECRET]:
            self.fail(f"The rows {lost} have lost their local values.")

    def fail(self, message: str) -> None:
        self.failures.append(message), self.log.append(f"FAILED: {message}")

    def report(self) -> str:
        kind = f"{'with' if self.has_key else 'without'} a key, {'with' if self.has_feed else 'without'} a feed"
        return "\n    ".join([f"{self.table}, {kind}:", *self.log])
