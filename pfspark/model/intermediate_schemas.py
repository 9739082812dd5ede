"""Schemas of the intermediate results that rules return."""

from __future__ import annotations

from pfspark.model.constants import PRIORITIES, Action, BackfillStep, Outcome, ReplicaStatus
from pfspark.model.table import (
    CHANGE_COUNTS,
    PREDECESSOR,
    PROPERTY,
    RANGE,
    RECIPIENT,
    STATUS_RANGE,
    Table,
    by_name,
    columns,
    one_of,
)

_COMMON_COLUMNS = {
    column.name: column
    for column in columns(f"""
org | string | organization name
store | string | store name
folder | string | folder ID
origin | string | label of the replica that assigned the change numbers
cn | bigint | change number
last_cn | bigint | last change number assigned; 0 if none
cn_min | bigint | first change number in the range
cn_max | bigint | last change number in the range, inclusive
peer | string | peer store
recipient | string | recipient store
sender | string | label of the sender's replica
about | string | label of the replica that the row describes
label | string | label of the replica that assigns the change number
entry | string | applied, empty, reported or sent, as in state
relayed | boolean | whether the range was reported by a third store
life | bigint | incarnation of the replica; starts at 1 and increases after an erasure or restore
standing | string | {one_of(ReplicaStatus)}
now | timestamp | current time on the organization's clock
at | timestamp | time of the round on the organization's clock; for an edit or message, its creation time
position | int | position among the store's folder edits in this round
rank | int | rank among the sources, from 1
place | bigint | order among edits with the same timestamp
deleted_position | int | position of the edit that deletes the folder or an ancestor
caused_at | timestamp | for a store-generated edit, the time of the change that caused it; null for a user edit
action | string | {one_of(Action)}
edit_id | string | edit ID
item | string | item that the edit applies to
base | string | version that the edit's author saw
has_default_time | boolean | whether the edit's submitter gave no time
step_index | int | position among the edits that one edit by name stands for, from 0; the first gets the receipt
object | string | ID of the item or, in the hierarchy, of the folder
target | string | folder that the edit applies to; `@` plus the edit ID if it is created in this round
parent | string | parent folder ID; empty for a top-level folder
ancestor | string | an ancestor of the folder in the store's hierarchy
branch | string | the folder itself or its nearest ancestor that is tracked edit by edit
name | string | display name
properties | map<string,string> | properties that the edit sets
all_properties | array<{PROPERTY}> | all properties of the folder after the edit
size | bigint | body size in bytes
hash | string | SHA-256 of the body
made_at | timestamp | time of the modification
predecessors | array<{PREDECESSOR}> | predecessor change list: the highest preceding change number for each origin
current_name | string | current name of the item
deleted | boolean | whether the visible version is a deletion
dominated | boolean | whether the store holds a version derived from this one
version | string | change number with its origin, such as PFS2:21
losers | array<string> | other versions that no later change supersedes
conflict | boolean | whether there are losing versions
is_listed | boolean | whether the store is on the folder's replica list after the edit
reason | string | reason for the refusal; null if accepted
listing | string | listed, removed, gone
deleted_roots | array<struct<folder:string,deleted_position:int>> | deleted branch roots, each with the position of its deletion
too_deep | array<int> | positions of the edits that would exceed the depth limit
message_id | string | message ID
type | string | message type or edit action
lost | string | why the delivery was lost; null if it arrived
carries | array<{RANGE}> | change numbers included in the message
asks | array<{RANGE}> | change numbers requested by the message
status | array<{STATUS_RANGE}> | the sender's CNSet and the peer state reported to the sender
responders | array<string> | stores that must respond; empty for all
flags | array<string> | message flags
bytes | bigint | size in bytes
recipients | array<{RECIPIENT}> | each recipient and its delivery time
peers | array<string> | recipient stores
folder_id | string | ID of the folder at the time of the edit
delays | map<string,bigint> | message delay in seconds, for each store that has one
priority | string | {", ".join(PRIORITIES)}
outcome | string | {one_of(Outcome)}
counts | {CHANGE_COUNTS} | for a message with changes, how many it included and how many were new to the recipient
requester | string | requesting store; null for updates sent to all peers
batch | int | index of the message in its queue, from 0
applied | bigint | number of applied ranges that cover the segment
arriving | bigint | number of just-received ranges that cover the segment
source_count | bigint | number of replicas reported to have the content
empty_count | bigint | number of replicas that applied the changes without content
same_site_count | bigint | number of replicas in the same site that are reported to have the content
delete_pending_count | bigint | number of delete-pending replicas reported to have the content
in_array | bigint | 1 if the range is in the backfill array
heard | timestamp | when the gap was detected; for a peer, the time of its last message
attempt | bigint | number of backfill requests so far
asked | timestamp | time of the last request for the range, or to the peer; null if none
suspended | boolean | whether content replication is suspended
due | timestamp | due time; null if nothing is scheduled
since | timestamp | when the timer started
send_now | boolean | whether the message is sent in this round
previous_due | timestamp | previous due time
why | string | task type
step | string | {one_of(BackfillStep)}
of | string | store that the request was sent to
responder_rule | string | responder selection: all, three or three_and_oldest
must_respond | boolean | whether the peer must respond
is_same_site | boolean | whether the peer is in the store's site
is_delete_pending | boolean | whether the replica is delete pending
counts_as_request | boolean | whether the status request sets the peer's request time, which ranks it last as a source (R122)
sent_at | timestamp | when the acknowledgement was sent
ack_group | string | group of acknowledgements that are evaluated together
pending_since | timestamp | when the replica became delete pending
schedule | string | times when content may be sent
size_limit | bigint | message size limit in bytes
limit_s | bigint | seconds after which items expire
status_again_s | array<bigint> | first and longest interval between status repeats, in seconds
age_limit_s | bigint | seconds after which items expire if the folder sets no limit
rows | bigint | number of rows
change_count | bigint | number of changes
distinct_count | bigint | number of distinct change numbers among the changes
has_user_edit | boolean | whether any of the changes came from a user edit rather than from the store itself
check | string | violated invariant
sample | string | one violating row, as JSON
cause | string | why the changes are present or missing (`constants.Cause`)
other_store | string | store that the cause refers to, such as the sender of a message
next_at | timestamp | round time of the next expected event; null if none is expected
next_action | string | type of the next event
next_store | string | store that causes the next event, or that receives the request
next_type | string | message type of the next event
""")
}
"""The default type and description of each column. A schema can override them."""


