"""Enumerations and constants of the replication protocol.

Every fixed value in a table, message or query result is defined here, so that rules need no string literals for them.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from enum import StrEnum

HIERARCHY = "1-1"
"""The ID of the hierarchy, the folder whose items are the other folders (R5). Exchange logs use the same ID."""

ROOT = ""
"""The parent ID of a top-level folder."""


class MessageType(StrEnum):
    """Replication message types, as Exchange logs them (R65-R71)."""

    HIERARCHY = "0x2"
    CONTENT = "0x4"
    BACKFILL_REQUEST = "0x8"
    STATUS = "0x10"
    STATUS_REQUEST = "0x20"
    HIERARCHY_RESPONSE = "0x80000002"
    CONTENT_RESPONSE = "0x80000004"


CHANGE_MESSAGE_TYPES = (
    MessageType.HIERARCHY,
    MessageType.CONTENT,
    MessageType.HIERARCHY_RESPONSE,
    MessageType.CONTENT_RESPONSE,
)
"""The message types that carry changes. The others contain only CNSets."""


class Flag(StrEnum):
    """Message flags that qualify the type. Exchange logs do not show them."""

    DELETE_PENDING = "delete_pending"
    """Marks a status request from a delete-pending replica, or the status that answers such a request."""
    ACKNOWLEDGE = "acknowledge"
    """Marks a status in which an active replica's current incarnation confirms having a delete-pending replica's changes."""
    COPY = "copy"
    """Marks a duplicate delivery, created by the transport rather than the sender. Applies to any message type."""
    READ = "read"
    """Marks a status that the recipient's host has read from the sender's lake, because a third host is unreachable."""


class Entry(StrEnum):
    """Entry types of the replication state table (R79-R81)."""

    APPLIED = "applied"
    EMPTY = "empty"
    SENT = "sent"
    REPORTED = "reported"


class BackfillStep(StrEnum):
    """Events in the history of a backfill array entry (R85-R94)."""

    HEARD = "heard"
    ASKED = "asked"
    NAMED = "named"
    """A status request named the store as a responder (R126). The row's range of change numbers is unused."""


class ReplicaStatus(StrEnum):
    """The lifecycle states of a replica."""

    ACTIVE = "active"
    DELETE_PENDING = "delete pending"
    DELETE_NOW = "delete now"
    ERASED = "erased"


LIVE = (ReplicaStatus.ACTIVE, ReplicaStatus.DELETE_PENDING)
"""The statuses in which a replica takes part in replication. From `delete now` on, it is inactive."""


class Listing(StrEnum):
    """A store's entry in a replica list, stored as the folder property `replica:<store>`."""

    LISTED = "listed"
    REMOVED = "removed"
    """Removed from the list. Other stores record the replica as delete pending."""
    LEAVING = "leaving"
    """Removed. The replica writes this itself when a whole-object merge has undone its removal. Lists show `removed`."""
    GONE = "gone"
    """The removed replica has reported that it no longer holds any content."""


class Action(StrEnum):
    """The operation that an edit or a change applies to an item or folder (R11-R25)."""

    POST = "post"
    MODIFY = "modify"
    DELETE = "delete"
    UNDELETE = "undelete"
    """A new version of a deleted item."""
    UPSERT = "upsert"
    """An edit that posts or modifies the item of a name. Its change has one of those actions."""
    CREATE_FOLDER = "create_folder"
    SET_FOLDER = "set_folder"
    DELETE_FOLDER = "delete_folder"


HIERARCHY_ACTIONS = (Action.CREATE_FOLDER, Action.SET_FOLDER, Action.DELETE_FOLDER)
REVISION_ACTIONS = (Action.MODIFY, Action.DELETE, Action.UNDELETE)
"""The actions that add a version to an existing item."""
ITEM_ACTIONS = (Action.POST, Action.UPSERT, *REVISION_ACTIONS)


