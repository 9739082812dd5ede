"""Configuring organizations, stores and links."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from pfspark import cntext
from pfspark.config.files import values
from pfspark.config.files.properties import STORE_DEFAULTS, encode_schedule
from pfspark.config.policy import DEFAULT_ORG, DEFAULT_PROFILE, differences_text, load_profile, override, positive_duration
from pfspark.config.resources import conf_folder
from pfspark.errors import UsageError
from pfspark.lake.configuration import host_planning
from pfspark.lake.configuration.organizations import links_of, retirement_blocker
from pfspark.lake.context import LakeContext, When, time_of
from pfspark.lake.editing import name_warnings
from pfspark.model.schemas import ADDED_COLUMNS
from pfspark.model.units import did_you_mean, parse_size, parse_wait
from pfspark.replication.directory import policy_of

logger = logging.getLogger(__name__)


class Directory:
    """The `Lake` methods that update the directory: the `organizations`, `stores` and `links` tables."""

    _context: LakeContext

    def organization(
        self,
        org: str = DEFAULT_ORG,
        profile: str | None = None,
        options: Mapping[str, Any] | None = None,
        start: When = None,
        suspended: bool | None = None,
    ) -> None:
        """Create an organization, or replace its profile, options or suspension state.

        What is omitted keeps its value, so that no call shortens a retention unasked. To change a single option, use `apply`.

        Args:
            org: Organization name.
            profile: Name of the policy profile. Defaults to `exchange_2007` for a new organization.
            options: All options that override the profile.
            start: Time from which cycles are counted. Defaults to the existing start, or to 00:00 UTC today for a new
                organization.
            suspended: Whether content replication is suspended.

        Raises:
            UsageError: If the name, profile, options or start time are invalid.
        """
        existing = self._context.directory("organizations").get((org,))
        if existing is None:
            values.organization(org)
        before = _settings_to_keep(existing)
        profile = before["profile"] if profile is None else profile
        suspended = bool(existing and existing["suspended"]) if suspended is None else suspended
        defaults = load_profile(profile, conf_folder())
        policy = override(defaults, json.loads(before["options"] or "{}") if options is None else options)
        now = datetime.now(UTC)
        start_time = time_of(start) or (existing and existing["start"]) or now.replace(hour=0, minute=0, second=0, microsecond=0)
        options_text = differences_text(policy, defaults)
        declared = {name: existing[name] for name in ADDED_COLUMNS["organizations"]} if existing else {}
        self._context.write_directory(
            "organizations",
            {**declared, "org": org, "profile": profile, "options": options_text, "start": start_time, "suspended": suspended},
        )

    def store(
        self,
        name: str,
        site: str | None = None,
        *,
        org: str | None = None,
        version: str | None = None,
        preferred: bool | None = None,
        interval: str | timedelta | None = None,
        size_limit: str | int | None = None,
        schedule: str | None = None,
        retired: bool | None = None,
        host: str | None = None,
    ) -> None:
        """Add or update a store.

        A new store joins in the next round. Omitted settings keep their current values, or the defaults for a new store.

        Args:
            name: Up to 64 letters, digits, `.`, `_` and `-`, starting with a letter or digit.
            site: Site name. Required for a new store.
            org: Organization name. Optional if the lake has only one.
            version: Exchange version of the store.
            preferred: Whether the store is a preferred backfill source.
            interval: Replication interval, such as `"15m"`.
            size_limit: Replication message size limit, in bytes or as a string with a unit.
            schedule: Replication schedule, in the syntax of scenario files.
            retired: Whether the store is out of service. Check `drain` before retiring it.
            host: Host that runs the store. Required for a new store if the organization has hosts, and cannot be changed.

        Raises:
            UsageError: If a name is unknown or a value is invalid.
            RefusedError: If another writer changed the entry concurrently.
        """
        context = self._context
        org = context.resolve_org(org)
        if not cntext.is_store_name(name):
            raise UsageError(
                f"Invalid store name {name!r}. Use up to 64 letters, digits and . _ -, starting with a letter or digit."
            )
        period = None if interval is None else positive_duration(interval)
        if site is not None:
            values.non_blank(site)
        if version is not None:
            values.version(version)
        updates = {
            "site": site,
            "version": version,
            "preferred": preferred,
            "interval_s": None if period is None else int(period.total_seconds()),
            "size_limit": None if size_limit is None else parse_size(size_limit),
            "retired": retired,
            "host": host,
        }
        existing = context.directory("stores").get((org, name))
        host_planning.check_store(name, host, context.hosts(org), is_new=existing is None)
        if existing is None and site is None:
            raise UsageError(f"New store {name!r} has no site. Specify its site.")
        before = existing or {**STORE_DEFAULTS, "retired": False}
        row = {**before, **{key: value for key, value in updates.items() if value is not None}, "org": org, "store": name}
        if schedule is not None:
            row["schedule"] = encode_schedule(schedule)
        name_warnings.check_stores([row], (each for each in context.directory("stores").values() if each["org"] == org))
        context.write_directory("stores", row)
        if retired and (reason := retirement_blocker(context, name, org=org)):
            logger.warning("%s was retired although %s", name, reason)

    def link(
        self,
        a: str,
        b: str,
        cost: int = 1,
        delay: str | timedelta = timedelta(0),
        *,
        org: str | None = None,
        both: bool = True,
    ) -> None:
        """Set the cost and delay between two sites.

        Args:
            a: Source site.
            b: Destination site.
            cost: Non-negative transport cost.
            delay: Message delivery delay, such as `"5m"`.
            org: Organization name. Optional if the lake has only one.
            both: Also apply to the reverse direction.

        Raises:
            UsageError: If a site is unknown, both sites are the same, or the cost or delay is invalid.
        """
        context = self._context
        org = context.resolve_org(org)
        sites = sorted({row["site"] for row in context.directory("stores").values() if row["org"] == org})
        if a == b:
            raise UsageError(f"Cannot link site {a!r} to itself. Specify two different sites.")
        for site in (a, b):
            if site not in sites:
                raise UsageError(f"Unknown site {site!r}.{did_you_mean(site, sites)}")
        if cost < 0:
            raise UsageError(f"Invalid link cost {cost}. Use a non-negative integer.")
        row = {"org": org, "cost": cost, "delay_s": int(parse_wait(delay).total_seconds())}
        pairs = [(a, b), (b, a)] if both else [(a, b)]
        context.write_directory("links", *({**row, "from_site": from_site, "to_site": to_site} for from_site, to_site in pairs))


def set_suspended(context: LakeContext, org: str | None = None, suspended: bool = True) -> None:
    """Suspend or resume content replication for an organization.

    Args:
        context: The open lake.
        org: Organization name. Optional if the lake has only one.
        suspended: Whether content replication is suspended.

    Raises:
        UsageError: If a name is unknown or a value is invalid.
        RefusedError: If another writer changed the entry concurrently.
    """
    existing = context.organization_entry(org)
    context.write_directory("organizations", {**existing, "suspended": suspended})


def _settings_to_keep(existing: Mapping[str, Any] | None) -> Mapping[str, Any]:
    """Return the row with an organization's profile and options. An invalid policy is replaced with the default one."""
    if existing is not None:
        with suppress(UsageError):
            policy_of(existing)
            return existing
    return {"profile": DEFAULT_PROFILE, "options": None}


def remove_link(context: LakeContext, a: str, b: str, *, org: str | None = None, both: bool = True) -> None:
    """Remove a configured link, so that the default cost and delay apply.

    Args:
        context: The open lake.
        a: Source site.
        b: Destination site.
        org: Organization name. Optional if the lake has only one.
        both: Also apply to the reverse direction.

    Raises:
        UsageError: If the link does not exist.
        RefusedError: If another writer changed the link concurrently.
    """
    org = context.resolve_org(org)
    existing = links_of(context, org)
    pairs = [pair for pair in ([(a, b), (b, a)] if both else [(a, b)]) if pair in existing]
    if not pairs:
        raise UsageError(f"There is no link from {a!r} to {b!r}.{did_you_mean(f'{a} {b}', map(' '.join, existing))}")
    context.write_directory("links", *({**existing[pair], "cost": None, "delay_s": None} for pair in pairs))