def _schema(name: str, row: str, names: str, overrides: str = "") -> Table:
    """Declare an intermediate schema from column names. `overrides` redefines columns that have a different meaning in it."""
    available = {**_COMMON_COLUMNS, **{column.name: column for column in columns(overrides) if overrides}}
    return Table(name, row, (), tuple(available[each] for each in names.split()), "rules")


_KEYS = "org store folder"
_RANGES = f"{_KEYS} origin cn_min cn_max"
_STATE = f"{_KEYS} entry about origin cn_min cn_max relayed"
_MESSAGE = "org recipient store folder message_id lost type sender carries asks responders flags at now"
_EDIT = "org store folder item edit_id at place action name properties size hash base has_default_time now"
_FOLDER_EDIT = f"{_EDIT} position caused_at"
_ITEM_EDIT = f"{_EDIT} reason step_index"
_EDIT_ORDER = "struct<at:timestamp,place:bigint,edit_id:string>"
_RESOLVED_EDIT = f"{_FOLDER_EDIT} parent target"
_NUMBERED_FOLDER = f"{_FOLDER_EDIT} parent object reason is_listed label cn"
_VERSION = "org folder origin cn object action name properties predecessors size hash made_at edit_id at"
_VERSION_PROPERTIES = f"properties | array<{PROPERTY}> | all properties, each with the stamp of the change that set it (R27, R28)"
_PEER_COUNTS = "source_count empty_count same_site_count delete_pending_count"
_GAP = f"{_RANGES} in_array heard attempt asked source_count same_site_count delete_pending_count"
_TASK = f"{_KEYS} why peer attempt since due"
_RECEIPT = "org store message_id edit_id type sender folder outcome reason place at counts"

