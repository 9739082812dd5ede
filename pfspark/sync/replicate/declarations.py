"""Bring a call in line with what the files of the sites declare, before any table has its pass."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from difflib import get_close_matches

from pfspark.config.schema_specs import name_of_folder
from pfspark.errors import RefusedError
from pfspark.model.units import did_you_mean
from pfspark.query.syncs.call_limits import matches
from pfspark.sync.replicate import claims, departures, replica_lists
from pfspark.sync.replicate.call_result import CallResult
from pfspark.sync.replicate.catch_up import CatchUp
from pfspark.sync.replicate.disguised_tables import SIMILARITY
from pfspark.sync.replicate.member import Shared
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.site_files import SiteFiles
from pfspark.sync.store import SchemaFolders


def require_agreement(request: SchemaRequest, shared: Shared, listed: Collection[str]) -> None:
    """Raise RefusedError if the file declares another key than the call, or seems to declare the schema under another name."""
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


def _require_own_declaration(request: SchemaRequest, shared: Shared, listed: Collection[str]) -> None:
    """Raise RefusedError if the schema is undeclared, but another declaration seems to be meant for it.

    All its tables and columns would otherwise go to all sites, which cannot be undone.
    """
    declared = [name for name, spec in sorted(request.site.declared_schemas().items()) if not spec.is_empty]
    for name in declared if request.spec.is_empty else ():
        if cause := _reason_to_mean(request, shared, name, listed):
            raise RefusedError(
                f"Schema {request.schema.shown} was not replicated, because the organization's file declares [schemas.{name}], "
                f"{cause}, and no [schemas.{request.declared_name}]. Declare that too, for example with its sites, or pass the "
                f"--folder that is declared. To print the file, {request.commands.of_lake('show')}."
            )


def _reason_to_mean(request: SchemaRequest, shared: Shared, name: str, listed: Collection[str]) -> str | None:
    """Return a clause about why the declaration with this name seems to be meant for the call's schema, or None."""
    syncs = [each for each in shared.known.values() if each.call and name_of_folder(each.folder) == name]
    if not syncs:
        written = name.replace("/", ".").rpartition(".")[2]  # people also write the catalog or the directory before the name
        is_similar = get_close_matches(written, {request.declared_name, request.schema.name}, cutoff=SIMILARITY)
        return "which resembles it" if is_similar else None
    for former in () if shared.of_tables else syncs:
        tables = [each for each in shared.known.values() if each.parent == former.id]
        if former.target == request.schema.target or claims.has_moved(request.site, request.schema, tables, listed):
            return "under which it has been replicated"
    return None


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
    for site in files.disagreeing():
        subject = f"file {site} {files.limits[site].spec.revision} {request.spec.revision}"
        text = f"The file of site {site} declares schema {schema} differently. Apply the same file at all sites."
        yield subject, f"{text} To print this site's, {show}."
    for pattern in (each for each in request.spec.exclude or () if not any(matches(name, each) for name in names)):
        text = f"No table of {schema} matches the pattern {pattern}, which the file excludes.{did_you_mean(pattern, names)}"
        yield f"unmatched {pattern}", f"{text} To print the file, {show}."
    undeclared = [each for each in names if each not in request.spec.tables]
    for name in (each for each in request.spec.tables if each not in names):
        for similar in get_close_matches(name, undeclared, 1, SIMILARITY):
            text = f"The file declares the table {name}, which {schema} does not have. Did you mean {similar}?"
            yield f"unknown {name}", f"{text} To print the file, {show}."
