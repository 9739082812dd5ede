"""Schemas of the JSON records that commands print.

Keys may be added to a record, but never removed or renamed. Query result schemas, CSV files and the output of `pfspark docs` are
derived from these declarations.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from pfspark.model.schemas import STORED_TABLES
from pfspark.model.table import MESSAGE_TYPES, Column, columns

JsonRecord = dict[str, Any]
"""A JSON record before serialization: its `kind` and the keys declared for that kind."""


@dataclass(frozen=True)
class RecordSchema:
    """The schema of one kind of JSON record: its description, the commands that print it, and its keys other than `kind`.

    Types are Spark types, plus two string formats: `time` (`2026-01-05T00:15:00Z`) and `set` (`PFS1:1-11:17,PFS2:1-20`).
    A type with `?` may be null, and a key with `?` may be absent. An `object` has arbitrary keys and values.
    """

    kind: str
    description: str
    commands: tuple[str, ...]
    keys: tuple[Column, ...]

    @property
    def ddl(self) -> str:
        """The schema as a Spark DDL string. Times become timestamps, and sets become strings for `cnset.from_text`.

        >>> RECORD_SCHEMAS["loss"].ddl
        'org string, store string, folder string, id string, numbers string, changes bigint'
        """
        return ", ".join(f"{column.name} {column.type}" for column in self.columns)

    @property
    def columns(self) -> tuple[Column, ...]:
        """The keys as the columns of `ddl`."""

        def spark_type(declared: str) -> str:
            return re.sub(r"\bset\b|^object$", "string", re.sub(r"\btime\b", "timestamp", declared)).replace("?", "")

        return tuple(Column(key.name.removesuffix("?"), spark_type(key.type), key.description) for key in self.keys)


_ORG_COLUMNS = """
org | string | organization name
at | time | time on the organization's clock
"""
_REPLICA_COLUMNS = f"""
{_ORG_COLUMNS.strip()}
store | string | store name
folder | string | folder path at the store, or the folder ID if the store does not know the path; 1-1 is the hierarchy
"""
_SYNC_PROBLEM = "problem:string,count:bigint,since:time?,age_s:bigint?,says:string"


def _record(kind: str, description: str, commands: str, keys: str) -> RecordSchema:
    return RecordSchema(kind, description, tuple(commands.split(", ")), columns(keys))


RECORD_SCHEMAS = {
    each.kind: each
    for each in [
        _record(
            "message", "a sent replication message", "play, round, run, demo, log messages", f"""
{_ORG_COLUMNS.strip()}
type | string | {MESSAGE_TYPES}
from | string | sending store
to | array<string> | recipient stores
folder | string | folder path at the sender; 1-1 is the hierarchy
id? | string | folder ID; present if the path is ambiguous at the store
carries | set | change numbers included in the message
asks | set | change numbers requested by the message
bytes | bigint | total size in bytes of the included bodies or, for hierarchy changes, of the properties
priority? | string | not urgent or urgent; absent for normal priority
"""),
        _record(
            "refused", "an edit refused by its store, or a message refused by its recipient", "play, round, run, demo", f"""
{_ORG_COLUMNS.strip()}
store | string | store that refused the edit or message
what | string | edit or message
step? | bigint? | scenario step that made the edit (scenarios only)
edit? | string? | edit ID (lakes only)
reason | string | reason for the refusal
type? | string? | message type or edit action; in a scenario, the action of the step
folder? | string? | folder path or ID
item? | string? | item name or ID (edits only)
"""),
        _record(
            "state", "the replication state of a replica that has not been erased",
            "state, play, demo", f"""
{_REPLICA_COLUMNS.strip()}
id? | string | folder ID; present if the path is ambiguous at the store
applied | set | change numbers that the replica has applied
empty | set | subset of `applied` that was applied without content
sent | set | change numbers that the replica has sent
reported | map<string,set> | change numbers that each peer is reported to have, by store
missing | set | change numbers in the backfill array that a peer reports having
lost | set | change numbers in the backfill array that no peer still reports having
life | bigint | incarnation of the replica
standing | string | replica status: active, delete pending or delete now
"""),
        _record(
            "item", "an item as it appears to readers at a store", "items, play", f"""
{_REPLICA_COLUMNS.strip()}
id? | string | folder ID; present if the path is ambiguous at the store
item | string | item ID, which is the change number that created the item
name | string? | item name
version | string | change number of the visible version
deleted | boolean | whether the visible version is a deletion
conflict | boolean | whether the item has concurrent versions that no later change supersedes
losers | array<string> | change numbers of the conflicting versions that are not visible
"""),
        _record(
            "mail", "a mail that matches a search", "search", f"""
{_ORG_COLUMNS.strip()}
store | string | store name
folder | string | folder path at the store
item | string | item ID
version | string | change number of the visible version
size | bigint | body size in bytes
sent_at | time? | time in the Date header
sender | string? | address in the From header
sender_name | string? | name in the From header
to | array<string> | addresses in the To headers
cc | array<string> | addresses in the Cc headers
subject | string? | decoded subject
message_id | string? | message ID, with its angle brackets
attachments | array<struct<name:string?,media_type:string,size:bigint,sha256:string>> | the attachments; the size and hash \
are those of the decoded bytes
"""),
        _record(
            "folder", "a folder in a store's copy of the hierarchy", "folder list, folder show, replica list, play", f"""
{_ORG_COLUMNS.strip()}
store | string | store name
path | string | folder path
id | string | folder ID, which is the change number that created the folder
replicas | map<string,string> | status of each replica, by store
properties? | map<string,string> | other folder properties, in configuration syntax (`folder show` only)
"""),
        _record(
            "end", "the result of a scenario, printed last for each organization", "play", f"""
{_ORG_COLUMNS.strip()}
rounds | bigint | number of rounds in the simulated period, including idle rounds
converged | boolean | whether all active replicas are in sync and all stores have the same hierarchy
missing | bigint | number of changes still in backfill arrays
violations | bigint | number of rows that violate an invariant
broken? | map<string,bigint> | number of violating rows by invariant; absent if there are none
"""),
        _record(
            "results", "the summary of a run, written as a single object to the `--results` file", "round, run", """
