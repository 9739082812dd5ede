"""The replication rules, as DataFrame transformations without I/O.

`pfspark.replication.pipeline` connects the rules into a round. One DataFrame holds the rows of many organizations, stores and
folders. Ids such as R88 cite the Exchange behaviour that a rule implements; `pfspark rules R88` prints the rule and its tests.

| Module | Subject |
|---|---|
| `transport` | Fault injection and delivery of due messages |
| `receiving` | Accepting or refusing a message, and discarding duplicate changes |
| `intake` | Selecting and ordering due edits, and their receipts |
| `folder_edits`, `item_edits` | Validating and numbering edits of folders and of items |
| `item_names`, `edit_steps` | Turning upserts and deletions by name into edits of items |
| `edit_queues`, `edit_order` | Applying one by one the edits that depend on each other |
| `placement` | Cascading folder deletions and the depth limit within one round |
| `hierarchy` | Each store's folder tree and replica lists |
| `items` | Item versions, conflicts, and the version that readers see |
| `state` | The replication state table: each store's own CNSets and those reported by its peers |
| `backfill` | Detecting gaps, timing requests and responding to them |
| `source_ranking` | Choosing backfill sources and the responders of a status request |
| `status` | Status requests, replies and unsolicited status messages |
| `sending` | Selecting the changes to send, and the cycle that sends them |
| `packing` | Packing updates into messages within the size limit |
| `addressing` | Adding the type, sender, recipients, status and ID to a message |
| `removal` | Removing a replica without losing content |
| `aging` | Expiring items that exceed their age limit |
| `agenda` | The scheduled tasks of each replica |
| `referral` | The replicas to which a store refers a reader |
| `scheduling` | The time of an organization's next work, and the recently ingested edit IDs |
| `scope` | The folders whose state a round must read |
| `transitions` | Updates that apply a round's results to the replication state |
| `startup` | New and restarted stores, and configuration changes |
| `restore` | The state of a store that is restored from a backup |
| `transfer` | The messages, change rows and bodies that a host takes from the lake of a peer |
| `blocks` | The blocks that a large body needs |
| `change_sets` | The batches of table rows that are complete and in order |
| `row_versions` | The versions of a table's row, and their winner |
| `row_decisions` | What the sync of a table sends, writes and records for each key |
| `purges` | The bodies and blocks that maintenance is about to delete |
| `rollback` | Recovery of a host whose whole lake was rolled back or replaced |
| `round_invariants` | Invariants that every round checks before it commits |
| `invariants` | Invariants of the state between rounds |
| `history_invariants` | Invariants of all committed changes, messages and receipts |
| `dataframe_ops` | Generic filters, unions and row replacement |
| `ancestors` | Finding the ancestors of folders by pointer jumping |
| `edit_refs` | Resolving `@edit_id` references and `replica:` property names |
| `sites` | The sites of two stores and the cost between them |
| `suspension` | The condition under which content replication is suspended |
| `timeouts` | The backfill timeouts |

The columns of each result are defined in `pfspark.model.intermediate_schemas`. These parameters and columns recur:

| Name | Meaning |
|---|---|
| `clock` | One row per organization in the round, with its time `now` and its policy as columns |
| `conditions` | Whether a store is `down` or disconnected (`cut`) |
| `stores` | The directory: each store with its site and settings |
| `folders`, `lists` | Rows of the tables `hierarchy` and `replica_lists` |
| `heard`, `asked` | When a gap was detected, and when it was last requested |
| `contacts` | Rows of `peer_contacts`: when each store last received a message from each peer, and last sent it a request |
| `life`, `standing` | The incarnation and the status of a replica |
| `origin`, `label` | The replica incarnation that assigned a change number, such as `PFS1~2` |
| `cn_min`, `cn_max` | An inclusive range of change numbers. Ranges are canonical if none overlap or are adjacent. |
| `applied`, `empty` | The ranges that a replica holds, and those among them that have no content |
| `position` | The position of a folder edit among its store's folder edits in the round |
| `caused_at` | For an edit that a store generates itself, the time of the change that caused it; null for a user edit |
| `silent` | When a peer that was sent a request counts as unavailable |
| `why` | The kind of a scheduled task |
| `dead` | Whether a folder or one of its ancestors is deleted |

A live folder is one that is not `dead`. A live replica is active or delete pending. A delete-pending replica is released once its
changes are safe elsewhere: its status becomes delete now, and nightly maintenance erases it.

In the examples, `frame(name, row, ...)` builds the named table, view or intermediate result. Omitted columns are null.
"""
