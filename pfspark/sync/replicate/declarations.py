"""Bring a call in line with what the files of the sites declare, before any table has its pass."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace

from pfspark.config.files.schemas import check_names
from pfspark.config.schema_specs import SchemaSpec, name_of_folder
from pfspark.config.table_patterns import matches
from pfspark.errors import RefusedError, UsageError
from pfspark.model.units import did_you_mean
from pfspark.sync.control.other_sites import declarations_of_peers
from pfspark.sync.replicate import claims, departures, replica_lists
from pfspark.sync.replicate.call_result import CallResult
from pfspark.sync.replicate.catch_up import CatchUp
from pfspark.sync.replicate.member import Shared
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.site_files import SiteFiles
from pfspark.sync.store import SchemaFolders


def require_agreement(request: SchemaRequest, shared: Shared, listed: Collection[str]) -> None:
    """Raise RefusedError if the file declares another key than the call, has invalid names, or has the schema's former name."""
    _require_valid_names(request)
    _require_own_declaration(request, shared, listed)
    _require_declared_keys(request)


def obey_files(
    request: SchemaRequest, shared: Shared, folders: SchemaFolders, listed: Collection[str] | None, catch_up: CatchUp,
    result: CallResult,
) -> tuple[SchemaRequest, SchemaFolders]:  # fmt: skip
    """Edit the replica lists, and end the replication of the tables that have left this site.

    Return the request, which no longer selects the tables that this site may not have, and the folders as they are now. `listed`
    has the names in the schema, or is None if that does not exist. A dry run and a verification change nothing.
    """
    files, may_edit = replica_lists.read_files(request, folders), not (request.options.verify or request.options.dry_run)
    if may_edit:
        has_published = replica_lists.publish_declaration(request, folders, catch_up)
        if replica_lists.shorten_lists(request, shared, files, folders, catch_up, result) or has_published:
            folders, result.has_edits = request.site.read_folders(), True
    recorded = (request.schema.name_in(each.target) for each in shared.of_tables)
    names = {name.lower() for name in (*(listed or ()), *folders.by_table, *recorded)}
    unlisted = replica_lists.find_unlisted(files, names, folders)
    request = replace(request, permissions=replace(request.permissions, unlisted=unlisted))
    if may_edit and listed is not None:  # the tables of a schema that is only unmounted may have unsent changes
        departures.forget_departed(request, shared, files, folders, result)
    departures.note_local_tables(request, files, listed or (), result)
    result.notes |= _doubts(request, files, names)
    return request, folders


def _require_valid_names(request: SchemaRequest) -> None:
    """Raise RefusedError if an earlier release has stored a name that limits no table, such as one with a wildcard."""
    try:
        check_names(request.declared_name, request.spec)
    except UsageError as error:
        raise RefusedError(
            f"Schema {request.schema.shown} was not replicated, because its declaration is invalid. {error} Apply the corrected "
            f"file with --prune. To print the present one, {request.commands.of_lake('show')}."
        ) from error


def _require_own_declaration(request: SchemaRequest, shared: Shared, listed: Collection[str]) -> None:
    """Raise RefusedError if the schema is undeclared, but has been replicated through a folder that is declared.

    All its tables and columns would otherwise go to all sites, which cannot be undone.
    """
    if shared.of_tables or not request.spec.is_empty:
        return
    declared = {name for name, spec in request.site.declared_schemas().items() if not spec.is_empty}
    for former in (each for each in shared.known.values() if each.call and name_of_folder(each.folder) in declared):
        if claims.is_same_schema(request.site, request.schema, former, shared.known.values(), listed):
            raise RefusedError(
                f"Schema {request.schema.shown} was not replicated, because the organization's file declares "
                f"[schemas.{name_of_folder(former.folder)}], under which it has been replicated, and no "
                f"[schemas.{request.declared_name}]. Declare that too, for example with its sites, or pass the --folder that is "
                f"declared. To print the file, {request.commands.of_lake('show')}."
            )


def _require_declared_keys(request: SchemaRequest) -> None:
    """Raise RefusedError if the call gives a table another key than the file does."""
    for name, key in request.choices.keys.items():
        if (declared := request.spec.of(name).key) not in (None, key):
            described = f"the key {', '.join(declared)}" if declared else "no key"
            raise RefusedError(
                f"Schema {request.schema.shown} was not replicated, because the call gives {name} another key than the "
                f"organization's file, which declares {described}. Omit the option, or change the file. To print it, "
                f"{request.commands.of_lake('show')}."
            )


def _doubts(request: SchemaRequest, files: SiteFiles, names: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the subject and the text of a warning for each sign that a file is not what its user thinks."""
    schema, show = request.schema.shown, request.commands.of_lake("show")
    # A site tells the others its declaration with its next call, so its lake may have a later one.
    current = declarations_of_peers(request.site) if files.disagreeing() else {}
    for site in files.disagreeing():
        if site in current and current[site].get(request.declared_name, SchemaSpec()).has_settings_of(request.spec):
            continue
        subject = f"file {site} {files.limits[site].spec.revision} {request.spec.revision}"
        text = f"The file of site {site} declares schema {schema} differently. Apply the same file at all sites."
        yield subject, f"{text} To print this site's, {show}."
    for pattern in (each for each in request.spec.exclude or () if not any(matches(name, each) for name in names)):
        text = f"No table of {schema} matches the pattern {pattern}, which the file excludes.{did_you_mean(pattern, names)}"
        yield f"unmatched {pattern}", f"{text} To print the file, {show}."
    undeclared = [each for each in names if each not in request.spec.tables]
    for name in (each for each in request.spec.tables if undeclared and each not in names):
        text = f"The file declares the table {name}, which {schema} does not have.{did_you_mean(name, undeclared)}"
        yield f"unknown {name}", f"{text} To print the file, {show}."