class RoundKind(StrEnum):
    """The type of a ledger entry."""

    CREATED = "created"
    OPENED = "opened"
    """A round number that a writer claimed but did not commit."""
    PLAYED = "played"
    RESTORED = "restored"
    MAINTAINED = "maintained"
    COPIED = "copied"
    """The last round of a backup that Spark wrote. The table versions in earlier rows are those of the source."""


MAX_SYNC_DELETIONS = 100
"""The default limit for the deletions that one sync applies to a folder."""
ROW_BATCH = "pfspark.rows"
"""The item property that marks a batch of a table's rows, which only the sync of a table reads. Its value is JSON."""
BATCH_NAME_PREFIX = "rows "
"""The start of the name of such an item. The ID of its change set follows."""
BATCH_RETENTION = timedelta(hours=12)
"""The longest time for which the body of a deleted batch is kept. Only a pass that is still reading it has any use for it."""


class MappingKind(StrEnum):
    """The subject of a row in `imap_mapping`."""

    MAILBOX = "mailbox"
    """A mailbox or a directory."""
    MESSAGE = "message"
    """A message or a file."""
    INTENTION = "intention"
    """A message or file that a sync was about to write or remove."""
    VANISHED = "vanished"
    """A mailbox whose messages up to a UID vanished together with all others."""
    SUMMARY = "summary"
    """The result of the last pass over a folder, which holds until a side changes."""
    MARKER = "marker"
    """The last pass that changed a directory tree."""
    MOUNT = "mount"
    """A mount point within a directory tree."""
    PATTERN = "pattern"
    """A pattern whose matches a pass has left out."""
    ACCESS = "access"
    """Who could use a version of a file."""
    DIRECTORY_ACCESS = "directory_access"
    """Who could use a directory."""
    BODY = "body"
    LEASE = "lease"
    HEALTH = "health"
    """How a sync is doing."""
    HELD = "held"
    """A deletion that waits for an administrator."""


class Outcome(StrEnum):
    """The outcome of a message at one recipient, or of an edit at its store."""

    APPLIED = "applied"
    NOTHING_NEW = "nothing_new"
    REFUSED = "refused"
    LOST = "lost"


class Reason(StrEnum):
    """The reason why a message or edit was refused or lost."""

    NO_REPLICA_HERE = "no_replica_here"
    UNKNOWN_FOLDER = "unknown_folder"
    FOLDER_DELETED = "folder_deleted"
    UNKNOWN_ITEM = "unknown_item"
    ITEM_DELETED = "item_deleted"
    UNKNOWN_BASE = "unknown_base"
    """The item has no version that the edit's base names."""
    STALE_BASE = "stale_base"
    """The store has itself changed the item since the edit's base."""
    UNCHANGED = "unchanged"
    """The edit has nothing to do. Its receipt has the outcome `nothing_new`, and no reason."""
    LATE = "late"
    """The store has already made a newer change under the edit's name. Its receipt has the outcome `nothing_new`."""
    LAST_REPLICA = "last_replica"
    NOT_LISTED = "not_listed"
    NOT_LEAVING = "not_leaving"
    """A replica tried to record its own removal, but is back on the replica list. Not reported to users."""
    ALREADY_TAKEN_IN = "already_taken_in"
    UNKNOWN_STORE = "unknown_store"
    CUT_OFF = "cut_off"
    DOWN = "down"
    UNREACHABLE = "lost_on_the_way"
    BAD_VALUE = "bad_value"
    """The edit is malformed, for example by a non-numeric value for a number, an unknown action or an out-of-range time."""
    TOO_DEEP = "too_deep"
    """The folder or one of its descendants would be deeper than `MAX_FOLDER_DEPTH`."""
    WRONG_HOST = "wrong_host"
    """The lake that has the edit, or from which the message was pulled, does not run the store that made it."""
    DAMAGED_BODY = "damaged_body"
    """The sender's copy of a body does not match its hash or cannot be read."""
    MISSING_BODY = "missing_body"
    """The sender's lake no longer has a body, and no later version of the item hides it."""
    NO_SPACE = "no_space"
    """A large body does not fit on the disk of the recipient's lake."""
    MISSING_CHANGE = "missing_change"
    """The sender's lake has no row for a change number in the message."""
    ROLLED_BACK = "rolled_back"
    """The message was in flight when changes were withdrawn after a rollback."""