lake | string? | lake location, as specified
began | time | system time when the run started
ended | time | system time when the run ended
took_ms | bigint | duration in milliseconds
status | string | success or error
exit_code | bigint | exit code of the command
message | string? | error message
rounds | array<struct<round:bigint?,at:time,rows:bigint,took_ms:bigint>> | number (null for a dry run), time, rows written and \
duration of each round
refused | bigint | number of refused edits
"""),
        _record(
            "scenario", "an available scenario", "play", """
name | string | name to pass to `pfspark play`
called | string | name of the scenario's organization
profile | string | replication profile
lasts | string | simulated duration
says | string | description of the scenario
file | string | path of the scenario file
"""),
        _record(
            "plan", "a planned or applied change from an organization file", "apply, init", """
org | string | organization name
what | string | add, change, remove, stays (kept although not in the file) or same
of | string | organization, option, host, store, link, folder, replica, schema or table
name | string | name of the object; for a replica, the folder path
before | map<string,string> | old values of the changed settings, in configuration syntax; all settings for stays and remove
after | map<string,string> | new values
says | string? | why the object is kept, what a retired store still holds, or what starts or stops leaving this site
"""),
        _record(
            "organization", "an organization's configuration, in the structure of an organization file", "show", f"""
{_ORG_COLUMNS.strip()}
store | string? | store whose hierarchy is shown; null if there are no stores
profile | string | exchange_2000, exchange_2003, exchange_2007 or modern
start | time | time from which replication cycles are counted
suspended | boolean | whether content replication is suspended
options | map<string,string> | options that differ from the profile
stores | map<string,map<string,string>> | settings of each store
links | array<map<string,string>> | site links; an entry with `sites` applies in both directions
folders | map<string,map<string,string>> | properties and replicas of each folder, by path
hosts? | map<string,string> | location of each host's lake; absent if the organization runs in one lake
schemas? | map<string,map<string,string>> | settings of each declared schema, and of each table as `schema.table`
"""),
        _record(
            "option", "a policy option and its effective value", "org show", f"""
{_ORG_COLUMNS.strip()}
option | string | option name
value | string | effective value
profile | string | default value in the profile
differs | boolean | whether the profile's value is overridden
says | string | description of the option
"""),
        _record(
            "link", "a one-way link between two sites", "link list", f"""
{_ORG_COLUMNS.strip()}
from_site | string | site of the requesting or sending store
to_site | string | destination site
cost | bigint | link cost
delay_s | bigint | message delay in seconds
"""),
        _record(
            "gap", "a range of missing changes in a backfill array", "gaps, demo", f"""
{_REPLICA_COLUMNS.strip()}
id? | string | folder ID; present if the path is ambiguous at the store
origin | string | label of the replica that assigned the change numbers
cn_min | bigint | first change number in the range
cn_max | bigint | last change number in the range, inclusive
heard | time | when the store detected the gap
attempt | bigint | number of backfill requests sent
asked | time? | time of the last request; null if none has been sent
of | string? | store that the last request was sent to
due | time? | time of the next request; null if no source has the changes or replication is suspended
"""),
        _record(
            "why", "an explanation of why a set of changes is present at or missing from a store", "why, play", f"""
{_REPLICA_COLUMNS.strip()}
id? | string | folder ID; present if the path is ambiguous at the store
item | string | change numbers as a CNSet; for an edit without a change number, its name or `@` plus the edit ID
here | boolean | whether the store has the changes
cause | string | first cause that applies; see `pfspark docs troubleshooting`
since | time? | when the cause began to apply; null if not recorded
says | string | explanation in plain text
next | struct<at:time?,what:string,of:string?>? | next expected event, assuming no further actions or message loss: its round \
time (null if unknown), type (take_in, send, arrive, ask, ask_again or hear) and the store involved; null if none is expected
because | array<struct<rule:string,says:string,table:string,round:bigint?,at:time?>> | rules and table rows that support the \
explanation
"""),
        _record(
            "hop", "an event in the replication history of a set of changes", "trace", f"""
{_REPLICA_COLUMNS.strip()}
id? | string | folder ID; present if the path is ambiguous at the store
item | string | change numbers as a CNSet
round | bigint? | round of the event; null for a restore or if the ledger no longer records it
what | string | numbered, sent, arrived, lost, refused, heard, asked, answered, applied, settled, superseded, forgotten, reported
peer | string? | the recipient (sent, answered), sender (arrived, lost, refused), reporting store (heard) or backfill source \
(asked)
says | string | description of the event
rule | string | ID of the rule that caused the event
message_id | string? | message ID
type | string? | message type
by | string? | reason for the send time: `cycle` (the store's replication cycle), `schedule` (waited for the folder or store \
schedule) or `late` (the store was down or content was suspended); null if not recorded or sent on request
until | time? | delivery time or, for a request, retry time
attempt | bigint? | request count, starting at 1; null if maintenance removed the record
reason | string? | why the message was lost or refused, or the version that superseded the change
waited | bigint? | seconds since the previous event at the store, or since the change number was assigned; null if unknown
candidates | array<struct<store:string,gives:string,amount:bigint,keys:array<struct<key:string,value:bigint?>>>>? | backfill \
sources for a request, in rank order. `gives` lists the traced changes that a source has, `amount` counts all missing changes \
that it has, and `keys` are its sort keys (ascending, nulls last). Null if maintenance removed the record
"""),
        _record(
            "cause", "a summary of the missing changes that share a cause", "why", f"""
{_ORG_COLUMNS.strip()}
cause | string | cause, as in the `why` record
numbers | bigint | number of affected changes or edits
replicas | bigint | number of affected replicas
since | time? | when the oldest case began
store | string | store of the oldest case
folder | string | folder path at that store
id? | string | folder ID; present if the path is ambiguous at the store
item | string | change numbers or edit of the oldest case
says | string | explanation of the oldest case
next | struct<at:time?,what:string,of:string?>? | next expected event for the oldest case; null if none is expected
"""),
        _record(
            "whatif", "the result of simulating an organization, with or without hypothetical steps", "whatif", f"""
{_ORG_COLUMNS.strip()}
world | string | as_is (the baseline) or what_if
variant | string? | variant name, derived from its steps; null for the baseline
until | time | end time of the simulation
rounds | bigint | number of rounds simulated
converged | boolean | whether all replicas are in sync at the end
equal | time? | when the replicas converged; null if they did not
missing | bigint | number of changes in backfill arrays at the end
most | bigint | peak number of missing changes after any round
most_at | time? | time of the peak
messages | bigint | number of messages sent
letters | bigint | number of deliveries (one per message and recipient)
bytes | bigint | total size of all deliveries in bytes
types | map<string,struct<messages:bigint,bytes:bigint>> | message totals by type
links | map<string,struct<letters:bigint,bytes:bigint>> | delivery totals by site pair, such as `Redmond > Paris`
lost | array<struct<store:string,folder:string,numbers:string>> | changes missing at the end that no peer still reports having
refused | map<string,bigint> | number of refused edits by reason
released | array<struct<store:string,folder:string,at:time>> | replicas that were erased
stores | map<string,struct<sent:bigint,received:bigint,bytes:bigint,missing:bigint>> | deliveries sent and received, bytes sent \
and changes missing at the end, by store
difference | struct<at:time,store:string,says:string,rule:string,table:string>? | first difference from the baseline; null if \
there is none
"""),
        _record(
            "diff", "a difference between two points in time", "diff", f"""
{_REPLICA_COLUMNS.strip()}
id? | string | folder ID; present if two folders share the path, including one deleted and one created in between
what | string | tree (folder property), list (replica list), standing (status of the store's replica), numbers (applied \
changes) or holes (missing changes)
name | string? | property or replica name
before | string? | old value; for numbers and holes, the change numbers removed
after | string? | new value; for numbers and holes, the change numbers added
"""),
        _record(
            "drain", "the work that remains before a store can be shut down", "drain", f"""
{_ORG_COLUMNS.strip()}
store | string | store name
until | time | end time of the simulation
replicas | bigint | number of replicas on the store, excluding the hierarchy
empty | time? | when the last replica would be erased if all were removed now; null if not by `until` or if new replicas are \
pending
released | array<struct<folder:string,at:time>> | replicas erased during the simulation
needs_another | array<string> | folders that need another replica first, because this store has the only active one
coming | array<string> | folders assigned to the store for which it has no replica yet
waiting | bigint? | number of pending edits that exist only at this store; null if its host was not read
lost_now | array<struct<folder:string,numbers:string>> | changes that no other store has and that would be lost with this store
host? | string | host that runs the store; present if other hosts are involved. Nothing is then simulated, so `released` is \
empty, `empty` is null unless the store is empty now, and `lost_now` counts only the copies just read from a lake
unread? | array<string> | hosts whose lakes were not read. If `host` is one, the record shows what the store last reported
reported? | array<struct<folder:string,numbers:string>> | the part of `lost_now` that other stores of `unread` hosts last \
reported having
"""),
        _record(
            "status", "a summary of an organization's replication status", "status", f"""
{_ORG_COLUMNS.strip()}
replicas | bigint | number of replicas
played | boolean | whether the organization has run a round; configuration and edits are pending until it has
suspended | boolean | whether replication of content is suspended for the whole organization
equal | boolean | whether the active replicas of every folder are in sync; at a host, only if `equal_everywhere` is true
waiting | bigint | number of edits waiting to be ingested
missing | bigint | number of missing changes that a peer reports having
lost | bigint | number of missing changes that no peer still reports having
due | time? | when work is next due; null if none is pending
ahead | string? | how far the organization's clock is ahead of the system time; null if it is not ahead
host? | string | name of this lake; present if the organization has hosts. The counts then describe this lake only
equal_locally? | boolean | whether the replicas in this lake are in sync with each other
equal_everywhere? | boolean? | whether the replicas of all hosts are in sync, as just read from their lakes; null if unknown
kept? | bigint | number of released replicas that are not erased until a readable host has a copy of all their changes
peers? | array<struct<host:string,reachable:boolean?,read_until:time?,lag_rounds:bigint?,lag_s:bigint?,awaited:boolean?,\
error:string?>> | the other hosts that have a store in service or undelivered changes, as in `host` records
sync_problems? | array<struct<sync:string,store:string,target:string,folder:string,{_SYNC_PROBLEM}>> | the problems of this \
lake's syncs, as in `sync_status` records; present if there are any. Users' files, mail or rows may then differ even if `equal` \
is true
"""),
        _record(
            "host", "a lake that runs some of an organization's stores", "host list", """
org | string | organization name
host | string | host name
lake | string | location at which other hosts read its lake
local | boolean | whether the host is this lake
stores | array<string> | its stores, including retired ones
reachable | boolean? | whether its ledger could be read just now; null if it was not tried, as for a past round
round | bigint? | its last round; null if unknown
round_read | bigint? | its last round that this lake has read; null if none
read_until | time? | when that round ended, by its system clock
lag_rounds | bigint? | number of its rounds with messages that this lake has not pulled; null if unknown
lag_s | bigint? | age in seconds of the first such round; 0 if there is none, and null if unknown
awaited | boolean? | whether this lake has messages that the host is not known to have pulled
awaited_s | bigint? | age in seconds of the first such message; 0 if there is none, and null if it was not tried
differences | array<string> | options, stores and links that it has configured differently
error | string? | why the last attempt to read it failed or its messages are refused, with the next step
"""),
        _record(
            "replica", "the status of a replica, comparing reported and actual state", "status", f"""
{_REPLICA_COLUMNS.strip()}
id? | string | folder ID; present if the path is ambiguous at the store
standing | string | replica status: active, delete pending or delete now
holds | bigint | number of changes that the replica has
missing | bigint | number of missing changes that a peer reports having
lost | bigint | number of missing changes that no peer still reports having
since | time? | when the oldest gap was detected
lacks | bigint? | number of changes that other replicas have and this one lacks, whether detected or not; null if a peer's host \
was not read
peers | map<string,struct<believed:bigint,truth:bigint?,heard:time?>> | for each peer, the reported and actual number of changes \
that it lacks, and the time of last contact. The actual number is null if the peer's host was not read
"""),
        _record(
            "referral", "the stores to which a store refers readers of a folder", "referrals", f"""
{_REPLICA_COLUMNS.strip()}
id | string | folder ID
stores | array<string> | target stores, in order of preference
costs | array<bigint> | cost of reaching each target store
cheapest | bigint | number of stores at the start of the list among which readers are distributed
"""),
        _record(
            "event", "a replication event in the format of the Exchange event log", "log events", """
org | string | organization name; empty for a log from an Exchange server
at | time? | time of the event
event | bigint | event ID: 3005, 3014 or 3016 to 3031, or that of an error; 3006 is specific to pfspark
type | string | message type; empty if the event has no message
store | string | store that logged the event
message_id | string | message ID
folder | string | folder path
id | string | folder ID
database | string | store name, for events in which Exchange includes it
cn_min | string | lowest change number in the message
cn_max | string | highest change number in the message
cnset | set | CNSet of a request or response
cnset_fai | set | CNSet of forms and views; empty in events from pfspark
rfis | bigint? | folder count stated in the event
folders | array<struct<id:string,parent:string,offset:bigint,path:string>> | listed folders, each with its parent
message_ids | bigint? | item count stated in the event
items | array<struct<id:string,cn:string,name:string,at:time?>> | listed items, each with the change number of the version sent
deleted | array<struct<id:string,cn:string>> | deleted folders or items, each with the change number of the deletion
server | string | sending server or, for an outgoing request, the target server
level | string | error, warning, information or unknown for an error or warning in a server's log; empty for other events
category | string | event category of an error or warning
error_code | string | error code as logged, such as 0x80040115
description | string | whole description of an error or warning
"""),
        _record(
            "store", "the configuration of a store", "store list", f"""
{_ORG_COLUMNS.strip()}
store | string | store name
site | string | site of the store
version | string | server version
preferred | boolean | whether the store is a preferred backfill source
interval_s | bigint? | replication interval in seconds; null to use the policy default
size_limit | bigint? | message size limit in bytes; null to use the policy default
schedule | string? | minutes of the week when content may be sent; null for always
host | string? | host that runs the store; null if the organization runs in one lake
retired | boolean | whether the store has been retired from the organization
"""),
        _record(
            "round", "a round that has just run or was read from the ledger", "log rounds, round, run, restore", """
round | bigint? | round number; null if nothing was written
what | string | created, opened, played, restored, maintained, copied, dry run or idle (no work was due)
writer? | string | writer that committed the round (ledger only)
turns | map<string,time> | round time of each organization in the round
began? | time | system time when the round started (ledger only)
ended? | time | system time when the round ended (ledger only)
counts | map<string,bigint> | number of rows written to each table
next_due? | map<string,time> | when work is next due for each organization (ledger only)
"""),
        _record(
            "query_plan", "the Spark plan of one step of the next round, printed with `--explain`", "round", """
step | string | gap detection or source ranking
turns | map<string,time> | round time of each organization in the round; empty if the round is idle
rules | array<string> | the rules in the plan, in order of evaluation
inputs | map<string,bigint> | row count of each input, by parameter name
has_input | boolean | whether the last rule has input in this round
rows | bigint | row count of the result; if 0, the plan uses placeholders for all inputs
plan | string | the physical plan, as printed by `DataFrame.explain`
"""),
        _record(
            "edit", "an edit submitted for the next round; `log edits` also shows its outcome",
            "log edits, post, modify, delete, resolve, folder create, folder rename, folder move, folder delete, folder set, "
            "folder recover, replica add, replica move, replica remove",
            """
edit | string | edit ID; `@` plus this ID refers to the new item or folder until it has a change number
org? | string | organization name; only `log edits` prints this key and the following ones
at? | time? | time of the edit; null if the timestamp is invalid
store? | string | store at which the edit was made
action? | string | post, modify, upsert, delete, undelete, create_folder, set_folder or delete_folder
folder? | string? | folder path at the store; null if the folder does not exist yet
item? | string? | item ID
name? | string? | item name, or the name given to the folder
outcome? | string | waiting, applied, nothing_new or refused
reason? | string? | reason for the refusal
round? | bigint? | round that applied or refused the edit
number? | string? | change number assigned to the edit
"""),
        _record(
            "undelete", "the result of an undeletion", "undelete", """
undeleted | bigint | number of items that are brought back
unkept | bigint | number of items that cannot be restored
"""),
        _record(
            "undelete_item", "a deleted item that an undeletion has selected", "undelete", """
folder | string | folder path at the store
item | string | item ID, or `@` plus the ID of its pending post
name | string? | item name
problem | string? | why the item cannot be restored
"""),
        _record(
            "import", "the result of an import", "import, demo", """
posted | bigint | number of emails or new files posted
known | bigint | number of emails or files skipped because they were already imported
unkept | bigint | number of files and emails skipped as too large, unreadable or in conflict; these are listed on stderr
deleted? | bigint | number of emails skipped because the mail client flagged them as deleted, or of items that `--delete` deleted
incomplete? | bigint | number of emails read with a loss; these are listed on stderr
modified? | bigint | with `--as files`, the number of files that became a new version of their item
missing? | bigint | with `--as files`, the number of items whose file is missing
"""),
        _record(
            "import_file", "a difference in a dry run of `import --as files`", "import", """
path | string | folder path and item name
status | string | `new`, `changed`, `missing` or `outdated`
"""),
        _record(
            "import_folder", "the counts for one folder in a dry run of a mail import", "import", """
folder | string | folder path
posted | bigint | number of emails that would be posted
known | bigint | number of emails that were already imported
unkept | bigint | number of emails that are too large or unreadable
deleted? | bigint | number of emails skipped because the mail client flagged them as deleted
incomplete? | bigint | number of emails read with a loss; these are listed on stderr
"""),
        _record(
            "sync", "the result of a sync for one folder", "sync", """
folder | string | folder path
pulled | bigint | number of emails, files or rows submitted from the target
pushed | bigint | number of emails appended, or files or rows written
known | bigint | number of emails, files or rows at the target that the lake already had
deleted | bigint | number of emails, files or rows deleted from the folder
expunged | bigint | number of emails, files or rows removed from the target
unkept | bigint | number of emails, files, rows, items, folders and deletions that were left out; these are listed on stderr
differing? | bigint | with `--verify`, the number of keys whose rows differ from the folder's versions
"""),
        _record(
            "replicated_table", "the result of `replicate` for one table", "replicate", """
table | string | table name in lower case
rows_sent | bigint | number of inserted or updated rows that were sent to the other sites
rows_written | bigint | number of rows of other sites that were written to the table
deletions_sent | bigint | number of deletions that were sent
rows_removed | bigint | number of rows that were removed from the table; with `--refill`, the local rows that were discarded
conflicts | bigint | number of row versions that have newly lost a conflict
problem | string? | what was left out or has failed, and the next step
differing? | bigint | with `--verify`, the number of keys whose rows differ from the folder's versions
checksum? | string | with `--verify`, the checksum of the rows
previous_version? | bigint | after a refill, the version of the table that still has the discarded rows
"""),
        _record(
            "sync_status", "a sync that has run in this lake", "syncs list", f"""
org | string | organization name
sync | string | ID of the sync
store | string | store name
folder | string | folder that the sync was given
target | string | directory, mailbox, table or schema
watching | boolean | whether it was last started with `--watch`
problems | array<struct<{_SYNC_PROBLEM}>> | whether it is `stopped` or `blocked`, has `held` deletions or `skipped` \
entries, `differs` from the replicated rows or another site, or is `overdue` with an erasure, with their number, the start and \
age by the system time, and an explanation
last_pass? | time? | for a table, the last pass that had work or, if later, the last sign of life of `replicate`; for a \
schema, that sign
rows? | bigint? | number of rows in the table after that pass
conflicts? | bigint? | number of losing versions that `row_conflicts` listed then
lag_s? | bigint? | age of the oldest change of another store that the lake has or misses and the table lacks, or 0; null if the \
sync does not write the table
lag_since? | time? | time of that change, or at which it was found to be missing
checksum? | string? | checksum of the rows at the last `--verify`; it is equal at sites that have applied the same changes
verified_at? | time? | time of that verification
"""),
        _record(
            "table_status", "a replicated table", "tables", f"""
org | string | organization name
store | string | store name, which by default is that of the site
table | string | name or path of the table, as it was passed
key | array<string>? | its key columns; empty if it has no key, and null before its first pass
rows | bigint? | number of rows after the last pass
lag_s | bigint? | age of the oldest change of another site that the table is known to lack, or 0; null if it only sends
conflicts | bigint? | number of row versions that have lost a conflict
last_pass | time? | last pass that had work or, if later, the last sign of life of `replicate`
verified_at | time? | time of the last `--verify` that could compare its rows
limits | array<string> | `local` if it stays at this site, or else the options that a call keeps although it omits them
sites | array<string>? | the sites that this site's file lists for it; null for all
writers | array<string>? | the sites that may send their changes of it; null for all
local_columns | array<string> | its columns that stay at this site
problems | array<struct<{_SYNC_PROBLEM}>> | why it may differ from the other sites, as in `sync_status` records
"""),
        _record(
            "table_arrival", "a table and its copy at another site, as with --peers", "tables, tables wait", """
org | string | organization name
store | string | store that has the table
table | string | name or path of the table, as it was passed
site | string | the other store
arrived | boolean | whether its table has every commit that this one had when the command started
lag_s | bigint? | age of the oldest change of this site that it lacks; 0 if all has arrived, and null if no such change is known
conflicts | bigint? | number of row versions that have lost a conflict there
missing | string? | what has not arrived, and why
"""),
        _record(
            "held_deletion", "a deletion that a sync holds back", "syncs held", """
org | string | organization name
store | string | store name
target | string | directory, mailbox or table
list | string | ID with which `syncs approve` and `syncs reject` cover the listed deletions of this sync
direction | string | pull if the entry is gone from the target; push if its item is deleted and the target still has it; \
both if a table waits to be merged
folder | string | folder path
name | string | name of the file, subject of the mail, or key of the row
since | time | when it was first held
subject? | string | what is held, if it concerns a table as a whole, such as its drop, its first pass or its replacement
effects? | string | what an approval and a rejection do
"""),
        _record(
            "export", "the result of an export", "export, demo", """
mails | bigint | number of emails or files exported
target | string | output file or directory
skipped_folders | bigint | number of folders without an active replica at the store; these are listed on stderr
files? | bigint | with `--form files`, the number of files exported
"""),
        _record(
            "loss", "changes in a folder that a restore loses because no other store has them", "restore", """
org | string | organization name
store | string | store being restored
folder | string | folder path
id | string | folder ID
numbers | set | lost change numbers
changes | bigint | number of lost changes
"""),
        _record(
            "metric", "a monitoring gauge and its value", "metrics", """
name | string | gauge name, such as pfspark_missing_numbers
org | string? | organization name; null for a lake-wide gauge
store | string? | store name; null if the gauge is not per store
peer? | string | name of the other host; present if the gauge is per peer
sync? | string | ID of the sync; present, like the next two keys, if the gauge is per table or per problem of a sync
target? | string | its directory, mailbox or table
folder? | string | path of its folder, which is the same at all sites
problem? | string | stopped, blocked, held, skipped, differs or overdue; present if the gauge is per problem
value | double | gauge value
"""),
        _record(
            "check", "the result of an audit check", "audit", """
id | string | check ID
says | string | description of the invariant
rows | bigint? | number of violating rows; null if the check was skipped because a table or a peer is unreadable
sample | string? | one violating row, as JSON
"""),
        _record(
            "engine", "the status of the daemon that keeps Spark running", "engine status, engine start, engine stop", """
running | boolean | whether the daemon is running
pid | bigint? | process ID
since | string? | when the daemon started
done | bigint? | number of commands completed
idle_s | bigint? | seconds since the last request
doing | string? | command in progress; null if the daemon is idle
"""),
        _record(
            "certificate", "the summary of an audit, printed last", "audit", """
lake | string | lake location
round | bigint? | last committed round; null if the ledger is unreadable
ledger | string? | ledger digest of that round, which also covers all earlier rounds
checks | map<string,bigint?> | number of violating rows for each check; null for a skipped check
tables | map<string,struct<rows:bigint,digest:string?>?> | row count and SHA-256 of each table; null for an unreadable table
"""),
        _record(
            "remedy", "a suggested repair for a failed audit check", "audit", """
what | string | repair type: `take back`, `set aside`, `fetch body`, `replace file`, `read anew`, `new life`, `discard rounds`, \
`discard writes`, `discard mapping`, `delete mapping rows`, `discard micro-batches` or `restore files` (manual)
target | string | table, file, body or store to repair, or the round to return to
says | string | reason for the repair
command | string | command that performs the repair
org | string? | organization name, if the target is a store
may_lose_data | boolean | whether the repair may lose data, and so needs `--yes`
"""),
        _record(
            "difference", "a change that differs between this lake and a peer, printed with `--peers`", "audit", """
org | string | organization name
host | string | name of the peer
folder | string | folder path in this lake; 1-1 is the hierarchy
id | string | folder ID
number | string | change number
item | string | ID of the changed item or folder
cause | string | changed, missing_here, missing_there or no_body
says | string | description of the cause
name | string? | item name in this lake
hash | string? | SHA-256 of the body in this lake
peer_name | string? | item name at the peer
peer_hash | string? | SHA-256 of the body at the peer
"""),
        _record(
            "backup", "the result of a backup", "backup", """
target | string | location of the backup
round | bigint | last round of the lake that the backup has
files | bigint? | number of files copied; null if Spark copied rows instead
bytes | bigint? | size of these files
verified | boolean | whether the backup was read and checked
"""),
        _record(
            "publication", "the result of a publication", "publish", """
target | string | location of the published tables
publication | bigint | number of the publication
round | bigint | round that the tables show
token | string | token of that round
at | time? | latest time on an organization's clock; null if the lake has no organization
versions | map<string,bigint> | Delta version of each table
rows | map<string,bigint> | number of rows that were inserted, updated or deleted in each table
new | boolean | false if the round was already published, so that nothing was written
"""),
        _record(
            "maintain", "the number of rows removed from each table; tables with none removed are omitted", "maintain",
            "\n".join(f"{name}? | bigint | number of rows removed from `{name}`" for name in STORED_TABLES),
        ),
        _record(
            "row", "a row of the result of a SQL query, or a row version that has lost a conflict", "sql, tables conflicts", """
values | object | the value of each column, by column name
"""),
        _record(
            "doctor", "the result of an environment check", "doctor", """
name | string | name of the check
ok | boolean? | whether the check passed; null if there is no pass or fail result
saw | string | observed value
todo | string | suggested fix; empty if no action is needed
"""),
        _record(
            "rule", "a replication rule from the Exchange documentation", "rules", """
rule | string | rule ID, R1 to R152
says | string | text of the rule
where | array<string> | modules and profiles that implement the rule
tests | array<string> | tests in the repository that cover the rule
untestable | string? | why the rule has no implementation or no test
"""),
        _record(
            "set", "the result of a CNSet operation", "set", """
result? | string | a CNSet, `true` or `false`
error? | string | error message for an invalid input line
"""),
        _record(
            "declared", "the schema of a table or JSON record", "docs", """
name | string | table name or record kind
is | string | table or line
says | string | description of a row or record
key | array<string> | key columns (tables only)
written_by | array<string> | writers of the table, or commands that print the record
columns | array<struct<name:string,type:string,says:string>> | table columns, or record keys other than `kind`
"""),
    ]
}  # fmt: skip
