"""Schemas of the Delta tables of a lake.

`TABLES` are stored as Delta tables. A row that a round writes has the `round` number and the round's time `at`.
`state_schemas.VIEWS` are the inputs of a round; those in `STATE_TABLES` are also Delta tables. Intermediate results are
declared in `intermediate_schemas`, and JSON records in `output_schemas`. Spark schemas, DDL, empty DataFrames and the output of
`pfspark docs` are all derived from these declarations.

Ranges are inclusive, `cn_min` to `cn_max`. `origin` and `about` are replica labels (`PFS1`, `PFS1~2`). Times are UTC.
"""

from __future__ import annotations

from collections import ChainMap

from pfspark.model.constants import PRIORITIES, Action, Flag, MappingKind, Outcome, ReplicaStatus, RoundKind, TaskKind
from pfspark.model.keys import EDIT_KEY, TASK_KEY
from pfspark.model.state_schemas import REPLACEMENT_KEYS, VIEWS
from pfspark.model.table import (
    BLOCK_LIST,
    CHANGE_COUNTS,
    MESSAGE_TYPES,
    PREDECESSOR,
    PROPERTY,
    RANGE,
    RECIPIENT,
    ROW_VERSION,
    STATUS_RANGE,
    Table,
    by_name,
    columns,
    one_of,
)

_ROUND_COLUMNS = """
round | bigint | round that wrote the row; committed only if that round is in `rounds`
at | timestamp | time of the round on the organization's clock
"""

