"""What a pass finds before it reads any row: the table's history, the records' state and the folder's change sets."""

from __future__ import annotations

import secrets
from functools import cached_property

from pyspark.sql.types import StructType

from pfspark.errors import RefusedError
from pfspark.query import pending
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.query.lookup import Lookup
from pfspark.query.state.readiness import lags
from pfspark.rules.change_sets import START
from pfspark.sync.records import digest
from pfspark.sync.table import columns, refusals, table_writes
from pfspark.sync.table.columns import Difference
from pfspark.sync.table.manifests import Listing, Manifest
from pfspark.sync.table.records import Records, State, Tally
from pfspark.sync.table.request import Request
from pfspark.sync.table.user_table import LoggedCommit, UserTable

NUMBERS_PER_COMMIT = 1 << 16
"""A version's number is that of its commit, times this. A restored lake that sends a row again therefore repeats a version,
instead of making a newer one. The numbers in between are for passes that send rows which an earlier pass has held back."""
SEARCHED_COMMITS = 1_000
"""How much of its history shows whether a table without records has been synchronized before."""


class Survey:
    """The two sides at the start of a pass. Making one changes nothing, but raises if the pass must be refused.

    Attributes:
        table: The user's table, or None if it does not exist.
        state: The last state that counts, or None in a first pass and after a reset.
        confirmed: That state, if it was only intended and the table's history has confirmed it.
        abandoned: An intended state that it has not confirmed.
        commits: The table's commits since the state, newest first.
        is_continuous: Whether these are all of them.
        writer: The label of this table's versions.
    """

    def __init__(self, request: Request) -> None:
        self.request, store = request, request.store
        self.lookup = store.current()
        self.folder = open_folder(self.lookup, store.org, store.name, store.root, store.root_path)
        self.records = Records(store.tables, self.lookup.evaluator, request.pair)
        self.table = UserTable.open(store.tables.spark, request.name)
        self.confirmed: State | None = None
        self.abandoned: State | None = None
        last = self._last_state()
        self.state = None if request.options.reset else last
        self.commits, self.is_continuous = self._new_commits()
        self.cursors = self.state.cursors if self.state else {}
        self.listing = Listing(self.lookup, store.org, store.name, self.folder, store.root_path, self.cursors)
        self.writer = self._find_writer() or f"{store.name}~{secrets.randbits(48)}"

    def _last_state(self) -> State | None:
        [last, earlier, *_] = *self.records.states, None, None
        if last is None or not last.is_intended:
            return last
        history = self.table.history_from(last.commit.version if last.commit else 0) if self.table else []
        if self.table and (written := next((each for each in history if each.marker == last.marker), None)):
            update = {"is_intended": False, "table_id": self.table.id, "commit": last.commit or written.commit}
            self.confirmed = last.model_copy(update=update)
            return self.confirmed
        self.abandoned = last
        return earlier

    def _new_commits(self) -> tuple[list[LoggedCommit], bool]:
        if self.state is None:
            return self.table.history_from(self.table.commit.version - SEARCHED_COMMITS) if self.table else [], False
        table, last = refusals.require_same_table(self.request, self.table, self.state), self.state.commit
        assert last is not None
        commits = [each for each in table.history_from(last.version) if each.commit.version > last.version]
        refusals.require_all_columns(table, self.state, commits)
        return commits, table.has_commit(last)

    # The table's own versions

    @property
    def source(self) -> str:
        """See `Manifest.source`."""
        return digest(self.request.pair, self.table and self.table.id)

    def _find_writer(self) -> str | None:
        """Return the table's label, unless the folder has versions of it that the table's history lacks."""
        if self.table is None or self.request.options.reset:
            return None
        listed = [each.manifest for each in self.listing.sets]
        writer = (
            self.state.writer if self.state else next((each.writer for each in listed[::-1] if each.source == self.source), None)
        )
        unrecorded = [each for each in listed if each.writer == writer and self._is_ahead(each)]
        return writer if not unrecorded or self.table.may_have_had(unrecorded[-1].commit) else None

    @cached_property
    def own_sets(self) -> list[Manifest]:
        """The complete change sets of this table."""
        return [each for each in self.listing.complete if each.writer == self.writer]

    @cached_property
    def previous(self) -> int:
        """The number up to which the folder has all versions of this table."""
        linked = (each.manifest for each in self.listing.sets if each.is_linked)
        return max((each.number for each in linked if each.writer == self.writer), default=START)

    @cached_property
    def floor(self) -> int:
        """The highest number that this table is known to have used."""
        listed = (each.manifest.number for each in self.listing.sets if each.manifest.writer == self.writer)
        return max((*listed, self.cursors.get(self.writer, START)))

    @property
    def number(self) -> int:
        """The number of a change set that this pass sends."""
        return max(self.table.commit.version * NUMBERS_PER_COMMIT if self.table else 0, self.floor + 1)

    @property
    def must_resend(self) -> bool:
        """Whether the folder has lost versions of this table, for example to an age limit or the restore of a store."""
        return self.request.options.pulls and self.previous < self.floor

    # What the records lack

    @property
    def tally(self) -> Tally:
        """The counts of the records."""
        return self.state.tally if self.state else Tally()

    @cached_property
    def incarnation(self) -> int:
        """That of the store's replica. A folder whose creation is pending will have the first."""
        store = self.request.store
        lives = self.lookup.table("replicas", "life", org=store.org, store=store.name, folder=self.folder)["life"]
        return int(max(lives.to_pylist(), default=1))

    @cached_property
    def user_commits(self) -> list[LoggedCommit]:
        """The commits that may have changed rows, other than the sync's last write."""
        own = self.state and self.state.marker
        return [each for each in self.commits if each.changes_rows and not (own and each.marker == own)]

    @cached_property
    def unrecorded_write(self) -> LoggedCommit | None:
        """The last commit of this sync, if the records know nothing of it."""
        commits = () if self.request.options.reset else self.user_commits
        return next((each for each in commits if (each.marker or "").startswith(self.request.marker_prefix)), None)

    @cached_property
    def is_recovering(self) -> bool:
        """Whether the lake has lost what it knew about this table. See `row_decisions.Mode`."""
        if self.unrecorded_write or self.must_resend:
            return True
        if self.state is None:
            return bool(self.own_sets)
        is_write_in_doubt = self.abandoned is not None and not self.is_continuous
        return is_write_in_doubt or (self.state.incarnation, self.state.writer) != (self.incarnation, self.writer)

    def lag(self) -> str | None:
        """Return why the table's rows cannot be compared with the folder yet, or None if they can."""
        store, has_rows = self.request.store, self.table is not None and (self.table.size > 0 or self.tally.keys > 0)
        if not (has_rows and (self.state is None or self.is_recovering)):
            return None
        behind = lags(self.lookup, store.org, store.name, [self.folder], store.runner.settled_stores)
        return behind[self.folder].describe(store.name, "the folder") if self.folder in behind else None

    # Columns

    @cached_property
    def key(self) -> tuple[str, ...]:
        """The key columns."""
        return refusals.agreed_key(self.request, self.listing.key or (self.state.key if self.state else ()))

    @cached_property
    def folder_schema(self) -> StructType:
        """The columns of the folder's change sets."""
        return self.listing.schema(self.listing.complete)

    @cached_property
    def schema(self) -> StructType:
        """The columns of both sides."""
        if self.table is None:
            return self.folder_schema
        is_new = self.state is None and not (self.is_recovering or self.request.options.reset)
        return refusals.combined_schema(self.request, self.folder_schema, self.table, self.key, is_new=is_new)

    @property
    def must_announce(self) -> bool:
        """Whether a change set is due even if no row has changed."""
        has_new_columns = self.table is not None and self.schema != self.folder_schema
        return self.request.options.pulls and (has_new_columns or self.must_resend)

    @cached_property
    def missing_columns(self) -> list[Difference]:
        """The changes that a push makes to the table's schema."""
        return [*columns.differences(self.table.schema, self.schema)] if self.table and self.request.options.pushes else []

    @cached_property
    def required_statements(self) -> list[str]:
        """The statements without which the push cannot go on."""
        return table_writes.widening_statements(self.table, self.missing_columns) if self.table else []

    @property
    def pushes(self) -> bool:
        """Whether this pass may write the table."""
        return self.request.options.pushes and not self.required_statements

    # The change sets of others

    def _is_ahead(self, manifest: Manifest) -> bool:
        return manifest.number > self.cursors.get(manifest.writer, START)

    @cached_property
    def ready(self) -> list[Manifest]:
        """The change sets that are complete, in order, and not yet in the records."""
        others = (each.manifest for each in self.listing.sets if each.is_ready and each.manifest.writer != self.writer)
        return [*filter(self._is_ahead, others)]

    @cached_property
    def _not_ready(self) -> list[Manifest]:
        """The change sets that lack a batch or follow a gap, unless one that is ready replaces them."""
        reached = self.cursors | {each.writer: each.number for each in sorted(self.ready, key=lambda each: each.number)}
        others = (each.manifest for each in self.listing.sets if each.manifest.writer != self.writer)
        return [each for each in others if each.number > reached.get(each.writer, START)]

    @cached_property
    def past_gaps(self) -> list[Manifest]:
        """The complete change sets that follow changes which no peer can supply."""
        complete = [each for each in self._not_ready if each in self.listing.complete]
        lost = self.listing.stores_with_lost_changes() if complete else set()
        return [each for each in complete if each.store in lost]

    @property
    def waiting(self) -> list[Manifest]:
        """The change sets that must wait for a backfill."""
        return [each for each in self._not_ready if each not in self.past_gaps]

    @property
    def reads_others(self) -> bool:
        """Whether the pass takes in the change sets of other writers. One that cannot write needs them only to pair rows."""
        return self.pushes or self.state is None or self.is_recovering

    @cached_property
    def incoming(self) -> list[Manifest]:
        """The change sets that this pass adds to the records. This table's own are among them after an interruption or a loss."""
        own = [each for each in self.own_sets if self.is_recovering or self._is_ahead(each)]
        past_gaps = (each for each in self.past_gaps if not (self.state and each.id in self.state.past_gaps))
        return [*own, *self.ready, *past_gaps] if self.reads_others else own

    @property
    def has_work(self) -> bool:
        """Whether the pass must compare rows or write anything."""
        if self.state is None or self.confirmed or self.abandoned or self.is_recovering or self.request.is_full:
            return True
        may_release_keys = any(self.tally.waiting.values()) and self.state.options != self.options_digest
        has_table_changed = self.user_commits or not self.is_continuous
        return bool(
            has_table_changed or self.incoming or may_release_keys or self.must_announce or (self.pushes and self.missing_columns)
        )

    @property
    def options_digest(self) -> str:
        """A digest of everything other than rows that decides whether a key must wait."""
        options = self.request.options
        return digest(options.pulls, self.pushes, options.delete, options.max_delete, options.reset)


def open_folder(lookup: Lookup, org: str, store: str, folder: str, path: str) -> str:
    """Return the present ID of a folder, or raise RefusedError unless the store has a replica of it."""
    folder = pending.resolve(lookup, org, folder) if folder.startswith("@") else folder
    view = StoreView(RelatedFolders(lookup, org, store).of_folders([folder]), store)
    if view.path(folder) is None:
        raise RefusedError(f"Folder {path} is deleted or unknown at {store}. Choose another folder.")
    if not view.folders[folder].is_open:
        raise RefusedError(f"Store {store} has no replica of folder {path}. Add one with `pfspark replica add`, and run a round.")
    return folder