INTERMEDIATE_SCHEMAS = by_name(
    [
        # general
        _schema("keys", "a folder at a store", _KEYS),
        _schema("keys_due", "a folder at a store, with a due time", f"{_KEYS} due"),
        _schema("status_timers", "a folder's next unsolicited status message, with its due time", f"{_KEYS} since due"),
        _schema("membership", "whether a store is on a folder's list after an edit", f"{_KEYS} position is_listed"),
        _schema("stores", "a store", "org store"),
        _schema("orgs", "an organization", "org"),
        _schema("probe", "a filter that matches a row", "position", "position | int | position of the filter in its probe"),
        _schema("ranges", "a range of change numbers of a folder at a store", _RANGES),
        # due tasks and deliveries
        _schema("due_tasks", "a scheduled task that is due", _TASK),
        _schema("delivered", "a message delivered to one recipient, or lost on delivery", _MESSAGE),
        _schema("carried", "a range of change numbers included in a message", f"{_KEYS} origin message_id cn_min cn_max"),
        _schema("validated", "a received message, with the reason if it is refused", f"{_MESSAGE} reason"),
        # the hierarchy
        _schema("versions_held", "a version of an item or folder that a store holds", f"{_VERSION} store", _VERSION_PROPERTIES),
        _schema("transitions", "a status change of a replica in this round", f"{_KEYS} life standing"),
        _schema("timed_transitions", "a status change of a replica, with its time", f"{_KEYS} life standing at"),
        _schema(
            "acknowledgements",
            "a status response that may release a delete-pending replica",
            f"{_KEYS} sender status sent_at ack_group pending_since",
        ),
        # edits
        _schema("object_ids", "the item or folder ID that an edit resolved to", "org edit_id object"),
        _schema("edit_ids", "an edit ID that several edits share", "org edit_id"),
        _schema("edits", "an edit to ingest, with the reason if it is refused immediately", f"{_EDIT} reason"),
        _schema("positioned_edits", "a folder edit of a user, with its position", f"{_FOLDER_EDIT} reason"),
        _schema(
            "automatic_edits",
            "an edit that a removed replica generates for its own replica list entry",
            "org store edit_id at place action folder properties now position caused_at",
        ),
        _schema("resolved_folders", "a hierarchy edit with its target folder", _RESOLVED_EDIT),
        _schema(
            "ancestors", "a folder and its ancestor 2^k levels up, after k applications of `double_distance`", f"{_KEYS} ancestor"
        ),
        _schema("branches", "a folder and the tracked folder with which it is moved or deleted", f"{_KEYS} branch"),
        _schema("tree_effects", "the effect of a store's edits on its hierarchy", "org store deleted_roots too_deep"),
        _schema("deleted_folders", "a folder that is deleted with an ancestor", f"{_KEYS} deleted_position"),
        _schema("too_deep", "an edit that would exceed the folder depth limit", "org store position"),
        _schema("validated_folders", "a hierarchy edit with its validation result", f"{_RESOLVED_EDIT} reason is_listed"),
        _schema("numbered_folders", "an accepted hierarchy edit with its change number", _NUMBERED_FOLDER),
        _schema(
            "completed_folders",
            "an accepted hierarchy edit with all fields of its change",
            f"{_NUMBERED_FOLDER} made_at all_properties".replace(" properties ", " "),
        ),
        _schema("folder_edits", "a hierarchy edit, accepted or refused", f"{_NUMBERED_FOLDER} made_at all_properties target"),
        _schema("last_numbers", "the last change number that a replica has assigned", f"{_KEYS} label last_cn"),
        _schema(
            "lineage",
            "the predecessors that a new change of an item would get",
            f"{_KEYS} object predecessors deleted current_name",
        ),
        _schema(
            "folder_effects",
            "the state of an item edit's folder after the preceding hierarchy edits",
            "org edit_id folder_id deleted is_listed",
            "deleted | boolean | whether a preceding edit deleted the folder or an ancestor",
        ),
        _schema("validated_items", "an item edit with its validation result", f"{_ITEM_EDIT} predecessors current_name"),
        _schema(
            "edit_blocks",
            "consecutive item edits of a replica that one task numbers",
            f"{_KEYS} block block_start block_end accepted_before",
            f"""
            block | int | identifies the block within its replica
            block_start | {_EDIT_ORDER} | the first edit of the block; null for the first block
            block_end | {_EDIT_ORDER} | the first edit of the next block; null for the last block
            accepted_before | bigint | number of accepted edits in the preceding blocks
            """,
        ),
        _schema(
            "numbered_items",
            "an item edit, accepted with its change number or refused",
            f"{_ITEM_EDIT} predecessors current_name label cn",
        ),
        _schema(
            "completed_items",
            "an accepted item edit with all fields of its change",
            f"{_ITEM_EDIT} label cn object predecessors",
        ),
        _schema("new_changes", "a change created in this round, with its store", f"{_VERSION} store", _VERSION_PROPERTIES),
        _schema("superseded", "a change for which the sender holds a later version", f"{_KEYS} origin cn"),
        _schema(
            "issued",
            "the change numbers that a replica assigned in this round",
            f"{_RANGES} change_count distinct_count has_user_edit",
        ),
        _schema("last_assigned", "the highest change number of an origin among the changes", "org folder origin last_cn"),
        _schema("changes", "a change", _VERSION, _VERSION_PROPERTIES),
        # replication state
        _schema("state_rows", "a row of the replication state table", _STATE),
        _schema(
            "received_reports",
            "a range reported to a store about a peer, with the sender of the report",
            f"{_KEYS} entry about origin cn_min cn_max sender",
        ),
        _schema("peer_reports", "a range that a store has recorded for a peer", f"{_KEYS} entry about origin cn_min cn_max"),
        _schema(
            "source_ranges",
            "a range that a possible backfill source is reported to have",
            f"{_KEYS} origin peer about is_same_site is_delete_pending entry cn_min cn_max",
        ),
        _schema(
            "report_layer",
            "a reported range with the measures that `coverage` sums",
            f"{_RANGES} {_PEER_COUNTS}",
            """
source_count | int | 1 if the peer reports the content; -1 if it applied the range without content
empty_count | int | 1 if the peer applied the range without content
same_site_count | int | 1 if the peer reports the content and is in the same site
delete_pending_count | int | 1 if the peer reports the content and is delete pending
""",
        ),
        _schema(
            "coverage",
            "a segment of a folder's change numbers, with the sums of the ranges that cover it",
            f"{_RANGES} applied arriving {_PEER_COUNTS} in_array heard attempt asked",
            """
heard | bigint | when the gap was detected, in microseconds since 1970; 0 if not in the backfill array
attempt | bigint | number of backfill requests so far; also 0 if not in the backfill array
asked | bigint | time of the last request, in microseconds since 1970; 0 if none
""",
        ),
        # backfill
        _schema("gaps", "a gap in the backfill array", _GAP),
        _schema("timed_gaps", "a gap that peers report having, with its request time", f"{_GAP} now suspended due"),
        _schema("offers", "a range that a peer can supply, canonical per peer", f"{_KEYS} origin peer cn_min cn_max"),
        _schema("ranked_sources", "a backfill source and its rank", f"{_KEYS} peer rank"),
        _schema(
            "assigned_gaps",
            "a gap and its selected source",
            f"{_KEYS} peer origin cn_min cn_max same_site_count delete_pending_count attempt asked now",
        ),
        _schema(
            "backfill_requests",
            "a gap that is requested in this round",
            f"{_KEYS} peer origin cn_min cn_max same_site_count delete_pending_count attempt asked now due",
        ),
        _schema("backfill", "an event in the backfill array", f"{_RANGES} step of attempt since due at"),
        _schema(
            "backfill_responses", "a range to send to the store that requested it", f"{_KEYS} requester origin cn_min cn_max"
        ),
        _schema("unserved", "a requester for which the store has none of the requested changes", f"{_KEYS} peer"),
        # sending, packing
        _schema("send_times", "a folder with unsent changes, and its send time", f"{_KEYS} since due send_now"),
        _schema("limits", "the message settings of a folder", f"{_KEYS} schedule size_limit priority"),
        _schema("updates", "a change to send, with its size", f"{_KEYS} requester origin cn bytes"),
        _schema(
            "queue_blocks",
            "consecutive updates of a queue that one task adds up",
            f"{_KEYS} requester origin block updates_before high_before low_before previous_cn",
            """
            block | bigint | change number divided by the size of a block
            updates_before | int | number of updates in the preceding blocks
            high_before | bigint | high part of their total size
            low_before | bigint | low part of their total size
            previous_cn | bigint | last change number of the origin in the preceding blocks
            """,
        ),
        _schema("packed", "the content of a message", f"{_KEYS} requester batch carries bytes"),
        _schema("recipients", "a recipient of a store's local changes", f"{_KEYS} peer"),
        _schema("holders", "another store with a replica of a folder", f"{_KEYS} peer listing"),
        # status
        _schema("status_requests", "a status request to answer", f"{_KEYS} peer status is_delete_pending"),
        _schema("status_replies", "a requester that is answered with a status message", f"{_KEYS} peer flags"),
        _schema("new_status_requests", "a replica that starts a status request in this round", f"{_KEYS} responder_rule"),
        _schema("responders", "a store that must respond to a status request", f"{_KEYS} peer counts_as_request now"),
        _schema(
            "inquiries",
            "a recipient of a status request, with the retry time",
            f"{_KEYS} peer send_now must_respond attempt since due is_delete_pending",
        ),
        _schema("repeating", "an organization whose policy repeats status", "org now status_again_s"),
        _schema("repeats", "a repeated status message, with its due time", f"{_KEYS} send_now attempt since due previous_due"),
        # messages
        _schema(
            "drafts",
            "a message before it has a sender, status and recipients",
            f"{_KEYS} type peers carries asks responders flags bytes",
        ),
        _schema("delays", "a store whose outgoing messages are delayed", "org store delays"),
        _schema("senders", "a store that sends messages about a folder, with its replica label", f"{_KEYS} sender"),
        _schema("statuses", "the status part of a message", f"{_KEYS} status"),
        _schema(
            "messages",
            "a message",
            f"{_KEYS} message_id type sender carries asks status responders flags at recipients bytes priority",
        ),
        # expiry, scheduled tasks and round outputs
        _schema("age_policies", "an organization with a default age limit", "org age_limit_s"),
        _schema("age_limits", "a replica whose items have an age limit", f"{_KEYS} limit_s"),
        _schema(
            "due_for_expiry",
            "a replica that the nightly maintenance checks for expired items in this round",
            f"{_KEYS} limit_s now",
        ),
        _schema(
            "versions",
            "a version that a store holds, and whether it is dominated",
            f"{_VERSION} store dominated",
            _VERSION_PROPERTIES,
        ),
        _schema(
            "winning_versions",
            "an item as readers at a store see it",
            f"{_VERSION} store version losers conflict deleted",
            _VERSION_PROPERTIES,
        ),
        _schema("tasks", "a scheduled task", _TASK),
        _schema("task_kinds", "the key of the scheduled tasks that the round recomputes", f"{_KEYS} why"),
        _schema("agenda", "an update of a scheduled task", f"{_TASK} at"),
        _schema("receipts", "the outcome of a message or edit", _RECEIPT),
        _schema("state", "a row of the replication state table, with its time", f"{_STATE} at"),
        _schema("violations", "a range for which a round violates an invariant", f"{_RANGES} check"),
        # audit
        _schema(
            "violation_counts",
            "the number of an organization's rows that violate an invariant, identified by its index",
            "org check rows sample",
        ),
        # explanations of present and missing changes
        _schema(
            "scheduled_deliveries",
            "a future delivery with a store's status, with its send and arrival times",
            f"{_KEYS} peer at due type",
        ),
        _schema(
            "evidence",
            "evidence about a range; without a cause, it applies to every cause",
            f"{_RANGES} cause rank due other_store type message_id at reason version",
            "rank | bigint | rank among the evidence for one cause; the lowest is used",
        ),
        _schema("causes", "a range of changes with the same cause", f"{_RANGES} cause since standing attempt due"),
        _schema(
            "explained",
            "a range of changes with the same explanation",
            f"{_RANGES} cause since other_store attempt standing reason version message_id at "
            "next_at next_action next_store next_type",
        ),
    ]
)
"""The schemas of rule results, by the name that a rule passes to `dag.rule`."""