TRANSFER_REFUSALS = (
    Reason.WRONG_HOST,
    Reason.NO_REPLICA_HERE,
    Reason.DAMAGED_BODY,
    Reason.MISSING_BODY,
    Reason.MISSING_CHANGE,
    Reason.NO_SPACE,
)
"""The reasons for which a host refuses a message while pulling it. They are stored in the recipient's `lost` field."""
VERIFICATION_FAILURES = tuple(reason for reason in TRANSFER_REFUSALS if reason != Reason.NO_REPLICA_HERE)
"""The refusals that point to a problem in the lake from which the message was pulled."""


class Cause(StrEnum):
    """The reason why a change is present at or missing from a store. The first member that applies is used."""

    HERE = "here"
    SUPERSEDED = "superseded"
    """A later version of the item is visible."""
    DELETED = "deleted"
    EXPIRED = "expired"
    """The change number was applied without content."""
    LOSER = "loser"
    """The version is kept but lost a conflict."""
    NOT_TAKEN_IN = "not_taken_in"
    """The edit has not been ingested yet."""
    REFUSED = "refused"
    """The edit was refused."""
    NO_REPLICA = "no_replica"
    SUSPENDED = "suspended"
    """Content replication is suspended for the organization."""
    NOT_SENT = "not_sent"
    ON_ITS_WAY = "on_its_way"
    ASKED = "asked"
    WAITING_TO_ASK = "waiting_to_ask"
    NOBODY_HAS_IT = "nobody_has_it"
    REFUSED_HERE = "refused_here"
    """The store refused the message that carried the change."""
    NOT_HEARD = "not_heard"


class HostCause(StrEnum):
    """The additional causes at a host. It knows only what it has sent to the stores of other hosts, and what they reported."""

    NOT_LISTED = "not_listed"
    """The remote store is not on this lake's copy of the replica list."""
    REPORTED = "reported"
    """The remote store is reported to have the change."""
    NOT_PULLED = "not_pulled"
    """This lake sent the change to the remote store, whose host is not known to have pulled that round."""
    PULLED = "pulled"
    """The remote store's host has pulled a message with the change, but the store has not reported having it."""
    NOT_REPORTED = "not_reported"
    """This lake has not sent the change to the remote store, and the store has not reported having it."""
    NO_KNOWN_SOURCE = "no_known_source"
    """No source advertises the change to a local store. It replaces `nobody_has_it` if another host has a replica."""


class PlanAction(StrEnum):
    """The effect of applying an organization file on one object."""

    ADD = "add"
    CHANGE = "change"
    REMOVE = "remove"
    STAYS = "stays"
    """The object is not in the file but is kept, because pruning was not requested or is not possible yet."""
    SAME = "same"


class Hop(StrEnum):
    """An event in the replication history of a change. Members are ordered as they occur in a round, incoming first."""

    FORGOTTEN = "forgotten"
    """The store was restored to a time before it had the change."""
    NUMBERED = "numbered"
    LOST = "lost"
    REFUSED = "refused"
    ARRIVED = "arrived"
    APPLIED = "applied"
    SUPERSEDED = "superseded"
    """The store holds a version derived from this one."""
    SETTLED = "settled"
    """The change had expired and was applied without content."""
    REPORTED = "reported"
    """The store received a report that a store of another host has the change."""
    HEARD = "heard"
    """The store detected that the change is missing."""
    SENT = "sent"
    ASKED = "asked"
    ANSWERED = "answered"