TABLES = by_name(
    [
        Table(
            "organizations",
            "an organization and its replication policy; the latest row per key is current",
            ("org",),
            columns("""
org | string | organization name
profile | string | exchange_2000, exchange_2003, exchange_2007 or modern
options | string | options that differ from the profile, as JSON
start | timestamp | time from which replication cycles are counted
suspended | boolean | whether content replication is suspended for the whole organization
at | timestamp | time of the configuration change
host | string | name of this lake among the organization's hosts; null if the organization runs in one lake
hosts | string | location of each host's lake, as JSON; null if the organization runs in one lake
rejoined | boolean | whether this lake replaces a lost lake of the same host
schemas | string | which tables and columns go to which site, as JSON; null if no file has declared that
"""),
            "administrators",
        ),
        Table(
            "stores",
            "the configuration of a store; the latest row per key is current",
            ("org", "store"),
            columns("""
org | string | organization name
store | string | store name
site | string | site of the store; cost and delay within a site are 0
version | string | server version, compared numerically
preferred | boolean | whether the store is a preferred backfill source (R99)
interval_s | bigint | replication interval in seconds; null to use the policy default
size_limit | bigint | message size limit in bytes; null to use the policy default
schedule | string | times when content may be sent; null for always
host | string | host that runs the store; null for this lake
retired | boolean | whether the store has been retired from the organization
at | timestamp | time of the configuration change
"""),
            "administrators",
        ),
        Table(
            "links",
            "a one-way link between two sites; the latest row per key is current",
            ("org", "from_site", "to_site"),
            columns("""
org | string | organization name
from_site | string | site of the requesting or sending store
to_site | string | destination site
cost | bigint | link cost; unlinked sites have cost 1 and no affinity; a null cost and delay remove the link
delay_s | bigint | message delay in seconds
at | timestamp | time of the configuration change
"""),
            "administrators",
        ),
        Table(
            "edits",
            "an edit submitted at a store; rows with a duplicate edit_id are ingested once",
            ("org", "edit_id"),
            columns(f"""
org | string | organization name
edit_id | string | edit ID, used to detect duplicates
store | string | store at which the edit was made
at | timestamp | time of the edit
place | bigint | order among edits with the same timestamp
action | string | {one_of(Action)}
folder | string | folder ID, or `@` plus the ID of the edit that creates the folder; null when creating a folder
item | string | item ID, or `@` plus the ID of the edit that posts the item; null for a post and for an edit by name
name | string | name of the item; without `item`, the key of an upsert or a deletion
properties | map<string,string> | folder properties or item headers to set
size | bigint | body size in bytes
hash | string | SHA-256 of the body
written | timestamp | when the row was written
batch_id | string | the `batch_id` of `Lake.submit`, or `stream:APP_ID:NUMBER` for a micro-batch
query_id | string | ID of the streaming query that submitted the micro-batch, if it is known
base | string | version that the author saw, or `@` plus the ID of the edit that made it; a JSON array if there are several
has_default_time | boolean | true for an edit by name whose submitter gave no time, so that it is never late
"""),
            "any client, at any time",
        ),
        Table(
            "content",
            "an item body, a block of a large one or the list of its blocks, addressed by SHA-256; duplicate rows are allowed",
            ("hash",),
            columns(f"""
hash | string | SHA-256 of the body or block
body | binary | raw bytes; null for a block list
envelope | binary | mbox `From ` line, if the body was imported from an mbox file
size | bigint | size of `body` in bytes; 0 for a block list
at | timestamp | when the body was added
blocks | {BLOCK_LIST} | for a block list, the hashes of the blocks in order, their total size and a checksum of the list
"""),
            "the client that submits the edit",
        ),
        Table(
            "changes",
            "a numbered change to an item or, in the hierarchy (folder 1-1), to a folder",
            ("org", "folder", "origin", "cn"),
            columns(f"""
org | string | organization name
folder | string | ID of the folder that the change number belongs to
origin | string | label of the replica that assigned the change number
cn | bigint | change number; consecutive for each folder and origin (R31)
object | string | ID of the changed item or folder, which is the change number that created it
action | string | {one_of(each for each in Action if each != Action.UPSERT)}
name | string | name of the item
properties | array<{PROPERTY}> | all properties (R27, R28), each with the stamp of the change that set it
predecessors | array<{PREDECESSOR}> | predecessor change list: the highest preceding change number for each origin
size | bigint | size in bytes of the body or, for a hierarchy change, of the properties
hash | string | SHA-256 of the body
made_at | timestamp | time of the user's edit; for a hierarchy change, the time in its stamp
edit_id | string | ID of the source edit, which can make several changes if it is by name; null if the store generated the change
{_ROUND_COLUMNS.strip()}
"""),
        ),
        Table(
            "messages",
            "a replication message and its recipients",
            ("org", "message_id"),
            columns(f"""
org | string | organization name
message_id | string | message ID, derived from the time, sender, type, folder and sequence
type | string | {MESSAGE_TYPES}
store | string | sending store
sender | string | label of the sender's replica
folder | string | folder ID; each message covers one folder (R52)
carries | array<{RANGE}> | change numbers included in the message
asks | array<{RANGE}> | change numbers requested by the message
status | array<{STATUS_RANGE}> | the sender's CNSet and the peer state reported to the sender (R48)
recipients | array<{RECIPIENT}> | each recipient, its delivery time and, if the delivery is lost or refused in transit, the reason
responders | array<string> | stores that must respond to a status request (R120)
flags | array<string> | {one_of(Flag)}
bytes | bigint | total size of the included bodies in bytes
priority | string | {", ".join(PRIORITIES)}: as set on the folder
{_ROUND_COLUMNS.strip()}
"""),
        ),
        Table(
            "receipts",
            "the outcome of a message at one recipient, or of an edit at its store",
            ("org", "store", "message_id", "edit_id"),
            columns(f"""
org | string | organization name
store | string | message recipient, or the store at which the edit was made
message_id | string | message ID; null for an edit
edit_id | string | edit ID; null for a message
type | string | message type or edit action
sender | string | message sender; null for an edit
folder | string | folder ID
outcome | string | {one_of(Outcome)}
reason | string | why the message or edit was refused or lost
place | bigint | order among edits with the same timestamp
{_ROUND_COLUMNS.strip()}
counts | {CHANGE_COUNTS} | for a message with changes, how many it included and how many were new to the recipient
"""),
        ),
        Table(
            "state",
            "a range in a store's replication state table (R79-R81)",
            ("org", "store", "folder", "entry", "about", "origin", "cn_min"),
            columns(f"""
org | string | organization name
store | string | store that owns the state table
folder | string | folder ID
entry | string | applied, empty (applied without content; a subset of applied), sent or reported
about | string | label of the replica that the range describes; the store's own replica for applied and sent
origin | string | label of the replica that assigned the change numbers
cn_min | bigint | first change number in the range
cn_max | bigint | last change number in the range, inclusive
relayed | boolean | whether the range was reported by a third store
{_ROUND_COLUMNS.strip()}
"""),
        ),
        Table(
            "replicas",
            "a change in the status of a replica",
            ("org", "store", "folder", "life", "standing"),
            columns(f"""
org | string | organization name
store | string | store name
folder | string | folder ID
life | bigint | incarnation of the replica; starts at 1 and increases after an erasure or restore
standing | string | replica status: {one_of(ReplicaStatus)}
{_ROUND_COLUMNS.strip()}
"""),
        ),
        Table(
            "backfill",
            "an event in a store's backfill array, such as a detected gap or a request",
            ("org", "store", "folder", "origin", "cn_min", "step", "attempt"),
            columns(f"""
org | string | organization name
store | string | store that is missing the changes
folder | string | folder ID
origin | string | label of the replica that assigned the change numbers
cn_min | bigint | first change number in the range
cn_max | bigint | last change number in the range, inclusive
step | string | heard (gap detected), asked (backfill requested) or named (`of` must respond to a status request; the range is \
unused; R126)
of | string | store that the request was sent to; null for heard
attempt | bigint | request count, starting at 1; 0 for heard
since | timestamp | time of the previous request; null for the first
due | timestamp | when the request is retried if the changes have not arrived
{_ROUND_COLUMNS.strip()}
"""),
        ),
        Table(
            "agenda",
            "a scheduled task for a folder at a store; the latest row per key is current",
            TASK_KEY,
            columns(f"""
org | string | organization name
store | string | store name
folder | string | folder ID
why | string | task type: {one_of(TaskKind)}
peer | string | peer store that the task concerns; empty if none
attempt | bigint | number of times the task has run
since | timestamp | when the task's timer started
due | timestamp | when the task is due; null if it is no longer pending
{_ROUND_COLUMNS.strip()}
"""),
        ),
        Table(
            "rounds",
            "a ledger entry; writing this row commits the round",
            ("round",),
            columns(f"""
round | bigint | round number; consecutive from 1
kind | string | {one_of(RoundKind)}
writer | string | writer that committed the round
turns | array<struct<org:string,now:timestamp>> | organizations in the round, each with its round time
began | timestamp | system time when the round started
ended | timestamp | system time when the round ended
versions | map<string,bigint> | Delta version of each table as of this round
cursors | map<string,bigint> | position up to which edits have been ingested and, at a host, each peer has been read
counts | map<string,bigint> | number of rows written to each table; negative for changes withdrawn after a rollback
next_due | map<string,timestamp> | when work is next due for each organization; omits those with no pending work
restored | array<struct<org:string,store:string,to:bigint>> | stores restored in this round, each to its state as of round `to`
digest | string | SHA-256 of this row and the previous digest
format | bigint | lake format version
facts | map<string,string> | digest of this round's rows in each table, or of all rows if maintenance rewrote the table
"""),
            "round, as its final commit",
        ),
    ]
)

