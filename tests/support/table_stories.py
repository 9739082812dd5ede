"""What users do to one replicated table in a short story, and what the calls of `replicate` may therefore do to its rows.

The checks know nothing of versions, records or generations. They see each site's rows before and after each call.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from deltalake import DeltaTable

from pfspark.rules.row_decisions import Wait
from pfspark.sync.control.holds import DELETION_EFFECTS
from tests.support.schemas import Schema
from tests.support.table_sync import FEED

LIMIT = 2
FIRST_ROWS = [(number, "first") for number in range(12)]
BUILT_ID = 100
"""The ID of a row that every rebuild and overwrite writes. A table that has it twice has added two of these together."""
REBUILDS = ("replace", "recreate", "new schema")
LOSS = " with a large loss"
EVENTS = (
    "insert", "update", "mass deletion", "restore", "drop",
    *(kind + loss for kind in ("overwrite", *REBUILDS) for loss in ("", LOSS)),
)  # fmt: skip
COUNTS = ("rows_sent", "rows_written", "deletions_sent", "rows_removed")
Row = tuple[int, str]


def _query(rows: list[Row], more: str = "") -> str:
    return f"SELECT /*+ COALESCE(1) */ id, v {more} FROM VALUES {', '.join(map(str, rows))} AS rows(id, v)"


def _is_large_loss(lost: int, before: int) -> bool:
    return lost > LIMIT and 2 * lost > before


@dataclass(eq=False)
class Story:
    """One table at both sites.

    Attributes:
        rows: The rows at each host, or None if it has no table.
        given_up: The rows that a user has removed from a table, and has not written again.
        once_given_up: Those, and the ones that were written again. Another site may see the removal before the return.
        covered: The rows that a verdict or a refill at each host may discard. They were there when it was given.
        released: The rows whose loss an approval has accepted.
        unapproved: The rows of statements with a large loss that have neither been approved nor been made up for.
        may_return: Whether a verdict or a refill may bring rows back that were given up.
        may_end: Whether an approved drop may have ended the replication.
    """

    table: str
    has_key: bool
    both_write: bool
    first_host: str
    last_verdict: str = "approve"
    rows: dict[str, Counter[Row] | None] = field(default_factory=lambda: {"eu": None, "us": None})
    problems: dict[str, str | None] = field(default_factory=dict)
    given_up: set[Row] = field(default_factory=set)
    once_given_up: set[Row] = field(default_factory=set)
    covered: dict[str, set[Row]] = field(default_factory=lambda: defaultdict(set))
    released: set[Row] = field(default_factory=set)
    unapproved: set[Row] = field(default_factory=set)
    dropped: dict[str, set[Row]] = field(default_factory=lambda: defaultdict(set))
    rebuilt_at: set[str] = field(default_factory=set)
    events: list[str] = field(default_factory=list)
    may_return: bool = False
    may_end: bool = False
    log: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    @property
    def properties(self) -> dict[str, str]:
        return FEED | ({"pfspark.key": "id"} if self.has_key else {})

    def at(self, host: str) -> Counter[Row]:
        return self.rows[host] or Counter()

    def elsewhere(self, host: str) -> Counter[Row]:
        return self.at("us" if host == "eu" else "eu")

    def read(self, site: Schema) -> None:
        path, self.rows[site.host] = site[self.table].path, None
        if (path / "_delta_log").exists():
            columns = DeltaTable(path).to_pyarrow_table(columns=["id", "v"], engine="datafusion").to_pydict()
            self.rows[site.host] = Counter(zip(columns["id"], columns["v"], strict=True))

    def create(self, site: Schema) -> None:
        site[self.table].create(_query(FIRST_ROWS), self.properties)
        self.read(site)

    def play(self, site: Schema, event: str) -> None:
        """Run the statements of an event. Any event on a table that was dropped creates it again."""
        host, before = site.host, {*self.at(site.host)}
        if self.rows[host] is None and event != "drop":
            event = "recreate" + LOSS * event.endswith(LOSS)
        self.events.append(event), self.log.append(f"{host}: {event}")
        self._run(site, event, f"event {len(self.events)}")
        self.read(site)
        after = {*self.at(host)}
        if event == "drop":  # its rows are given up only if it is built again
            self.dropped[host] |= before
            return
        if event.removesuffix(LOSS) in REBUILDS:
            self.rebuilt_at.add(host)
        had = before | self.dropped.pop(host, set())
        self.given_up = (self.given_up - (after - had)) | (had - after)
        self.once_given_up |= self.given_up
        if not _is_large_loss(len(self.elsewhere(host)) - len(after), len(self.elsewhere(host))):
            self.unapproved -= after
        elif event.endswith(LOSS):
            self.unapproved |= after - before - {*FIRST_ROWS}

    def _run(self, site: Schema, event: str, value: str) -> None:
        table, present, kind = site[self.table], sorted(self.at(site.host)), event.removesuffix(LOSS)
        # A second large loss must be large even beside the first.
        kept = FIRST_ROWS[1:] if kind == event else FIRST_ROWS[:3] if len(present) > 6 else []
        built = [*kept, (BUILT_ID, value)]
        if kind == "insert":
            table.sql(f"INSERT INTO $t (id, v) {_query([(BUILT_ID + len(self.events), value)])}")
        elif kind == "update":
            table.sql(f"UPDATE $t SET v = '{value}' WHERE id = {len(self.events)}")
        elif kind == "mass deletion":
            table.sql(f"DELETE FROM $t WHERE id > {3 if len(present) > 6 else 0} AND id < {BUILT_ID}")
        elif kind == "restore":
            table.sql(f"RESTORE TABLE $t TO VERSION AS OF {max(table.version - 1, 0)}")
        elif kind == "overwrite":
            table.sql(f"INSERT OVERWRITE $t (id, v) {_query(built)}")
        elif kind == "new schema":
            writer = table.spark.sql(_query(built, f", 1 AS added_{len(self.events)}")).write.format("delta").mode("overwrite")
            writer.option("overwriteSchema", True).save(str(table.path))
        elif kind == "replace":
            table.create(_query(built), self.properties, verb="CREATE OR REPLACE")
        else:
            if self.rows[site.host] is not None:
                site.drop(self.table)
            if kind == "recreate":
                table.create(_query(built), self.properties)

    def note_verdict(self, host: str, verdict: str) -> None:
        """Note a verdict on what the last call at a host has listed."""
        self.log.append(f"{host}: {verdict}")
        self.covered[host] |= {*self.at(host)}
        self.may_return = True
        problem = self.problems[host] or ""
        is_replacement = "decision about" in problem
        # One list can have both the other site's changes and this site's deletions, and an approval covers all of it.
        approves_deletions = verdict == "approve" and DELETION_EFFECTS[Wait.SEND] in problem
        if is_replacement:  # a rejection sends this table to the other site, whose administrator must give way in the end
            self.last_verdict = "approve"
        if verdict == "approve" and self.rows[host] is None:
            self.may_end = True
            if self.rebuilt_at - {host}:  # that table succeeds the dropped one, as it does if the drop comes first
                self.unapproved -= {*self.elsewhere(host)}
        elif approves_deletions or (verdict == "approve") != is_replacement:  # rejecting a replacement sends this table instead
            self.released |= {*self.elsewhere(host), *FIRST_ROWS} - {*self.at(host)}
            self.unapproved -= {*self.at(host)}

    def note_refill(self, host: str) -> None:
        self.log.append(f"{host}: refill")
        self.covered[host] |= {*self.at(host)}
        self.may_return = True

    def refused_host(self) -> str:
        """Return the host whose problem offers a refill, or else any with a problem."""
        return max(self.problems, key=lambda host: ("--refill" in (self.problems[host] or ""), bool(self.problems[host])))

    def check_call(self, site: Schema, result: dict | None, options: dict) -> bool:
        """Check what a call has done to the table, and return whether it has changed anything or has another problem."""
        host, result = site.host, result or {}
        before, earlier = self.at(host), self.problems.get(host)
        self.read(site)
        after, counts = self.at(host), {name: result[name] for name in COUNTS if result.get(name)}
        self.problems[host] = problem = result.get("problem")
        self.log.append(f"{host}: call {options or ''} {counts or ''} {(problem or '').partition(self.table)[2][:150]}")
        if result.get("differing"):
            self.fail("A verification has found a difference in a sound table.")
        if max(after.values(), default=1) > 1 or sum(id == BUILT_ID for id, _ in after.elements()) > 1:
            self.fail(f"{host} has doubled rows: {sorted(after.elements())}")
        gone = {*before} - {*after} - self.covered[host]
        missing = gone - self.given_up - (self.once_given_up & {*self.elsewhere(host)})
        if lost := missing - self._conflicts(site, missing):
            self.fail(f"{host} has lost {sorted(lost)}, which nobody has given up.")
        if _is_large_loss(len(gone - self.released) - len(after - before), len({*before} - self.released)):
            self.fail(f"{host} has lost most rows without an approval.")
        if leaked := self.unapproved & {*after} - {*before}:
            self.fail(f"{host} has got {sorted(leaked)} from a statement that was not approved.")
        return bool(counts) or before != after or problem != earlier

    def _conflicts(self, site: Schema, rows: set[Row]) -> set[Row]:
        return {each[:2] for each in site[self.table].conflicts()} if rows and self.has_key else set()

    def check_rest(self) -> None:
        """Check that tables without a problem are equal, and have no row that was given up."""
        if any(self.problems.values()):
            return
        has_successor = self.events[-1].removesuffix(LOSS) in REBUILDS
        if self.may_end and not has_successor and None in self.rows.values():
            return
        if self.rows["eu"] != self.rows["us"]:
            self.fail(f"The tables differ without a problem: {self.rows}")
        elif not self.may_return and (returned := self.given_up & {*self.at("eu")} - {*FIRST_ROWS}):
            self.fail(f"{sorted(returned)} has come back.")

    def fail(self, message: str) -> None:
        self.failures.append(message), self.log.append(f"FAILED: {message}")

    def report(self) -> str:
        return "\n    ".join([f"{self.table}, {'with' if self.has_key else 'without'} a key:", *self.log])