class TaskKind(StrEnum):
    """The type of a task that is scheduled for a folder at a store."""

    SEND = "send"
    """Local changes wait for the next replication cycle (R43)."""
    BACKFILL = "backfill"
    """The backfill timeout of a gap expires (R91)."""
    INQUIRE = "inquire"
    """`peer` has not answered a status request (R130)."""
    ASK = "ask"
    """A status request is due after a restore or restart (R132-R134), or at first startup, when `since` is null (R131)."""
    STATUS = "status"
    """The unsolicited status message after the last change is due (R136)."""
    REPEAT = "repeat"
    """Status is repeated while a peer is reported to lack changes that this replica has."""
    EXPIRE = "expire"
    """Items may exceed their age limit by the next nightly maintenance."""
    ERASE = "erase"
    """The replica is erased in the next nightly maintenance."""
    NEWS = "news"
    """The organization's policy, stores or links have changed."""


MAX_BODY_BYTES = 64 << 20
"""The largest body of a bulk write. A row is copied several times between Python, Arrow and the JVM: with two tasks writing
Parquet, rows of 120 MiB exhausted a 2 GiB heap, and rows of 64 MiB did not."""
MAX_FOLDER_DEPTH = 32
"""The maximum depth at which an edit may place a folder. No client displays a deeper hierarchy."""
MIN_TIME, MAX_TIME = datetime(1900, 1, 1, tzinfo=UTC), datetime(8999, 12, 31, tzinfo=UTC)
"""The range of valid times. It leaves room for any time zone offset and a further round within Python's `datetime` range."""
BIGINT_LIMIT = 2**62
"""The exclusive upper bound of sizes and other numbers, so that the sum of two fits in a `bigint` column."""
BEFORE_ALL, AFTER_ALL = -(2**30), 2**30
"""Positions before and after those of a round's user edits, which count from 1."""
UNLIMITED = 2**31 - 1
"""The limit on updates per message that stands for no limit."""
MAX_DURATION_S = 10**11
"""The upper bound of a duration in seconds: more than `units.parse_duration` can return, and far from overflowing."""
SCHEDULE_PATTERN = r"\A(\d{1,5}-\d{1,5}(,\d{1,5}-\d{1,5})*)?\z"
"""The stored form of a schedule: `opens-closes,...` in minutes of the week, or an empty string for Never.

The pattern is valid in both Java and Arrow.
"""
DELETED = "deleted"
NAME = "name"
PARENT = "parent"
REMOVED = "removed"
"""The folder property with which a sync marks a folder whose mailbox or directory a user has deleted: `true` or `false`."""
OF_REPLICATE = "replicate"
"""The property that marks a folder as created by `replicate`. A schema's can also have `replicate:STORE`, with `CallLimits`."""
UMASK, PARENT_UMASK = "umask", "parent_umask"
"""The properties of an item or folder that say whom its file or directory keeps out at its source. See `documents.privacy`."""
ERASE_WITHIN = "erase_within"
"""The property of a schema's folder with the seconds in which its tables' deleted values must leave the lakes, or `none`."""
DELETED_ITEM_RETENTION = "deleted_item_retention"
"""The folder property that overrides the policy of that name, in seconds."""
REPLICA_PREFIX = "replica:"
"""The folder properties that the rules read. A replica list has one property per store, named with `REPLICA_PREFIX`."""
PRIORITIES = ("not urgent", "normal", "urgent")
"""The transport priorities of replication messages, set per folder. The default is normal."""
REINGESTED_PREFIX = "again:"
"""The ID prefix of an edit that a restore submits again (`losses.new_ids`)."""
WHOLE_OBJECT = "*"
"""The pseudo-property that holds the winning version's stamp when the hierarchy merges whole objects.

As a prefix (`*replica:PFS1`), it marks a store-generated value that a later version of the folder has overruled.
"""
STORE_GENERATED = "by itself"
"""The value of `WHOLE_OBJECT` when the store holds only store-generated versions of the folder, and none by a user."""
MAX_RESPONDERS = 3
"""Up to three servers are placed in a responder list (R121)."""
EXCHANGE_2000 = 6.0
"""The lowest server version that is treated as Exchange 2000 or later (R111)."""
SORTS_LAST = 2**62
"""The value of a sort key that does not apply to a backfill source. It sorts after every real value."""
