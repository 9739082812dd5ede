"""The schema of scenario files: one model per TOML table, with a parser for each value.

Three kinds of file use it: a scenario, an organization (`pfspark apply`), and a change to an existing organization (`pfspark
whatif`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Annotated, Any

from pydantic import Field

from pfspark import cntext
from pfspark.config import policy
from pfspark.config.files import values
from pfspark.config.validation import ConfigModel, parsed_by, parsed_in_context
from pfspark.model.constants import MIN_TIME
from pfspark.model.units import parse_size, parse_time, parse_wait

MAX_ITEMS = 1_000_000
"""Maximum total of a scenario's initial and posted items. Each item is a row in memory."""


@dataclass(frozen=True)
class ParseContext:
    """The store and site names that a table may refer to, and the base time for offsets."""

    stores: Sequence[str] = ()
    sites: Sequence[str] = ()
    start: datetime = MIN_TIME


# --- values -----------------------------------------------------------------------------------------------------------

Text = Annotated[str, parsed_by(values.non_blank)]
Flag = bool
Duration = Annotated[timedelta, parsed_by(policy.positive_duration)]
Wait = Annotated[timedelta, parsed_by(parse_wait)]
Offset = Annotated[timedelta, parsed_by(values.offset)]
Size = Annotated[int, parsed_by(parse_size)]
Fraction = Annotated[float, parsed_by(values.fraction)]
NonNegativeInt = Annotated[int, parsed_by(values.number(0))]
Count = Annotated[int, parsed_by(values.number(1, MAX_ITEMS))]
Version = Annotated[str, parsed_by(values.version)]
Schedule = Annotated[str, parsed_by(values.schedule)]
Age = Annotated[timedelta | None, parsed_by(policy.parse_age_limit)]
Priority = Annotated[str, parsed_by(values.priority)]
Path = Annotated[str, parsed_by(values.path)]
PathSegment = Annotated[str, parsed_by(values.path_segment)]
FolderRef = Annotated[str, parsed_by(values.folder_ref)]
FolderOrHierarchy = Annotated[str, parsed_by(values.folder_or_hierarchy)]
Time = Annotated[datetime, parsed_by(parse_time)]
TimeOrOffset = Annotated[datetime, parsed_in_context(lambda context: values.time_from(context.start))]
CnSetValue = Annotated[cntext.CnSet, parsed_in_context(lambda context: values.cnset(context.stores))]
StoreName = Annotated[str, parsed_in_context(lambda context: values.one_of("store", context.stores))]
StoreNames = Annotated[tuple[str, ...], parsed_in_context(lambda context: values.list_of(values.one_of("store", context.stores)))]
SiteName = Annotated[str, parsed_in_context(lambda context: values.one_of("site", context.sites))]
SiteNames = Annotated[tuple[str, ...], parsed_in_context(lambda context: values.list_of(values.one_of("site", context.sites)))]
TableNames = Annotated[tuple[str, ...], parsed_by(values.list_of(values.one_of("table", ["state", "items", "folders"])))]
TrueOnly = Annotated[bool, parsed_by(values.true_only)]

# --- files ------------------------------------------------------------------------------------------------------------


class Scenario(ConfigModel):
    """A scenario file."""

    name: Text | None = None
    profile: Text | None = None
    start: Time
    end: Any
    interval: Duration | None = None
    seed: NonNegativeInt = 0
    policy: dict[str, Any] = Field(default_factory=dict)
    stores: dict[str, Any]
    folders: dict[str, Any] = Field(default_factory=dict)
    links: list[Any] = Field(default_factory=list)
    faults: list[Any] = Field(default_factory=list)
    steps: list[Any] = Field(default_factory=list)


class Organization(ConfigModel):
    """An organization file. Keys that only apply to running a scenario are accepted and ignored."""

    name: Text | None = None
    profile: Text | None = None
    start: Time | None = None
    suspended: Flag | None = None
    policy: dict[str, Any] = Field(default_factory=dict)
    hosts: dict[str, Any] = Field(default_factory=dict)
    stores: dict[str, Any] = Field(default_factory=dict)
    folders: dict[str, Any] = Field(default_factory=dict)
    links: list[Any] = Field(default_factory=list)
    schemas: dict[str, Any] = Field(default_factory=dict)
    end: Any = None
    interval: Any = None
    seed: Any = None
    faults: Any = None
    steps: Any = None


class Change(ConfigModel):
    """A what-if change to an existing organization."""

    profile: Text | None = None
    seed: NonNegativeInt | None = None
    policy: dict[str, Any] = Field(default_factory=dict)
    links: list[Any] = Field(default_factory=list)
    faults: list[Any] = Field(default_factory=list)
    steps: list[Any] = Field(default_factory=list)


# --- the directory ----------------------------------------------------------------------------------------------------


class Store(ConfigModel):
    """[stores.NAME] of a scenario."""

    site: Text | None = None
    version: Version | None = None
    preferred: Flag | None = None
    interval: Duration | None = None
    size_limit: Size | None = None
    schedule: Schedule | None = None


class DeclaredStore(Store):
    """[stores.NAME] of an organization."""

    retired: Flag | None = None
    host: Text | None = None


class Host(ConfigModel):
    """[hosts.NAME] of an organization."""

    lake: Text
    retired: Flag | None = None


class Link(ConfigModel):
    """[[links]]: `sites` for both directions, or `from` and `to` for one."""

    sites: SiteNames | None = None
    from_site: SiteName | None = Field(None, alias="from")
    to_site: SiteName | None = Field(None, alias="to")
    cost: NonNegativeInt | None = None
    delay: Wait | None = None


