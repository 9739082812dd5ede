"""Bring a call in line with what the files of the sites declare, before any table has its pass."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from difflib import get_close_matches

from pfspark.config.schema_specs import name_of_folder
from pfspark.errors import RefusedError
from pfspark.sync.replicate import departures, replica_lists
from pfspark.sync.replicate.call_result import CallResult
from pfspark.sync.replicate.disguised_tables import SIMILARITY
from pfspark.sync.replicate.member import Shared
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.site_files import SiteFiles
from pfspark.sync.store import SchemaFolders


def obey_files(
    request: SchemaRequest, shared: Shared, folders: SchemaFolders, listed: Collection[str], result: CallResult
) -> tuple[SchemaRequest, SchemaFolders]:
    """Edit the replica lists, and end the replication of the tables that have left this site.

    Return the request, which no longer selects the tables that this site may not have, and the folders as they are now. `listed`
    has the names in the schema. A dry run and a verification change nothing.

    Raises:
        RefusedError: If the call names a key that the file contradicts, or the file seems to misspell the schema's name.
    """
    _require_spelled_right(request, shared)
    _require_declared_keys(request)
    files, may_edit = replica_lists.read_files(request, folders), not (request.options.verify or request.options.dry_run)
    if may_edit:
        has_published = replica_lists.publish_declaration(request, folders)
        if replica_lists.shorten_lists(request, shared, files, folders, result) or has_published:
            folders, result.has_edits = request.site.read_folders(), True
    recorded = (request.schema.name_in(each.target) for each in shared.of_tables)
    names = {name.lower() for name in (*listed, *folders.by_table, *recorded)}
    unlisted = replica_lists.find_unlisted(files, names, folders)
    request = replace(request, permissions=replace(request.permissions, unlisted=unlisted))
    if may_edit:
        departures.forget_departed(request, shared, files, folders, result)
    departures.note_local_tables(request, files, listed, result)
    result.notes |= _doubts(request, files, names)
    return request, folders


def _require_spelled_right(request: SchemaRequest, shared: Shared) -> None:
    """Raise RefusedError if the schema is undeclared, but a declaration that no sync uses resembles its name or its folder.

    All its tables and columns would otherwise go to all sites, which cannot be undone.
    """
    specs = request.site.declared_schemas()
    if request.spec.revision or not specs:
        return
    used = {name_of_folder(each.folder) for each in shared.known.values() if each.call}
    own = {request.declared_name, request.schema.name}
    for name in sorted(name for name, spec in specs.items() if name not in used and not spec.is_empty):
        # People also write the catalog or the directory before the name.
        if get_close_matches(name.replace("/", ".").rpartition(".")[2], own, cutoff=SIMILARITY):
            raise RefusedError(
                f"Schema {request.schema.shown} was not replicated, because the organization's file declares [schemas.{name}], "
                f"which resembles it. Correct that name and apply the file with --prune or, if it is another schema, add "
                f"[schemas.{request.declared_name}]. To print the file, {request.commands.of_lake('show')}."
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
    for site in files.disagreeing():
        subject = f"file {site} {files.limits[site].spec.revision} {request.spec.revision}"
        text = f"The file of site {site} declares schema {schema} differently. Apply the same file at all sites."
        yield subject, f"{text} To print this site's, {show}."
    undeclared = [each for each in names if each not in request.spec.tables]
    for name in (each for each in request.spec.tables if each not in names):
        for similar in get_close_matches(name, undeclared, 1, SIMILARITY):
            text = f"The file declares the table {name}, which {schema} does not have. Did you mean {similar}?"
            yield f"unknown {name}", f"{text} To print the file, {show}."
