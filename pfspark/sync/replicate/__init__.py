"""Replicate all Delta tables of a schema. Each table gets the pass of `pfspark.sync.table`, and shares the reads of the lake.

| Module | Job |
|---|---|
| `schema_sync` | The lock, the rounds and the watch around the calls |
| `call` | One call, from its `request` to its `call_result` |
| `permissions`, `stored_limits` | What a call may do with each table, given the earlier calls |
| `declarations` | What the files of the sites declare: `site_files` combines them, and `replica_lists` carries that out |
| `departures` | The end of a table's replication at a site that may no longer have it |
| `omissions` | The problems of the tables that only the limits leave out |
| `new_tables`, `unnamed_changes` | Which tables wait until they are named, before and after they have a folder |
| `kept_tables` | Which tables are kept from some site, by their Delta IDs |
| `matching` | Which tables have which folders |
| `member` | One table within a call: its recorded pass and its result |
| `switches` | The pass that ends where a table's writers have changed |
| `catch_up` | What a new or rejoined site still waits for |
| `discovery` | The schema and its tables |
| `claims` | Which schema may use a folder, and whether it has moved |
| `missing_schema` | Whether an absent schema may have had tables |
| `sweep`, `folder_sweep` | The removal of superseded rows from all folders, and from one |
| `table_sweep` | The same for the folder of `sync_table` |
| `erasure` | The schedule by which deleted values leave the lakes |
| `results` | The result of a table |

A *call* synchronizes each table of the schema once with the lake. The docstring of `pfspark.sync.table` defines the other shared
terms. The *limits* are the latest restrictions of a site's calls, which hold for a call that omits their options. A table is
*local* if the limits keep it from starting, and *paused* if they stop it after that. It is *unlisted* if the file of some site
keeps it from this one. It is *kept* if the limits name it exactly, and exclude it or give it fewer sites or a list of columns.
"""