class Fault(ConfigModel):
    """[[faults]]: message loss, duplication or delay during a period."""

    sender: StoreName | None = Field(None, alias="from")
    recipient: StoreName | None = Field(None, alias="to")
    since: TimeOrOffset | None = None
    until: TimeOrOffset | None = None
    lost: Fraction | None = None
    twice: Fraction | None = None
    late: Wait | None = None


class Properties(ConfigModel):
    """The properties that a scenario may set on its initial folders."""

    schedule: Schedule | None = None
    size_limit: Size | None = None
    age_limit: Age = None
    conflict: policy.Conflict | None = None

    def properties(self) -> dict[str, Any]:
        """Return the specified properties. An age limit of None is included and means that items never expire."""
        return {name: value for name, value in self.specified().items() if name in FolderProperties.model_fields}


class FolderProperties(Properties):
    """All properties that can be set on a folder."""

    deleted_item_retention: Wait | None = None
    erase_within: Age = None
    description: Text | None = None  # R17
    note: Text | None = None  # R18
    permissions: Text | None = None  # R16
    priority: Priority | None = None


class Folder(Properties):
    """[folders."/PATH"] of a scenario."""

    replicas: StoreNames | None = None
    holds: CnSetValue | None = None


class DeclaredFolder(FolderProperties):
    """[folders."/PATH"] of an organization."""

    replicas: StoreNames | None = None
    holds: Any = None


# --- steps ------------------------------------------------------------------------------------------------------------


class StoreCommand(ConfigModel):
    """The arguments of a step's command that runs at one store."""

    store: StoreName

    def args(self) -> dict[str, Any]:
        """Return the arguments in the form that `sim.steps.Step` stores."""
        return dict(self)


class FolderCommand(StoreCommand):
    """A command on one folder."""

    folder: FolderRef


class Post(FolderCommand):
    """The arguments of `post`."""

    item: Text | None = None
    count: Count = 1
    size: Size = 1024


class Modify(FolderCommand):
    """The arguments of `modify`."""

    item: Text
    size: Size = 1024
    base: Text | None = None


class Delete(FolderCommand):
    """The arguments of `delete`."""

    item: Text
    base: Text | None = None


class DeleteByName(FolderCommand):
    """The arguments of `delete_by_name`."""

    name: Text


class Upsert(DeleteByName):
    """The arguments of `upsert`."""

    size: Size = 1024


class CreateFolder(FolderProperties, StoreCommand):
    """The arguments of `create_folder`."""

    path: Path
    replicas: StoreNames | None = None

    def args(self) -> dict[str, Any]:
        """Return the arguments with the properties grouped. The replica list defaults to the creating store."""
        replicas = self.replicas or (self.store,)
        return {"store": self.store, "path": self.path, "replicas": replicas, "properties": self.properties()}


class RenameFolder(FolderCommand):
    """The arguments of `rename_folder`."""

    name: PathSegment


class MoveFolder(FolderCommand):
    """The arguments of `move_folder`."""

    to: FolderRef


class SetFolder(FolderProperties, FolderCommand):
    """The arguments of `set_folder`."""

    def args(self) -> dict[str, Any]:
        """Return the arguments with the properties grouped."""
        return {"store": self.store, "folder": self.folder, "properties": self.properties()}


class ReplicaListChange(FolderCommand):
    """The arguments of `add_replica` and `remove_replica`."""

    replica: StoreName


class Restore(StoreCommand):
    """The arguments of `restore`."""

    to: TimeOrOffset


class Why(StoreCommand):
    """The arguments of `why`."""

    folder: FolderOrHierarchy
    item: Text | None = None


class Step(ConfigModel):
    """[[steps]]: a time and one command."""

    at: TimeOrOffset
    post: Post | None = None
    modify: Modify | None = None
    delete: Delete | None = None
    upsert: Upsert | None = None
    delete_by_name: DeleteByName | None = None
    create_folder: CreateFolder | None = None
    rename_folder: RenameFolder | None = None
    move_folder: MoveFolder | None = None
    delete_folder: FolderCommand | None = None
    set_folder: SetFolder | None = None
    add_replica: ReplicaListChange | None = None
    remove_replica: ReplicaListChange | None = None
    cut: StoreNames | None = None
    heal: StoreNames | None = None
    down: StoreNames | None = None
    up: StoreNames | None = None
    restore: Restore | None = None
    suspend: TrueOnly | None = None
    resume: TrueOnly | None = None
    clock: Offset | None = None
    why: Why | None = None
    show: TableNames | None = None

    def commands(self) -> dict[str, dict[str, Any]]:
        """Return the arguments of each specified command, by command name."""
        specified = {command: value for command, value in self.specified().items() if command != "at"}
        return {
            command: value.args() if isinstance(value, StoreCommand) else _plain_args(command, value)
            for command, value in specified.items()
        }


COMMANDS = tuple(name for name in Step.model_fields if name != "at")
_ARGUMENT_NAMES = {**dict.fromkeys(("cut", "heal", "down", "up"), "stores"), "clock": "wrong", "show": "what"}
"""The argument name for each command that takes a plain value instead of a table."""


def _plain_args(command: str, value: Any) -> dict[str, Any]:
    return {_ARGUMENT_NAMES[command]: value} if command in _ARGUMENT_NAMES else {}
