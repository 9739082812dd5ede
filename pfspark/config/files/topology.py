"""Parse the tables that organization and scenario files share (stores, links and folders), and the hosts of an organization."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from itertools import permutations
from typing import Any

from pfspark import cntext
from pfspark.config.files import grammar, values
from pfspark.errors import UsageError

_CREDENTIALS = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://(?:[^/@:]*:[^@]*@|.*\?)")
"""Matches a URL with a password or a query, such as a shared access signature."""


@dataclass(frozen=True)
class Link:
    """The cost and delay of one direction between two sites."""

    from_site: str
    to_site: str
    cost: int = 1
    delay: timedelta = timedelta(0)


@contextmanager
def _named_table(kind: str, name: str) -> Iterator[None]:
    """Validate the name of a store or host, and name its table in the errors of the block."""
    with values.error_context(f"{kind}s.{name if name.isprintable() else repr(name)}"):
        if not cntext.is_store_name(name):
            raise UsageError(
                f"Invalid {kind} name. Use up to 64 letters, digits, '.', '_' or '-', starting with a letter or digit."
            )
        yield


def parse_stores(table: Mapping[str, Any], model: type[grammar.Store]) -> dict[str, dict[str, Any]]:
    """Return the specified settings of each store, by store name."""
    stores = {}
    for name, data in table.items():
        with _named_table("store", name):
            stores[name] = model.read(data).specified()
    return stores


def parse_hosts(table: Mapping[str, Any]) -> dict[str, grammar.Host]:
    """Return the settings of each host, by host name."""
    hosts = {}
    for name, data in table.items():
        with _named_table("host", name):
            hosts[name] = grammar.Host.read(data)
            if _CREDENTIALS.match(hosts[name].lake):
                raise UsageError("The lake's URL contains credentials or a query. Put credentials into the Spark configuration.")
    return hosts


def parse_links(entries: list[Any], sites: list[str]) -> tuple[Link, ...]:
    """Return one link for each direction. If a direction is declared twice, the later entry wins."""
    context = grammar.ParseContext(sites=sites)
    links = {}
    for number, entry in enumerate(entries, 1):
        with values.error_context(f"links {number}"):
            settings = grammar.Link.read(entry, context).specified()
            match settings.pop("sites", None), settings.pop("from_site", None), settings.pop("to_site", None):
                case (_, _, *_) as named, None, None:
                    pairs = list(permutations(named, 2))
                case None, str(source), str(target) if source != target:
                    pairs = [(source, target)]
                case _:
                    raise UsageError(
                        "A link needs two different sites. "
                        'Use sites = ["A", "B"] for both directions, or from = "A" and to = "B" for one.'
                    )
            for pair in pairs:
                links[pair] = Link(*pair, **settings)
    return tuple(links.values())


def folders_by_path(table: Mapping[str, Any]) -> dict[str, Any]:
    """Return the folder entries by normalized path, or raise UsageError for a duplicate."""
    folders: dict[str, Any] = {}
    for raw_path, entry in table.items():
        with values.error_context(f'folders."{raw_path}"'):
            if (path := values.path(raw_path)) in folders:
                raise UsageError(f"Folder {path} is declared twice. Merge the two entries.")
            folders[path] = entry
    return folders
