"""`pfspark init`, `store` and `link`: create lakes and organizations, and configure stores and site links."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pfspark.cli import options, usage
from pfspark.cli.commands.inspection import print_query
from pfspark.cli.commands.organizations import apply_plan, warn_of_unlinked
from pfspark.cli.output import progress, screen
from pfspark.config.policy import DEFAULT_ORG, DEFAULT_PROFILE, positive_duration
from pfspark.config.schedules import parse_schedule
from pfspark.errors import NoLakeError, UsageError
from pfspark.model.constants import BIGINT_LIMIT
from pfspark.model.units import parse_size, parse_wait, unknown_name

if TYPE_CHECKING:
    from pfspark.lake import Lake

PANEL = "Organizations"

commands = typer.Typer()
store = typer.Typer(help="Add, update and list stores.")
commands.add_typer(store, name="store", rich_help_panel=PANEL)


class LinkGroup(usage.Group):
    """A command group that defaults to `set`, as in `pfspark link Redmond Paris`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments, inserting `set` if they do not start with a subcommand."""
        reserved = {*self.commands, *ctx.help_option_names}
        return super().parse_args(ctx, args if not args or args[0] in reserved else ["set", *args])


links = typer.Typer(cls=LinkGroup, help="Manage links between sites. `link SITE SITE` is short for `link set SITE SITE`.")
commands.add_typer(links, name="link", rich_help_panel=PANEL)

Name = Annotated[str, typer.Argument(help="Store name (letters, digits, '.', '_' and '-').")]
Site = Annotated[str, typer.Option(help="Site name. Messages within a site have no cost or delay.")]
Version = Annotated[str | None, typer.Option(help="Exchange version, such as 2007.")]
Preferred = Annotated[bool | None, typer.Option("--preferred/--not-preferred", help="Prefer this store for backfill.")]
Interval = Annotated[str | None, typer.Option(help="Replication interval, such as 15m.")]
SizeLimit = Annotated[str | None, typer.Option(help="Replication message size limit, such as 300KB.")]
Schedule = Annotated[str | None, typer.Option(help="Content replication schedule, such as Always or Sat.22:00-Sun.6:00.")]
Retired = Annotated[bool | None, typer.Option("--retired/--not-retired", help="Retire the store from the organization.")]


@commands.command(rich_help_panel=PANEL)
def init(
    lake: options.LakeName = None,
    org: Annotated[str | None, typer.Option("--org", envvar="PFSPARK_ORG", help="Organization name (default: main).")] = None,
    profile: Annotated[str | None, typer.Option(help="Replication profile (default: exchange_2007).")] = None,
    option: Annotated[list[str] | None, typer.Option(help="Override a profile option. Repeatable.", metavar="NAME=VALUE")] = None,
    start: Annotated[str | None, typer.Option(help="Start time of the replication cycles.", metavar="TIME")] = None,
    file: Annotated[str | None, typer.Option("--from", help="Organization file in the TOML format of `apply`.")] = None,
    host: options.Host = None,
    rejoin: Annotated[
        bool, typer.Option("--rejoin", help="Replace the lost lake of this host, and fill it by backfill.")
    ] = False,
    json: options.Json = False,
) -> None:
    """Create a lake with an organization, or add an organization to a lake."""
    from pfspark.config.files import values
    from pfspark.config.policy import load_profile, override
    from pfspark.config.resources import conf_folder

    overrides, start_time = options.parse_policy(option or []), options.optional_time(start)
    if file:
        if profile or option or start:
            raise UsageError(f"Cannot combine --from with --profile, --option or --start. Set them in {file}.")
        _init_from(file, lake, org, host=host, rejoin=rejoin, json=json)
        return
    if host or rejoin:
        raise UsageError("--site, --host and --rejoin require an organization file that declares the hosts. Add --from FILE.")
    where = options.require_lake(lake)
    org = DEFAULT_ORG if org is None else values.organization(org)  # validate before creating anything
    profile = DEFAULT_PROFILE if profile is None else profile
    override(load_profile(profile, conf_folder()), overrides)

    with progress.activity("creating the lake"), _open_or_create(where) as opened:
        _expect_new(opened, org)
        opened.organization(org, profile, overrides, start_time)
        screen.note(f"Created organization {org} in {opened._context.where}. Next: pfspark store add NAME --site SITE")


def _init_from(file: str, lake: str | None, org: str | None, *, host: str | None, rejoin: bool, json: bool) -> None:
    from pfspark.config.files import organization, values
    from pfspark.config.files.documents import organization_document
    from pfspark.lake.configuration import host_planning
    from pfspark.lake.configuration.planning import validate_new
    from pfspark.storage import locations

    document, source = organization_document(file)
    declared = organization.read(document, source, {})
    name = (declared.name or DEFAULT_ORG) if org is None else values.organization(org)
    directory = host_planning.directory_of(document, source)
    if host and not lake:
        if host not in declared.hosts:
            raise unknown_name("host", host, declared.hosts)
        lake = locations.absolute(declared.hosts[host], directory)
    where = options.require_lake(lake)
    location = locations.absolute(where, Path.cwd())
    hosting = host_planning.plan(declared, None, {}, where=location, directory=directory, host=host, rejoin=rejoin)
    validate_new(declared, name, hosting)  # validate before creating anything
    with progress.activity("creating the lake"), _open_or_create(where) as opened:
        from pfspark.lake.configuration.organizations import plan_declaration

        _expect_new(opened, name)
        plan = plan_declaration(opened._context, document, label=source, org=name, host=host, rejoin=rejoin)
        apply_plan(opened, plan, json=json)


def _expect_new(lake: Lake, org: str) -> None:
    if org in lake._context.organizations:
        raise UsageError(f"Organization {org!r} already exists in {lake._context.where}. Use `pfspark apply` to update it.")


def _open_or_create(where: str) -> Lake:
    from pfspark.lake import Lake

    start = options.lazy_session(where)
    try:
        return Lake.open(where, start)
    except NoLakeError:
        return Lake.create(where, start)


@store.command("add")
def add_store(
    name: Name, site: Site, version: Version = None, preferred: Preferred = None, interval: Interval = None,
    size_limit: SizeLimit = None, schedule: Schedule = None,
    host: Annotated[str | None, typer.Option(help="Host that runs the store, if the organization has hosts.")] = None,
    lake: options.LakeName = None, org: options.Org = None,
) -> None:  # fmt: skip
    """Add a store. It joins replication in the next round."""
    settings = _store_settings(version, preferred, interval, size_limit, schedule)
    with options.open_lake(lake) as opened:
        from pfspark.lake.configuration.organizations import unlinked_sites

        if name in _store_names(opened, org):
            raise UsageError(f"Store {name!r} already exists. Use `pfspark store set` to update it.")
        opened.store(name, site, org=org, host=host, **settings)
        warn_of_unlinked(unlinked_sites(opened._context, org=org))


@store.command("set")
def set_store(
    name: Name, site: Annotated[str | None, typer.Option(help="Site name.")] = None, version: Version = None,
    preferred: Preferred = None, interval: Interval = None, size_limit: SizeLimit = None, schedule: Schedule = None,
    retired: Retired = None, lake: options.LakeName = None, org: options.Org = None,
) -> None:  # fmt: skip
    """Update a store. Omitted settings keep their values."""
    settings = _store_settings(version, preferred, interval, size_limit, schedule)
    with options.open_lake(lake) as opened:
        stores = _store_names(opened, org)
        if name not in stores:
            raise unknown_name("store", name, stores)
        opened.store(name, site, org=org, retired=retired, **settings)


@store.command("list")
@options.tabular
def list_stores(
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False
) -> None:
    """List stores."""
    print_query("stores", None, None, lake, org, as_of, json)


@links.command("set")
def set_link(
    one: Annotated[str, typer.Argument(help="First site.")],
    other: Annotated[str, typer.Argument(help="Second site.")],
    cost: Annotated[int, typer.Option(help="Cost of the connection.", min=0, max=BIGINT_LIMIT - 1)] = 1,
    delay: Annotated[str, typer.Option(help="Message delivery delay.")] = "0m",
    one_way: Annotated[bool, typer.Option("--one-way", help="Apply only from the first site to the second.")] = False,
    lake: options.LakeName = None,
    org: options.Org = None,
) -> None:
    """Set the message cost and delay between two sites."""
    duration = parse_wait(delay)
    with options.open_lake(lake) as opened:
        opened.link(one, other, cost, duration, org=org, both=not one_way)


@links.command("remove")
def remove_link(
    one: Annotated[str, typer.Argument(help="First site.")],
    other: Annotated[str, typer.Argument(help="Second site.")],
    one_way: Annotated[bool, typer.Option("--one-way", help="Apply only from the first site to the second.")] = False,
    lake: options.LakeName = None,
    org: options.Org = None,
) -> None:
    """Remove a link, restoring the default cost of 1 and no delay."""
    with options.open_lake(lake) as opened:
        from pfspark.lake.configuration.directory import remove_link

        remove_link(opened._context, one, other, org=org, both=not one_way)


@links.command("list")
@options.tabular
def list_links(
    lake: options.LakeName = None, org: options.Org = None, as_of: options.AsOf = None, json: options.Json = False
) -> None:
    """List links between sites."""
    print_query("links", None, None, lake, org, as_of, json)


def _store_settings(
    version: str | None, preferred: bool | None, interval: str | None, size_limit: str | None, schedule: str | None
) -> dict[str, Any]:
    """Parse the store options, so that invalid values are rejected before the JVM starts."""
    if schedule is not None:
        parse_schedule(schedule)
    return {
        "version": version,
        "preferred": preferred,
        "interval": None if interval is None else positive_duration(interval),
        "size_limit": None if size_limit is None else parse_size(size_limit),
        "schedule": schedule,
    }


def _store_names(lake: Lake, org: str | None) -> list[str]:
    return sorted({store for store_org, store in lake._context.all_stores() if org in (None, store_org)})
