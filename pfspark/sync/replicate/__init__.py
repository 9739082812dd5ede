"""Replicate all Delta tables of a schema. Each table gets the pass of `pfspark.sync.table`, and shares the reads of the lake.

| Module | Job |
|---|---|
| `schema_sync` | The lock, the rounds and the watch around the calls |
| `call` | One call, from its `request` to its `call_result` |
| `permissions`, `stored_limits` | What a call may do with each table, given the earlier calls |
| `declarations` | What the files of the sites declare: `site_files` combines them, and `replica_lists` carries that out |
| `departures` | The end of a table's replication at a site that may no longer have it |
| `disguised_tables` | Which new tables the user has meant to exclude |
| `matching` | Which tables have which folders |
| `member` | One table within a call: its recorded pass and its result |
| `catch_up` | What a new or rejoined site still waits for |
| `discovery` | The schema and its tables |
| `claims` | Which schema may use a folder, and whether it has moved |
| `exclusions` | Which tables a site's present calls leave out, for `tables wait` |
| `missing_schema` | Whether an absent schema may have had tables |
| `sweep`, `folder_sweep` | The removal of superseded rows from all folders, and from one |
| `table_sweep` | The same for the folder of `sync_table` |
| `erasure` | The schedule by which deleted values leave the lakes |
| `results` | The result of a table |

A *call* synchronizes each table of the schema once with the lake. The docstring of `pfspark.sync.table` defines the other shared
terms. The *limits* are what a site's earlier calls have allowed, which holds for a call that omits its options. A table is
*local* if the limits keep it from replicating. It is *unlisted* if the file of some site keeps it from this one.
"""
