"""Let only one schema of a store use a folder. Two would exchange their rows as if they were sites.

A schema's folder holds its replicated tables.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import count

from pfspark.errors import RefusedError
from pfspark.query.syncs.sync_health import Health, plain_name
from pfspark.sync.replicate.discovery import Schema
from pfspark.sync.store import Site
from pfspark.sync.table.remedies import Commands
from pfspark.sync.table.state import moves


def find_predecessors(
    site: Site, schema: Schema, own: Health, syncs: Collection[Health], names: Collection[str], commands: Commands
) -> list[Health]:
    """Check that no other schema uses this schema's folder, and return the health of the schema's former locations.

    If another schema is recorded for the folder, that is accepted only if it is this schema before a move or a rename.

    Args:
        site: The store and the folder.
        schema: The schema.
        own: The health of its sync.
        syncs: The health of all syncs of the store.
        names: What the schema contains now.
        commands: The user's call, for the remedies of a refusal.

    Raises:
        RefusedError: If another schema uses the folder.
    """
    # Only a schema's health has a `call`. Its `moved_from` lists the former locations that an earlier call has accepted.
    others = [each for each in syncs if each.call and each.id != own.id and each.folder.lower() == site.root_path.lower()]
    for other in (each for each in others if each.id not in own.moved_from):
        if not _has_moved(site, schema, [each for each in syncs if each.parent == other.id], names):
            raise RefusedError(
                f"Schema {schema.shown} has the same name as {plain_name(other.target)}, which this lake already replicates "
                f"through {site.root_path}. Nothing was changed. If that schema is no longer replicated, "
                f"{commands.of_lake('syncs', 'forget', other.id)}. To replicate both, give this one another --folder, "
                "the same in every call at all sites. For example, "
                f"{commands.retry('--folder', _free_folder(site.root_path, syncs))}."
            )
    return others


def _free_folder(path: str, syncs: Collection[Health]) -> str:
    """Return a folder path with the lowest number appended that no sync uses, so that all sites suggest the same one."""
    used = {each.folder.lower() for each in syncs}
    return next(f"{path}_{number}" for number in count(2) if f"{path}_{number}".lower() not in used)


def is_same_schema(site: Site, schema: Schema, other: Health, syncs: Collection[Health], names: Collection[str]) -> bool:
    """Return whether the `other` of a store's `syncs` is that of this schema, under its present name or a former one."""
    return other.target == schema.target or _has_moved(site, schema, [each for each in syncs if each.parent == other.id], names)


def _has_moved(site: Site, schema: Schema, tables: Collection[Health], names: Collection[str]) -> bool:
    """Return whether another recorded schema is in fact this one, before it was moved or renamed.

    That requires that at least one of its `tables` is now found in this schema, and that none remains as a separate table at the
    old place. An absent directory alone is no evidence of a move: its volume may not be mounted. `names` are those in this
    schema.
    """
    present, has_evidence = {name.lower(): name for name in names}, False
    for health in tables:
        name = present.get(schema.name_in(health.target).lower())
        table = moves.open_named(site, schema.table(name).sql) if name else None
        if (former := moves.open_named(site, health.target)) and not (table and table.detail.location == former.detail.location):
            return False
        has_evidence = has_evidence or moves.is_same_table(site, health, table)
    return has_evidence