ADDED_COLUMNS = {
    "rounds": ("facts",),
    "receipts": ("counts",),
    "content": ("blocks",),
    "organizations": ("host", "hosts", "rejoined", "schemas"),
    "edits": ("batch_id", "query_id", "base", "has_default_time"),
    "deferred_edits": ("base", "has_default_time"),
}
"""The columns that the tables of an older release may lack.

An older table gains them with its next write, and they are null in its earlier rows.
"""
STATE_TABLES = (
    "hierarchy", "folder_properties", "replica_lists", "backfill_array", "in_flight", "deferred_edits", "peer_contacts",
    "peer_incarnations",
)  # fmt: skip
"""The tables that store the replication state. They can be rebuilt from the history tables.

Rounds only append to these tables. A key's current rows come from the latest committed round that wrote the key, excluding
tombstones. Updating in place would defeat fencing: a superseded writer's appends can be ignored by their round number, but its
updates could not.
"""

_VERSIONING = columns("""
deleted | boolean | whether the row is a tombstone, which has only its key and removes the earlier rows of that key
round | bigint | round that wrote the row; the rows of the latest committed round are current for their key
""")
SUBMISSION_COLUMNS = ("written", "batch_id", "query_id")
"""The columns of `edits` that rounds do not read."""
_DEFERRED = Table(
    "deferred_edits",
    "an edit that a round has read but not ingested, because it was not due or its organization did not run",
    EDIT_KEY,
    tuple(column for column in TABLES["edits"].columns if column.name not in SUBMISSION_COLUMNS),
)


