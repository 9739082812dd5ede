"""Schemas of the replication state that a round reads, and the keys by which a round replaces its rows."""

from __future__ import annotations

from pfspark.model.keys import EDIT_KEY, MESSAGE_KEY, PEER_KEY, REPLICA_KEY, TASK_KEY
from pfspark.model.table import RANGE, STAMP, STATUS_RANGE, Table, by_name, columns

VIEWS = by_name(
    [
        Table(
            "clock",
            "an organization that runs in this round, with its time and policy",
            ("org",),
            columns("""
org | string | organization name
now | timestamp | current time on the organization's clock
start | timestamp | time from which replication cycles are counted
suspended | boolean | whether content replication is suspended
night | boolean | whether this is the first round at or after a nightly maintenance time
flush | boolean | whether unsent changes are sent without waiting for their cycle; null for false
interval_s | bigint | replication interval in seconds
size_limit | bigint | message size limit in bytes (R53)
folders_per_hierarchy_message | bigint | maximum number of folders per message; null to limit only the size
relay_status | boolean | whether status includes the state reported by peers
hierarchy_merge | string | object or property
source_keys | array<string> | sort keys of backfill sources in order (R98-R102, R108-R113)
full_match_first | boolean | whether a source with all missing changes outranks the sort order (R114-R118)
backfill_local_s | array<bigint> | timeouts of the first request, first retry and later retries (R91)
backfill_remote_s | array<bigint> | the same timeouts if no store in the site has the changes
delete_pending_timeout_s | bigint | timeout of the first request if a delete-pending replica has the changes
catch_up | string | after_timeout or at_once
answer_when | string | has_more or always
responders_list_change | string | all, three_and_oldest or three (R120, R130)
responders_restore | string | the same, after a restore or at start-up (R132)
status_after_s | bigint | seconds from the last change to the unsolicited status (R136)
status_clock_s | array<bigint> | seconds of the day at which unsolicited status may be sent; empty for any time (R137)
status_again_s | array<bigint> | first and longest interval between status repeats; empty to disable them
removal_rule | string | one_holds_all or union_holds_all
maintenance_s | bigint | second of the day of the nightly maintenance
age_limit_s | bigint | seconds after which items expire if the folder sets no limit; null for never
"""),
            "runner",
        ),
        Table(
            "conditions",
            "a current outage of a store; healthy stores have no row",
            ("org", "store"),
            columns("""
org | string | organization name
store | string | store name
cut | boolean | whether the store is disconnected, so that its incoming and outgoing messages are lost
down | boolean | whether the store is down, so that it does no work and its incoming messages are lost
"""),
            "runner",
        ),
        Table(
            "faults",
            "the transport faults for messages now sent from one store to another; fault-free pairs have no row",
            ("org", "store", "peer"),
            columns("""
org | string | organization name
store | string | the sender
peer | string | the recipient
lost | double | fraction of deliveries that are lost
twice | double | fraction of deliveries that are duplicated
late_s | bigint | maximum extra delay of a delivery in seconds
seed | bigint | random seed for the faults of each delivery
"""),
            "runner",
        ),
        Table(
            "remote",
            "a store that another host runs; an organization in one lake has none",
            ("org", "store"),
            columns("""
org | string | organization name
store | string | store name
host | string | host that runs the store
"""),
            "runner",
        ),
        Table(
            "confirmed",
            "a range that a live replica of another host holds, read from its lake when a local replica is due to be erased",
            ("org", "store", "folder", "origin", "cn_min"),
            columns("""
org | string | organization name
store | string | store of the other host
folder | string | folder ID
origin | string | label of the replica that assigned the change numbers
cn_min | bigint | first number
cn_max | bigint | last number
"""),
            "runner",
        ),
        Table(
            "floors",
            "the highest incarnation that a lost or rolled-back copy of this lake may have used; new replicas start above it",
            ("org",),
            columns("""
org | string | organization name
life | bigint | incarnation
"""),
            "runner",
        ),
        Table(
            "in_flight",
            "a message in flight to one recipient",
            ("org", "message_id", "recipient"),
            columns(f"""
org | string | organization name
message_id | string | message ID
recipient | string | recipient store
due | timestamp | delivery time
lost | string | why the delivery will be lost; null if it will arrive
type | string | as in messages
store | string | the sender
sender | string | label of the sender's replica
folder | string | folder ID
carries | array<{RANGE}> | as in messages
asks | array<{RANGE}> | as in messages
responders | array<string> | as in messages
flags | array<string> | as in messages
at | timestamp | time of sending
"""),
        ),
        Table(
            "in_flight_statuses",
            "the status of an in-flight message, kept once for all recipients because its size grows with the number of stores",
            ("org", "message_id"),
            columns(f"""
org | string | organization name
message_id | string | message ID
status | array<{STATUS_RANGE}> | as in messages
"""),
        ),
        Table(
            "folder_properties",
            "a folder property as one store sees it: the value with the highest stamp that the store holds",
            ("org", "store", "folder", "property"),
            columns(f"""
org | string | organization name
store | string | store whose view this is
folder | string | folder ID
property | string | property name; with object merging also * (the winning version) and *replica:<store> (an overruled entry)
value | string | property value
stamp | {STAMP} | the change that set it
"""),
        ),
        Table(
            "hierarchy",
            "a folder as one store sees it",
            ("org", "store", "folder"),
            columns("""
org | string | organization name
store | string | store whose view this is
folder | string | folder ID
parent | string | parent folder ID; empty for a top-level folder
dead | boolean | whether the folder or one of its ancestors is deleted (R140)
"""),
        ),
        Table(
            "replica_lists",
            "an entry of a folder's replica list as one store sees it",
            ("org", "store", "folder", "peer"),
            columns("""
org | string | organization name
store | string | store whose view this is
folder | string | folder ID
peer | string | store on the list
listing | string | listed, removed, gone
"""),
        ),
        Table(
            "peer_incarnations",
            "the latest incarnation of a peer's replica that a store has seen; first incarnations have no row",
            ("org", "store", "folder", "peer"),
            columns("""
org | string | organization name
store | string | store that has seen it
folder | string | folder ID
peer | string | store that holds the replica
life | bigint | incarnation, from 2
"""),
        ),
        Table(
            "backfill_array",
            "a range of missing changes in a store's backfill array",
            ("org", "store", "folder", "origin", "cn_min"),
            columns("""
org | string | organization name
store | string | store that is missing the changes
folder | string | folder ID
origin | string | label of the replica that assigned the change numbers
cn_min | bigint | first number
cn_max | bigint | last number
heard | timestamp | when the gap was detected
attempt | bigint | number of backfill requests so far
asked | timestamp | time of the last request; null before the first
"""),
        ),
        Table(
            "peer_contacts",
            "a store's latest contacts with a peer, used to rank backfill sources",
            ("org", "store", "peer"),
            columns("""
org | string | organization name
store | string | store name
peer | string | the other store
heard | timestamp | time of the last message from the peer
sent | timestamp | time of the last message with changes, which shows that the peer is active (R123)
asked | timestamp | time of the last request to the peer (R108)
silent | timestamp | when the peer counts as unavailable unless a message arrives first (R105)
"""),
        ),
    ]
)
"""The inputs of a round. A state table has its current rows here, without the stored columns `deleted` and `round`."""

REPLACEMENT_KEYS = {
    "folder_properties": REPLICA_KEY,
    "hierarchy": REPLICA_KEY,
    "replica_lists": REPLICA_KEY,
    "replicas": REPLICA_KEY,
    "backfill_array": REPLICA_KEY,
    "agenda": TASK_KEY,
    "peer_contacts": PEER_KEY,
    "peer_incarnations": (*REPLICA_KEY, "peer"),
    "state": REPLICA_KEY,
    "in_flight": (*MESSAGE_KEY, "recipient"),
    "deferred_edits": EDIT_KEY,
}
"""The replacement key of each view. A round's output rows replace all earlier rows with the same key."""
