"""Parse an organization file: profile, policy, hosts, stores, links, folders and schemas, in the syntax of scenario files.

Omitted settings stay unspecified. Applying the file keeps their existing values, or else uses the scenario defaults.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from pfspark.config.files import grammar, values
from pfspark.config.files.properties import encode_properties, encode_schedule
from pfspark.config.files.schemas import parse_schemas
from pfspark.config.files.topology import folders_by_path, parse_hosts, parse_links, parse_stores
from pfspark.config.schema_specs import SchemaSpec

SCENARIO_KEYS = ("end", "interval", "seed", "faults", "steps")
"""Top-level keys that only apply to running a scenario and are ignored in an organization file."""
HOLDS_KEY = "holds"
"""The folder key for a scenario's initial CNSet, which is also ignored in an organization file."""

Columns = Mapping[str, Any]


@dataclass(frozen=True)
class Folder:
    """A declared folder: its replicas (None if unspecified) and its properties in the form that edits store."""

    replicas: tuple[str, ...] | None
    properties: Mapping[str, str]


@dataclass(frozen=True)
class OrganizationSpec:
    """The parsed content of an organization file."""

    file: str
    name: str | None
    profile: str | None
    options: Mapping[str, Any]
    start: datetime | None
    suspended: bool | None
    stores: Mapping[str, Columns]
    """The specified settings of each store, as columns of `stores`."""
    links: Mapping[tuple[str, str], Columns]
    """The columns of `links`, by source and target site."""
    folders: Mapping[str, Folder]
    """The folders by path, parents first."""
    ignored_keys: tuple[str, ...]
    """The scenario-only keys that were ignored."""
    hosts: Mapping[str, str] = field(default_factory=dict)
    """The location of each host's lake, as written."""
    retired_hosts: Mapping[str, bool] = field(default_factory=dict)
    """The value of `retired` for the hosts that specify it."""
    has_implied_stores: bool = False
    """Whether the `stores` are not in the file, but follow from its hosts."""
    schemas: Mapping[str, SchemaSpec] = field(default_factory=dict)
    """The declarations of replicated schemas, by the names of their folders."""


def read(document: Mapping[str, Any], file: str, stores: Mapping[str, str]) -> OrganizationSpec:
    """Parse an organization document.

    Args:
        document: The parsed TOML.
        file: The name to use in error messages.
        stores: The site of each existing store. The document may refer to these stores.

    Raises:
        ScenarioError: If the document is invalid.
    """
    with values.errors_of_file(file):
        return _parse(document, file, stores)


def _parse(document: Mapping[str, Any], file: str, stores: Mapping[str, str]) -> OrganizationSpec:
    config = grammar.Organization.read(dict(document))
    declared = {name: _columns(settings) for name, settings in parse_stores(config.stores, grammar.DeclaredStore).items()}
    hosts = parse_hosts(config.hosts)
    are_sites = all(site == name for name, site in stores.items()) and (not stores or any(name in hosts for name in stores))
    has_implied_stores = bool(hosts) and not declared and are_sites
    if has_implied_stores:  # each host is a site with one store
        declared = {name: {"site": name, "host": name} for name in hosts}
    sites = {**stores, **{name: settings["site"] for name, settings in declared.items() if "site" in settings}}
    context = grammar.ParseContext(stores=sorted({**stores, **declared}))
    links = parse_links(config.links, sorted(set(sites.values())))
    entries = folders_by_path(config.folders)
    return OrganizationSpec(
        file=file,
        name=config.name,
        profile=config.profile,
        options=config.policy,
        start=config.start,
        suspended=config.suspended,
        stores=declared,
        hosts={name: host.lake for name, host in hosts.items()},
        retired_hosts={name: host.retired for name, host in hosts.items() if host.retired is not None},
        has_implied_stores=has_implied_stores,
        links={(link.from_site, link.to_site): {"cost": link.cost, "delay_s": int(link.delay.total_seconds())} for link in links},
        folders={path: _folder(path, entries[path], context) for path in sorted(entries, key=lambda path: path.count("/"))},
        schemas=parse_schemas(config.schemas, context.stores),
        ignored_keys=tuple(
            [key for key in SCENARIO_KEYS if key in config.specified()]
            + [HOLDS_KEY] * any(isinstance(x, dict) and HOLDS_KEY in x for x in entries.values())
        ),
    )


def _columns(settings: dict[str, Any]) -> Columns:
    if "interval" in settings:
        settings["interval_s"] = int(settings.pop("interval").total_seconds())
    return settings | ({"schedule": encode_schedule(settings["schedule"])} if "schedule" in settings else {})


def _folder(path: str, entry: Any, context: grammar.ParseContext) -> Folder:
    with values.error_context(f'folders."{path}"'):
        settings = grammar.DeclaredFolder.read(entry, context)
        return Folder(settings.replicas, encode_properties(settings.properties()))