def _stored(view: Table) -> Table:
    """Return the table of a view. Added columns come last, as they do in a table that has gained them."""
    stored = sorted(view.columns + _VERSIONING, key=lambda column: column.name in ADDED_COLUMNS.get(view.name, ()))
    return Table(view.name, view.row_description, REPLACEMENT_KEYS[view.name], tuple(stored))


TABLES |= by_name(_stored(view) for view in (*VIEWS.values(), _DEFERRED) if view.name in STATE_TABLES)

IMAP_MAPPING, MICRO_BATCHES, PENDING_PURGES = "imap_mapping", "micro_batches", "pending_purges"
TABLE_RECORDS, SYNC_REQUESTS, SYNC_VERIFICATIONS = "table_records", "sync_requests", "sync_verifications"
KEY_TABLES = IMAP_MAPPING, TABLE_RECORDS, SYNC_VERIFICATIONS
"""The tables that can have the keys of replicated rows, in their rows and in the statistics of their Delta logs."""
BASE_SUFFIX = "/base"
"""Ends the `pair` of the rows of `table_records` that list the batches which stand in for records."""
OPTIONAL_TABLES = by_name(
    [
        Table(
            IMAP_MAPPING,
            "what `pfspark sync` knows about an IMAP server or a directory tree; the latest row per key is current",
            ("org", "store", "endpoint", "kind", "id", "uid"),
            columns(f"""
org | string | organization name
store | string | store that is synchronized
endpoint | string | IMAP account, as `user@host:port`, or `directory`; a leased directory's path; `sync ID` for health and held
kind | string | {one_of(MappingKind)}; a directory counts as a mailbox, and a file as a message
id | string | ID of the mailbox's mapping, which its messages share; the hash of a body; otherwise an ID of the row
uid | bigint | UID of a message, or a number that stands for one; otherwise 0
mailbox | string | name of the mailbox when the row was written; for a marker, the path of the tree; for `held`, the folder
uid_validity | bigint | UIDVALIDITY of the mailbox
root | string | for a mailbox or summary, the folder and the mailbox or tree that the sync was given; for `held`, pull or push
folder | string | for a mailbox, summary or marker, its folder, as `@` plus the ID of the edit that created it
path | array<string> | for a mailbox, the folder's path below the root when both last had the same name
first_new_uid | bigint | for a mailbox, the lowest UID that a new message can have; for `vanished`, the highest lost UID
edit_id | string | for a message, the ID of the edit that made its version
hash | string | SHA-256 of the body
identity | string | hash of the message without client flags and transport differences; the name of a file; the ID of a tree
occurrence | bigint | number of the message among the mailbox's copies with that identity; a marker's pass; a lease's idle seconds
is_held | boolean | whether a message stays although its item was deleted before the pairing, or a mailbox's access is settled
is_mail | boolean | for a body, whether it has mail headers
stamp | string | what identifies a message or file without reading it; a summary or health as JSON; the process of a lease
deleted | boolean | whether the row is a tombstone, which removes the earlier rows of its key
at | timestamp | when the row was written
"""),
            "`pfspark sync`",
        ),
        Table(
            MICRO_BATCHES,
            "a micro-batch that a sink has submitted, even an empty one; each sink of a stream adds a row",
            ("org", "app_id", "number"),
            columns("""
org | string | organization name
app_id | string | name of the stream
number | bigint | number of the micro-batch
batch_id | string | `stream:APP_ID:NUMBER`, as in `edits`
rows | bigint | number of input rows
digest | string | digest of the input rows, without their times and their order, followed by the sink's store and folder
query_id | string | ID of the streaming query, if it is known
at | timestamp | when the row was written
"""),
            "`Lake.sink`",
        ),
        Table(
            PENDING_PURGES,
            "a row of `content` that maintenance is about to delete, and on which no writer may rely",
            ("hash", "stored_at"),
            columns("""
hash | string | SHA-256 of the body or block
stored_at | timestamp | `at` of the row in `content`
after_round | bigint | last round of the ledger when the maintenance began
at | timestamp | when the row was written
"""),
            "`pfspark maintain`",
        ),
        Table(
            TABLE_RECORDS,
            "what the sync of a Delta table knows about one key, or about the whole table; the latest step per key is current",
            ("pair", "key", "step"),
            columns(f"""
pair | string | ID of the synchronized table, store and folder; `{BASE_SUFFIX}` follows it for a batch of the first copy
step | bigint | increasing number of the write; its rows count once a `state` of that step is confirmed
key | string | the key columns of a row, encoded as text, or the hash of a batch's body; null for a state
hash | bigint | hash of the row when the table last agreed with one of its versions; null if it had no such row
winner | {ROW_VERSION} | winning version; its `hash` is null for a deletion
losers | array<{ROW_VERSION}> | other undominated versions; null if there are none
superseded | array<{PREDECESSOR}> | merged predecessor lists of all known versions; null if empty
seen | array<{PREDECESSOR}> | versions that an edit of the row supersedes; null for all known ones
waits_for | string | starts with pull if the table's row cannot be sent yet, and with push if the winner cannot be written yet
state | string | progress of the sync, or the digest of a batch, as JSON; null for a key
at | timestamp | when the row was written
"""),
            "`pfspark sync --as table`",
        ),
        Table(
            SYNC_REQUESTS,
            "the last request of an administrator to a sync",
            ("sync",),
            columns("""
sync | string | ID of the sync
id | string | ID of the request
command | string | approve, reject, reset, `reset at once`, reseed or refill
listed_at | timestamp | `at` of the latest held deletion that is approved or rejected; null for a reset
run | string | run of the watching sync, with which a reset lapses
at | timestamp | when the row was written
"""),
            "`pfspark syncs` and `pfspark sync --reset`",
        ),
        Table(
            SYNC_VERIFICATIONS,
            "the last verification of a replicated table; the latest row per key is current",
            ("sync",),
            columns("""
sync | string | ID of the table's sync
checksum | string | checksum of the table's rows; null if they could not be compared
differing | bigint | number of keys whose rows differ from the replicated ones
problem | string | description of the differences, or why the rows could not be compared
since | timestamp | when that problem was first found; null if it ends with the next pass that has work
at | timestamp | when the verification began
"""),
            "`--verify`",
        ),
    ]
)
"""The tables that are created when they are first written. Rounds do not pin them, so any format can have them."""

STORED_TABLES = ChainMap(TABLES, OPTIONAL_TABLES)
TABLES_AND_VIEWS = ChainMap(TABLES, OPTIONAL_TABLES, VIEWS)
"""All tables and views by name, without the intermediate schemas. A state table has its stored columns here."""
