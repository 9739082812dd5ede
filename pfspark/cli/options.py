"""Options shared by many commands, and parsers for their values."""

from __future__ import annotations

import functools
import inspect
import logging
import re
import warnings
from collections.abc import Callable, Collection, Iterable
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Annotated, Any, get_type_hints

import typer

from pfspark.cli import completion
from pfspark.cli.output import progress, screen
from pfspark.cli.output.file_formats import Format
from pfspark.errors import NameWarning, NoPlaceError, PfsparkError, UsageError
from pfspark.model.command_lines import split_remedies
from pfspark.model.round_tokens import parse_round
from pfspark.model.units import check_not_ahead, parse_duration, parse_time

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pyspark.sql import SparkSession

    from pfspark.lake import Lake
    from pfspark.spark.lazy_session import Check, LazySession

Ahead = Annotated[bool, typer.Option("--ahead", help="Allow a time more than one day in the future.")]
ALLOW_AHEAD = ContextVar("ALLOW_AHEAD", default=False)
"""Whether `--ahead` was passed to allow times far in the future."""
FormatOption = Annotated[Format | None, typer.Option("--format", help="Print JSON Lines, CSV or Parquet instead of a table.")]
Host = Annotated[
    str | None, typer.Option("--host", "--site", help="The site of this lake, as the organization file names it under `hosts`.")
]
Json = Annotated[bool, typer.Option("--json", help="Print one JSON object per line.")]
LakeName = Annotated[
    str | None, typer.Option("--lake", envvar="PFSPARK_LAKE", help="Lake directory or CATALOG.SCHEMA.", metavar="DIR")
]
Org = Annotated[str | None, typer.Option("--org", envvar="PFSPARK_ORG", help="Organization name, if the lake has several.")]
AsOf = Annotated[
    str | None,
    typer.Option("--as-of", help="Query a past round, by number or by time on the organization's clock.", metavar="ROUND|TIME"),
]
Now = Annotated[str | None, typer.Option("--now", help="Use this time instead of the current time.", metavar="TIME")]
Store = Annotated[
    str,
    typer.Option(
        "--store", envvar="PFSPARK_STORE", help="Store at which to perform the operation.", autocompletion=completion.stores
    ),
]
StoreOrSite = Annotated[
    str,
    typer.Option(
        "--store",
        "--site",
        envvar="PFSPARK_STORE",
        help="Store at which to perform the operation. A site that declares no stores has one of its own name.",
        autocompletion=completion.stores,
    ),
]
Folder = Annotated[str, typer.Option("--folder", help="Folder path or ID.", autocompletion=completion.folders)]
Path = Annotated[str, typer.Argument(help="Folder path or ID.", autocompletion=completion.folders)]


def tabular[CommandT: Callable[..., object]](command: CommandT) -> CommandT:
    """Mark a command that prints records of one kind, so that it gets the `--format` option."""
    command.tabular = True  # type: ignore[attr-defined]
    return command


def add_shared_options(app: typer.Typer) -> None:
    """Add `--ahead` to commands that have a `now` or `until_quiet` parameter, and `--format` to `tabular` commands."""
    for group in app.registered_groups:
        add_shared_options(group.typer_instance or typer.Typer())
    for command in app.registered_commands:
        if command.callback and {"now", "until_quiet"} & inspect.signature(command.callback).parameters.keys():
            command.callback = _with_option(command.callback, "ahead", Ahead, False, ALLOW_AHEAD)
        elif command.callback and hasattr(command.callback, "tabular"):
            command.callback = _with_option(command.callback, "form", FormatOption, None, screen.FORMAT)


def _with_option(
    command: Callable[..., object], name: str, annotation: Any, default: Any, variable: ContextVar[Any]
) -> Callable[..., object]:
    """Wrap a command with an extra option, whose value is stored in a context variable during the call."""

    @functools.wraps(command)
    def wrapper(*args: Any, **kwargs: Any) -> object:
        token = variable.set(kwargs.pop(name, default))
        try:
            return command(*args, **kwargs)
        finally:
            variable.reset(token)

    signature = inspect.signature(command, eval_str=True)
    option = inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)
    wrapper.__signature__ = signature.replace(parameters=[*signature.parameters.values(), option])  # type: ignore[attr-defined]
    wrapper.__annotations__ = {**get_type_hints(command, include_extras=True), name: annotation}
    return wrapper


@contextmanager
def open_lake(
    lake: str | None, activity: str = "reading", *, examine: bool = False, input_bytes: int | None = 0, scans_lake: bool = False
) -> Iterator[Lake]:
    """Open a lake while showing `activity` as progress. With `examine`, open it even if it is damaged.

    See `lazy_session` for `input_bytes` and `scans_lake`.

    Raises:
        UsageError: If no lake is specified. The JVM is not started.
    """
    where = require_lake(lake)
    with progress.activity(activity):
        from pfspark.lake import Lake
        from pfspark.lake.maintenance import tables_for_audit
        from pfspark.spark.scratch.scopes import scope

        start = lazy_session(where, input_bytes=input_bytes, scans_lake=scans_lake)
        instance = Lake(tables_for_audit(where, start)) if examine else Lake.open(where, start, ahead=ALLOW_AHEAD.get())
        with instance, scope():
            yield instance


def require_persistent(lake: Lake, target: str) -> None:
    """Raise `LakeError` if a publication would be deleted with the command's session, before anybody can read it."""
    from pfspark.storage import locations
    from pfspark.storage.backends.backend import Backend

    with suppress(NoPlaceError):  # publishing reports that, and the rounds go on
        location = Backend(lake._context.tables.session, target).location
        if location.schema_parts:
            locations.require_persistent(location.spark, location.schema_parts)


