"""The `Lake` method that replicates a schema. `pfspark.sync` does the work."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, Literal

from pfspark.config.table_patterns import normalized, require_single_pattern
from pfspark.errors import UsageError
from pfspark.lake.context import LakeContext
from pfspark.lake.wrappers.type_checks import ListOf
from pfspark.model.command_lines import optional
from pfspark.model.units import parse_wait
from pfspark.storage import locations
from pfspark.sync.control.options import Options, Reports, patterns

logger = logging.getLogger(__name__)


class Replicate:
    """The method of `Lake` for the tables of a schema."""

    _context: LakeContext

    def replicate(
        self,
        schema: str | os.PathLike[str],
        *,
        keys: Mapping[str, str | ListOf[str] | bool] | None = None,
        exclude: str | ListOf[str] = (),
        tables: str | ListOf[str] = (),
        store: str | None = None,
        folder: str | None = None,
        direction: str | None = None,
        delete: bool | None = None,
        max_delete: int | None = None,
        verify: bool = False,
        reset: bool = False,
        reseed: bool = False,
        dry_run: bool = False,
        watch: bool = False,
        rounds: bool = True,
        wait: bool = True,
        policy_exempt: bool = False,
        org: str | None = None,
        progress: Callable[[int, int], object] | None = None,
        on_pass: Callable[[dict[str, Any]], object] | None = None,
        refill: bool = False,
        erase_within: timedelta | str | Literal[False] | None = None,
    ) -> dict[str, Any]:
        """Keep the Delta tables of a schema equal to those of the other sites: receive, make a pass over each table, and send.

        Call it on a schedule at each site. The `exclude`, `direction` and `delete` of a call hold until another
        call changes them. If a call omits one and therefore keeps changes back, their tables have a problem. No option lets it do
        more than the organization's file declares.
        See `pfspark docs replicate` and `pfspark docs sharing`.

        Args:
            schema: A schema of a catalog, or a directory whose subdirectories are Delta tables.
            keys: The key column or columns of tables that are new to their folders, or False for none. Without an entry, the
                table property `pfspark.key` applies, and then the catalog's primary key. Otherwise the table has no key.
            exclude: Patterns for the tables to leave out, such as `tmp_*`. After an exclusion by an exact name, new tables
                wait until they are named.
            tables: Patterns that limit the call to some tables. An exact name starts a table that waits or was excluded, and
                the pattern of an exclusion lifts that.
            store: Store at which the edits are made. Optional if the lake has only one.
            folder: Path of the folder that has a subfolder for each table. Defaults to that of the earlier calls, or else to
                `/` and the last part of the schema's name. It is created if necessary.
            direction: `"send"` only sends this site's changes, `"receive"` only writes those of the others, and `"both"` does
                both. `"pull"` and `"push"` are other names for the first two. Defaults to the latest one, or else both.
            delete: Whether deletions are replicated. Defaults to the latest value, or else True.
            max_delete: Hold the deletions of a table that has more than this many, if they are also over half of its rows.
                Defaults to 100, unless all earlier calls had less.
            verify: Instead of replicating, compare every row with the folder's versions. This repairs nothing.
            reset: Merge the selected `tables` with the replicated rows. Rows that only they have are sent to the other sites.
            reseed: Make the selected `tables`, with their columns and keys, the content of their folders.
            dry_run: Count without changing the lake or a table. This runs no rounds.
            watch: Repeat the call until interrupted or a callback raises.
            rounds: Whether to run the rounds that receive and send.
            wait: Leave out a first pass until the store has caught up with its peers. With False, an old copy can bring back what
                was deleted elsewhere.
            policy_exempt: Declare that the session's user is exempt from the tables' row filters and column masks.
            org: Organization name. Optional if the lake has only one.
            progress: Called with the completed and total number of tables.
            on_pass: Called with the result of each call.
            refill: Replace the rows and columns of the selected `tables` with the replicated ones. This sends nothing.
            erase_within: The time after which deleted and overwritten values are in no file of any site's lake, or False to end
                that. It is stored for all sites and later calls, and is 60 days until a call sets it. See `pfspark docs erasure`.

        Returns:
            For each table's name in lower case, its `rows_sent`, `rows_written`, `deletions_sent`, `rows_removed`, new
            `conflicts` and `problem`, which is None or a message. A verified table also has its `checksum` and the number of
            `differing` keys. A refilled one counts its discarded rows as removed, and has the `previous_version` that still
            has them.

        Raises:
            UsageError: If a value is invalid, or the store is unknown or must be named.
            OtherWriterError: If the same schema is being replicated in this lake, or another writer has kept the rounds from
                running for ten minutes.
            RefusedError: If the store is retired or belongs to another host, the organization cannot run, another
                schema uses the folder, or the lake keeps too much history for `erase_within`.
            LakeError: If the schema cannot be listed, or the lake cannot be read or written. The next call resumes.
        """
        from pfspark.lake.editing.sync_site import open_site
        from pfspark.sync.replicate.discovery import resolve_schema
        from pfspark.sync.replicate.permissions import Choices, Permissions
        from pfspark.sync.replicate.request import SchemaRequest
        from pfspark.sync.replicate.schema_sync import replicate
        from pfspark.sync.table.delta.keys import key_names
        from pfspark.sync.table.remedies import Commands, as_argument, key_options

        options = Options(
            "both" if direction is None else direction, patterns(exclude), delete is None or delete, False, max_delete, dry_run,
            reset, watch, rounds or not watch, wait, reseed=reseed, verify=verify, refill=refill,
        )  # fmt: skip
        if options.is_repair and not patterns(tables):
            raise UsageError("--reset, --reseed and --refill replace rows. Name the tables with --table.")
        for each in (*patterns(tables), *options.exclude):
            require_single_pattern(each)
        limit = erase_within if erase_within is None or erase_within is False else parse_wait(erase_within)
        named = {name.lower(): columns for name, key in (keys or {}).items() if (columns := key_names(key)) is not None}
        resolved = resolve_schema(self._context.tables, schema)
        locations.require_persistent(self._context.tables.spark, resolved.parts)
        site = open_site(self._context, org, store, resolved.default_folder if folder is None else folder)
        call = optional(store=store, folder=folder, org=org, policy_exempt=policy_exempt, no_rounds=not rounds)
        commands = Commands(
            ("replicate", as_argument(resolved.shown, resolved.path, resolved.parts), *call), site.tables.where, options,
            of_schema=(*optional(table=patterns(tables), exclude=options.exclude), *key_options(named)), runs_rounds=rounds,
        )  # fmt: skip
        choices = Choices(
            tables=tuple(map(normalized, patterns(tables))),
            exclude=frozenset(normalized(form) for each in options.exclude for form in (each, resolved.unqualified(each))),
            keys=named,
            direction=direction and options.direction,
            delete=delete,
            max_delete=max_delete,
            is_refill=refill,
        )
        permissions = Permissions(choices, options, site.name)
        request = SchemaRequest(site, resolved, permissions, policy_exempt, commands, limit, names_folder=folder is not None)
        return replicate(
            request,
            Reports.of(lambda _name, problem: logger.warning("%s", problem), progress, None),
            on_pass or (lambda results: None),
            runs_rounds=rounds,
        )
