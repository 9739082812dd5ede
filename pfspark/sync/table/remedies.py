"""Build the commands with which the messages about a table end. They work when they are pasted, in any directory."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from pfspark.config.table_patterns import pattern_for
from pfspark.errors import OtherWriterError, PfsparkError, RefusedError
from pfspark.model.command_lines import DECIDE, ends_with_remedy, optional, run, run_sql
from pfspark.query.syncs.call_limits import Grant
from pfspark.storage.delta.quoting import identifier
from pfspark.sync.control.options import DIRECTIONS, Options

TRY_AGAIN = " Fix the cause and try again."
"""How the errors of lower layers end, which know no command."""
AUDIT = "The table is unchanged. An audit shows how to repair the lake."
"""Ends the message about a damaged batch of rows."""
_BESIDE_WATCH = {"--reset", "--reseed", "--refill", "--verify", "--dry-run"}


class UnresolvedError(RefusedError):
    """A refusal from code that does not know the user's call. `remedy` builds its last sentence, given the `Commands`."""

    def __init__(self, message: str, remedy: Callable[[Commands], str]) -> None:
        """`message` has whole sentences. The result of `remedy` lacks its period."""
        super().__init__(message)
        self.remedy = remedy


@dataclass(frozen=True)
class Commands:
    """The command line that is equivalent to a user's call. Most methods return the end of a sentence, such as "run `...`".

    Attributes:
        call: The command, its target, and the options that select a store, a folder and an organization.
        lake: The location of the lake.
        table: The name of one table within the schema of `replicate`, or None for the whole schema or for `sync`.
        key: The key columns that the user has passed for the table. They are empty for a table without a key.
        of_schema: The options with which the user has selected tables of the schema, and has given them keys.
        usual: What the command may do with the table if it has no options, given the limits of this site's earlier calls.
        default: What the command may do if there were no earlier calls.
        runs_rounds: Whether the command exchanges changes with the other sites by itself.
        is_changed: Whether the key or the options differ from the user's, so that a running watch cannot do the same.
        is_writer: Whether this site's file lets it send the table. Otherwise no command that is meant to send it is offered.
    """

    call: tuple[str, ...]
    lake: str
    options: Options
    table: str | None = None
    key: tuple[str, ...] | None = None
    of_schema: tuple[str, ...] = ()
    usual: Grant = Grant()
    default: Grant = Grant()
    runs_rounds: bool = True
    is_changed: bool = False
    is_writer: bool = True

    def repeat(self, *flags: str) -> str:
        """Return the user's command for this table, plus `flags`, but without one-off flags such as --reseed.

        A watch holds the lock. It repeats its own call and accepts repairs, but must be stopped for any other command.
        """
        is_meant_to_send = self.options.sends and (not self.options.receives or not {"--reseed", "--reset"}.isdisjoint(flags))
        if is_meant_to_send and not self.is_writer:
            return f"first apply a file that lists this site among the writers. To print the present one, {self.of_lake('show')}"
        # `_BESIDE_WATCH` has the flags that can be used without stopping it.
        is_beside_watch = self.options.watch and not self.is_changed and {*flags} <= _BESIDE_WATCH
        if is_beside_watch and not flags:
            return f"wait for the watch. To see the result, {self.of_lake('tables')}"
        table = replace(self, key=None) if is_beside_watch else self  # the watch knows the key, and cannot be given one
        command = run(*self.call, *table._table_arguments(), *self._limits(), *flags, "--lake", self.lake)
        return f"stop the watch and {command}" if self.options.watch and not is_beside_watch else command

    def naming_table(self) -> str:
        """Return the user's command for a table that must be named to go on. A watch would only repeat its own call."""
        return replace(self, is_changed=True).repeat()

    def retry(self, *flags: str) -> str:
        """Return the user's command for this table, including one-off flags such as --reseed or --verify, plus `flags`."""
        chosen = optional(**{name: getattr(self.options, name) for name in ("reset", "reseed", "refill", "verify", "dry_run")})
        return self.repeat(*chosen, *flags)

    def after_usual_call(self) -> str:
        """Return the remedy for a verification, dry run or refill that has come too early, as a sentence without its period.

        It names no command for replicating, because this call may lack the exclusions, keys and direction of the scheduled one.
        """
        return f"Replicate as you usually do, or leave it out of this call too, and then {self.retry()}"

    def with_key(self, key: tuple[str, ...] | None) -> Commands:
        """Return a copy whose commands pass another key, or none if it is None."""
        return replace(self, key=key, is_changed=True)

    def with_direction(self, direction: str) -> Commands:
        """Return a copy whose commands go in another direction: "send", "receive" or "both"."""
        options = replace(self.options, direction=direction)
        return replace(self, options=options, is_changed=self.is_changed or options != self.options)

    def receiving(self, *, delete: bool = False) -> Commands:
        """Return a copy whose commands receive changes and, with `delete`, deletions. They send only if the user's call does."""
        changed = self.with_direction("both" if self.options.sends else "receive")
        return replace(changed, options=replace(changed.options, delete=True), is_changed=True) if delete else changed

    def sending_all(self) -> Commands:
        """Return a copy whose commands send changes and deletions. They receive only if the user's call does."""
        options = replace(self.options, direction="both" if self.options.receives and self.is_writer else "send", delete=True)
        return replace(self, options=options, is_changed=self.is_changed or options != self.options)

    def reseed(self) -> str:
        """Return the call that replaces the tables of the other sites with this one."""
        # A reseed must send, so a call that only receives gets the direction "both".
        return (self if self.options.sends else replace(self, options=self.with_direction("both").options)).repeat("--reseed")

    def reseed_there(self) -> str:
        """Return how to `reseed` at a site that the sentence has told the user to choose."""
        return self.reseed() if self.is_writer else "reseed it there, if that site is one of its writers"

    def of_lake(self, *arguments: str) -> str:
        """Return another pfspark command for the same lake."""
        return run(*arguments, "--lake", self.lake)

    def decide(self) -> str:
        """Return the sentence that names the command for approving or rejecting held changes, without its period."""
        return f"{DECIDE}{self.of_lake('syncs', 'held')}"

    def choices(self) -> str:
        """Return the sentences that offer the three repairs of a table, starting with the one that changes no other site."""
        refill = f"To discard its rows, and take the replicated ones, {self.repeat('--refill')}."
        if not self.is_writer:
            return f"{refill} To send its rows instead, {self.reseed()}."
        return (
            f"{refill} To merge both, which sends the rows that only this table has and overwrites each differing one here, "
            f"{self.with_direction('both').repeat('--reset')}. "
            f"To keep this table, and replace those of the other sites with it, {self.reseed()}."
        )

    def _table_arguments(self) -> list[str]:
        """Return the options that select the tables and give them keys. `replicate` names the table in these, unlike `sync`."""
        if self.table is None:
            return [*self.of_schema, *(["--no-key"] if self.key == () else optional(key=self.key))]
        return ["--table", pattern_for(self.table), *key_options({self.table: self.key})]

    def _limits(self) -> list[str]:
        """Return the options for the direction and the deletions, so that the command does exactly what this call may do.

        An option is omitted only if it has both the usual and the default value, because the limits of earlier calls may have
        ended by the time the command is run.
        """
        options, usual, default = self.options, self.usual, self.default
        # Translate the internal name of the direction, such as "pull", to that of the command line, such as "send".
        direction = {stored: name for name, stored in DIRECTIONS.items()}.get(options.direction, options.direction)
        words = [] if options.direction == usual.direction == default.direction else ["--direction", direction]
        words += [] if options.delete == usual.delete == default.delete else ["--delete" if options.delete else "--no-delete"]
        return words + ([] if options.max_delete is None else ["--max-delete", str(options.max_delete)])