def selects_several_orgs(lake: Lake, org: str | None) -> bool:
    """Return whether a query covers several organizations, so that its output needs a heading for each."""
    return org is None and len(lake._context.organizations) > 1


@contextmanager
def printing_warnings() -> Iterator[None]:
    """Print the warnings of the `pfspark` logger and every NameWarning on stderr, even if this process issued them before.

    `application.run` enters this once for each command. Entering it again would print each logged warning twice.
    """
    show_default = warnings.showwarning

    def show(message: Warning | str, category: type[Warning], *args: Any, **kwargs: Any) -> None:
        if issubclass(category, NameWarning):
            screen.note((f"Warning: {message}", "yellow"))
        else:
            show_default(message, category, *args, **kwargs)

    with warnings.catch_warnings(action="always", category=NameWarning):
        warnings.showwarning = show
        logger, handler = logging.getLogger("pfspark"), _WarningPrinter(logging.WARNING)
        logger.addHandler(handler)
        try:
            yield
        finally:
            logger.removeHandler(handler)


class _WarningPrinter(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        message = f"Warning: {record.getMessage()}"
        # Between backquotes, a reader cannot tell where a statement with quoted names ends.
        if any(command and "`" in command for _, command in split_remedies(message)):
            screen.print_problem(message)
        else:
            screen.note((message, "yellow"))


def lazy_session(where: str, *, input_bytes: int | None = 0, scans_lake: bool = False) -> LazySession:
    """Return a function that starts a session that suits the size of a command's work, including the lake's pending edits.

    Args:
        where: The lake.
        input_bytes: The size of the command's input from outside the lake, or None if it is large or unknown.
        scans_lake: Whether the work grows with the size of the lake.
    """
    from pfspark.spark.lazy_session import LazySession
    from pfspark.storage import backlog

    def is_large() -> bool:
        is_large_input = input_bytes is None or input_bytes >= backlog.LARGE_BYTES
        return is_large_input or (backlog.is_large_lake if scans_lake else backlog.is_large)(where)

    return LazySession(start_session, is_large)


def start_session(is_large: Check) -> SparkSession:
    """Start a Spark session, showing progress meanwhile. The work is not measured if a session exists, as in the daemon."""
    with progress.activity("starting Spark"):
        from pfspark.spark.session import has_existing_session, open_session

        return open_session(lasting=not has_existing_session() and is_large())


def require_lake(lake: str | None) -> str:
    """Return the lake's location, or raise UsageError if none is specified."""
    if not lake:
        raise UsageError(
            "No lake specified. Use --lake DIR, set PFSPARK_LAKE, or set it in pfspark.toml. Run `pfspark init` to create one."
        )
    return lake


def parse_now(text: str | None) -> datetime | None:
    """Parse the time of an edit or round. Raise UsageError if it is over a day in the future without `--ahead`."""
    at = optional_time(text)
    return at and check_not_ahead(at, ahead=ALLOW_AHEAD.get())


def optional_time(text: str | None) -> datetime | None:
    """Parse an optional time. The default zone is UTC."""
    return None if text is None else parse_time(text)


def round_or_time(text: str | None) -> int | datetime | None:
    """Parse a round number, a round token, or a time that selects the last round at or before it."""
    number = None if text is None or re.fullmatch("[0-9]{19,}", text) else parse_round(text)
    return optional_time(text) if number is None else number


def parse_since(text: str | None) -> datetime | timedelta | None:
    """Parse `--since`: a time, or a duration before the last entry."""
    return None if text is None else time_or_duration(text)


def time_or_duration(text: str) -> datetime | timedelta:
    """Parse a time or a duration. The default zone is UTC."""
    with suppress(UsageError):
        return parse_duration(text)
    try:
        return parse_time(text)
    except UsageError as error:
        raise UsageError(f"{error} You can also use a duration such as 2h.") from None


def parse_values(pairs: Iterable[str], *, texts: Collection[str] = ()) -> dict[str, Any]:
    """Parse `NAME=VALUE` pairs as TOML values. Invalid TOML and the names in `texts` produce strings.

    >>> parse_values(["relay_status=false", "interval=15m"])
    {'relay_status': False, 'interval': '15m'}
    >>> parse_values(["description=2026", 'note="of 2026"'], texts=["description", "note"])
    {'description': '2026', 'note': 'of 2026'}
    """
    result = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not (name and equals):
            raise UsageError(f"Invalid setting {pair!r}. Use NAME=VALUE.")
        if name in result:
            raise UsageError(f"Duplicate setting {name!r}. Specify it only once.")
        parsed = _value(value)
        result[name] = value if name in texts and not isinstance(parsed, str) else parsed
    return result


def parse_policy(pairs: Iterable[str]) -> dict[str, Any]:
    """Parse policy options like `parse_values`, also accepting the form `group.option`.

    >>> parse_policy(["backfill_timeouts.local=[6h]"])
    {'backfill_timeouts_local': '[6h]'}
    """
    return parse_values(
        f"{name.replace('.', '_')}{equals}{value}" for name, equals, value in (pair.partition("=") for pair in pairs)
    )


def _value(text: str) -> Any:
    from pfspark.config.files.documents import parse_toml

    try:
        document = parse_toml(f"value = {text}", "value")
    except PfsparkError:  # invalid TOML, a number with thousands of digits, or deep nesting
        return text
    fully_parsed = document.keys() == {"value"} and ("#" not in text or text.rstrip()[-1] in "\"'")
    return document["value"] if fully_parsed else text


def on_command_line(context: typer.Context, name: str) -> str | None:
    """Return the value of an option if it was typed, and None if it comes from the environment or a default."""
    source = context.get_parameter_source(name)
    return context.params[name] if source and source.name == "COMMANDLINE" else None
