"""Combine the files of all sites into the replica list that each table should have.

Each site stores its limits, which include its declaration, in the schema's folder. A site may have a table only if no file leaves
it out, so sites whose files disagree never undo each other's edits of a list. A site adds only itself to a list.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from pfspark.query.syncs.call_limits import CallLimits


@dataclass(frozen=True)
class SiteFiles:
    """The limits of each site in service, as far as this `site` knows them."""

    site: str
    limits: Mapping[str, CallLimits]

    def allowed(self, name: str) -> frozenset[str]:
        """Return the sites that may have a table according to all files."""
        return frozenset(self.limits).intersection(*(each.spec.sites_of(name, self.limits) for each in self.limits.values()))

    def first_replicas(self, name: str) -> frozenset[str]:
        """Return the replica list of a new table: the allowed sites, except those whose calls leave it out."""
        return frozenset(each for each in self.allowed(name) if self.limits[each].covers(name))

    def objectors(self, name: str, site: str) -> list[str]:
        """Return the sites whose files keep a table from some `site`."""
        return sorted(each for each, limits in self.limits.items() if not limits.spec.sites_of(name, [site]))

    def may_remove(self, name: str, site: str) -> bool:
        """Return whether this site takes another off a table's list: its own file says so, or that of the other site does.

        A third site's file is left to that site. This one may have an outdated copy of it, and would undo a rightful addition.
        """
        return site != self.site and not {self.site, site}.isdisjoint(self.objectors(name, site))

    def is_excluded(self, name: str) -> bool:
        """Return whether some file excludes a table, so that no lake may have it."""
        return any(each.spec.excludes(name) for each in self.limits.values())

    def disagreeing(self) -> list[str]:
        """Return the other sites that have applied a file which declares something else than this site's does."""
        own = self.limits[self.site].spec
        return sorted(site for site, each in self.limits.items() if each.spec.revision and not each.spec.has_settings_of(own))

    def describe_objection(self, name: str) -> str:
        """Return a clause that says why this site may not have a table."""
        objectors = self.objectors(name, self.site)
        file = "this site's file" if self.site in objectors else f"the file of site {' and '.join(objectors)}"
        return f"{file} excludes it" if self.is_excluded(name) else f"{file} does not list site {self.site} for it"