def key_options(keys: Mapping[str, tuple[str, ...] | None]) -> list[str]:
    """Return the options of `replicate` that give tables these key columns. No columns mean no key, and None passes nothing."""
    named = [f"{table}={','.join(key)}" for table, key in keys.items() if key]
    return optional(key=named, no_key=[table for table, key in keys.items() if key == ()])


def keep_replicating(commands: Commands) -> str:
    """Return the remedy for a table that waits for other sites, without its period."""
    exchange = "replicating" if commands.runs_rounds else "the rounds running"
    return f"Keep {exchange} at all sites, and then {commands.retry()}"


def describe_table(sql: str) -> str:
    """Return the remedy for a table that lacks a part of its source's layout, given its SQL name."""
    return f"Its rows replicate all the same. To see what it has, {run_sql(f'DESCRIBE DETAIL {sql}')}"


def as_argument(shown: str, path: str | None, parts: Sequence[str]) -> str:
    """Return a table or a schema as a command can name it, in any directory and with any current catalog.

    `shown` is the user's name for it. It has either an absolute `path`, or the `parts` of its full name in a catalog.
    """
    if path is None:
        return ".".join(parts) if all(re.fullmatch(r"[a-z_][a-z0-9_]*", each) for each in parts) else identifier(*parts)
    return path if shown.startswith("file:") else path.removeprefix("file:")


def as_problem(shown: str, notice: str) -> str:
    """Turn a notice, which is a clause about a table, into sentences that start with the table's name."""
    return f"Table {shown}: {notice}."


@contextmanager
def completing_errors(shown: str, commands: Commands, kind: str = "Table") -> Iterator[None]:
    """Make each error of the block name its table, or its schema if that is the `kind`, and end with a command.

    Errors of lower layers know neither, so this adds the name in front and the user's own call at the end.
    """
    try:
        yield
    except OtherWriterError:
        raise
    except PfsparkError as error:
        message = str(error) if shown in str(error) else f"{kind} {shown} cannot be replicated. {error}"
        if isinstance(error, UnresolvedError):
            message += f" {error.remedy(commands)}."
        elif AUDIT in message:
            message += f" To see how, {commands.of_lake('audit', '--repair-plan')}."
        elif not ends_with_remedy(message):
            message = f"{message.removesuffix(TRY_AGAIN)} When the cause is removed, {commands.retry()}."
        error.args = (message,)
        raise
