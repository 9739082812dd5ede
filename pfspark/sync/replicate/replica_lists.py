"""Carry out the declared `sites` and exclusions, by editing the replica lists of the tables' folders before their passes.

The rounds do the rest: a site that is taken off a list erases its replica once another site has its changes.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta

from pfspark.config.schema_specs import SchemaSpec
from pfspark.sync.control.other_sites import syncs_of_others
from pfspark.sync.replicate import erasure, stored_limits
from pfspark.sync.replicate.call_result import CallResult
from pfspark.sync.replicate.catch_up import CatchUp
from pfspark.sync.replicate.member import Shared
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.site_files import SiteFiles
from pfspark.sync.store import SchemaFolders, TableFolder
from pfspark.sync.table.remedies import keep_replicating


def read_files(request: SchemaRequest, folders: SchemaFolders) -> SiteFiles:
    """Return the present limits of this site, with those that the others have stored."""
    return SiteFiles(request.site.name, stored_limits.of_all_sites(folders) | {request.site.name: request.permissions.limits})


def find_unlisted(files: SiteFiles, names: Collection[str], folders: SchemaFolders) -> set[str]:
    """Return those tables that the files keep from this site. It goes on replicating one until another site has removed it."""

    def is_leaving(name: str) -> bool:
        folder = folders.by_table.get(name)
        return folder is not None and folder.folder is not None and not files.is_excluded(name)

    return {name for name in names if files.site not in files.allowed(name) and not is_leaving(name)}


def publish_declaration(request: SchemaRequest, folders: SchemaFolders, catch_up: CatchUp) -> bool:
    """Tell the other sites this site's declaration if it has changed. Return whether that has submitted an edit.

    It must precede the edits that follow from it, so that no site takes them for a mistake. A lake that was restored first
    waits for its hierarchy, which may have a later declaration, and then takes that one.
    """
    site, spec = request.site, request.spec
    if spec.revision > site.declared_schemas().get(request.declared_name, SchemaSpec()).revision:
        site.declare_schema(spec)
    published = stored_limits.of_all_sites(folders)[site.name].spec
    if spec == published or not folders.exists or site.runner.is_rolled_back(site.org) or catch_up.lacks_folder_edits:
        return False
    if spec.erase_within != published.erase_within:
        site.set_erase_within(_erasure_limit(read_files(request, folders)))
    return stored_limits.store_in_folder(request, request.permissions.limits, folders)


def _erasure_limit(files: SiteFiles) -> timedelta | None:
    """Return the shortest limit that any file declares, None if they only turn erasure off, and otherwise the default."""
    specs = [each.spec for each in files.limits.values() if each.spec.erase_within]
    return min(filter(None, (each.erasure_limit for each in specs)), default=None if specs else erasure.DEFAULT_LIMIT)


def shorten_lists(
    request: SchemaRequest, shared: Shared, files: SiteFiles, folders: SchemaFolders, catch_up: CatchUp, result: CallResult
) -> bool:
    """Delete the folders of the tables that this site's file excludes, and take the sites off the lists that should not be there.

    Return whether that has submitted an edit. A table whose list cannot be honoured gets a problem in `result`.
    """
    site, removed, deleted = request.site, dict[str, frozenset[str]](), dict[str, list[str]]()
    in_use = {name for each in shared.known.values() if each.table for name in each.folder_names}
    for name, each in folders.by_table.items():
        if request.spec.excludes(name):
            deleted[name] = [each.store.root, *each.superseded]
        elif not files.is_excluded(name):
            is_used = not in_use.isdisjoint({each.store.root, each.store.root_path.lower()})
            if sites := _to_remove(files, name, each, is_used=is_used):
                removed[name] = sites
            elif not files.allowed(name) and request.selects(name):
                remedy = f"Apply the same file at all sites. To print this site's, {request.commands.of_lake('show')}"
                result.add_problem(name, request.problem(name, "the files of the sites agree on no site for it", remedy))
    affecting_others = [*deleted, *(name for name, sites in removed.items() if sites != {site.name})]
    if not (removed or deleted):
        return False
    if site.runner.is_rolled_back(site.org) or catch_up.lacks_folder_edits:  # the lake may have an outdated file
        cause = "its sites are about to change, and this site must first catch up with the others"
        for name in affecting_others:
            result.add_problem(name, request.problem(name, cause, keep_replicating(request.commands)))
        return False
    for name in report_older_sites(request, files, affecting_others, result):
        del (deleted if name in deleted else removed)[name]
    shared.renew()
    if removed:
        site.remove_replicas({folders.by_table[name].store.root: sorted(sites) for name, sites in removed.items()})
    if deleted:
        site.delete_folders([each for ids in deleted.values() for each in ids])
    return bool(removed or deleted)


def _to_remove(files: SiteFiles, name: str, folder: TableFolder, *, is_used: bool) -> frozenset[str]:
    """Return the sites to take off a table's list. None goes before an allowed site is there to take its changes.

    This site removes itself only if no sync of it `is_used` with the folder. Otherwise it keeps sending its users' changes until
    another site removes it.
    """
    allowed = files.allowed(name)
    removed = {each for each in folder.listed if each in files.limits and files.may_remove(name, each)}
    own = files.limits[files.site]
    if not is_used and not (files.site in allowed and (own.covers(name) or name in own.paused)):
        removed |= folder.listed & {files.site}
    return frozenset(removed if (folder.listed - removed) & allowed else ())


def report_older_sites(request: SchemaRequest, files: SiteFiles, names: Collection[str], result: CallResult) -> list[str]:
    """Return those tables that must not reach a site whose release puts itself on every list, and give each a problem."""
    unlisted = {name: files.limits.keys() - files.allowed(name) for name in names}
    if not any(unlisted.values()):
        return []
    others = syncs_of_others(request.site)
    older = {site for site, syncs in others.items() if any(each.call and each.limits is None for each in syncs or ())}
    affected = {name: " and ".join(sorted(sites & older)) for name, sites in unlisted.items() if sites & older}
    for name, sites in affected.items():
        cause = f"it is not replicated, because site {sites} may not have it, but runs an older release that takes every table"
        remedy = f"Upgrade pfspark there, and make one call. Then {request.commands.repeat()}"
        result.add_problem(name, request.problem(name, cause, remedy))
    return [*affected]
