"""Synchronize a Delta table with a folder, whose items are batches of row versions.

Start reading at `table_pass`. Its `deciding` and `tasks` call four packages, each of which imports only from those before it:

1. `life` decides what happens to the table as a whole.
2. `planning` finds the columns and the change sets of the pass.
3. `comparing` decides about each row.
4. `applying` sends, writes and reports the result.

Below them, `state`, `change_sets` and `delta` read and write the records, the folder and the user's table. `rows` serves all.

This glossary defines the terms that the modules share, including those of `pfspark.sync.replicate` and `pfspark.sync.switchover`.

Syncs and passes:

- The *lake* is the set of Delta tables in which pfspark keeps its own data. A *store* is one site's part of it, and that site's
  replication endpoint. The site's *incarnation* starts at 1, and rises when it recovers from a loss of its data.
- A *folder* is the place in the lake that holds the replicated rows of one table, from all sites.
- A *sync* links a table or a schema at one site to a folder. Its *health* is its stored status row, which `pfspark status`
  reports, and whose `target` is the SQL name of that table or schema.
- A *call* is one run of `replicate` or `sync_table`. A *watch* keeps running, and repeats its call. The *lease* is the lock of a
  sync, which `renew` extends.
- A *round* exchanges messages between the lakes. A site has *caught up* when it has all changes that it can get from the others.
- A *pass* is one run of the sync between the user's Delta table and its folder. It makes one or more *attempts*, each of which
  starts from an *observation* (`observed`): the table's log, the sync's state and the folder's listing.
- A *routine* pass continues from the last one. A *recovery* rebuilds records that may lack something, as after a restore.
- A pass *sends* the table's edits to the folder, and *receives* those of other sites by writing them to the table. Stored values
  and the counts of `Lake.sync_table` call these directions `pull` and `push`.
- The *scope* is the keys that a pass compares. A *decision* says what to send, write and record for one of them.
- A *waiting* key has a change that an earlier pass could not send or write.
- A *held* change is not applied until an administrator gives a *verdict*, which approves or rejects it.
- A *notice* is a message for the user, with the number of rows that it concerns. Its *remedy* says what to do next. A *problem*
  is such a message in a table's result or health.

In the folder:

- A *version* of a row is one state of it, or its deletion. The *winner* of a key is the version that all sites keep. A version
  is *superseded* by one whose site had already seen it. Otherwise the two *conflict*, and one is the *loser*.
- A *stub* stands for an unsettled loser that an edit or a reseed has superseded. It has the key, but no other value.
- A *writer* is one table at one store, as a sender. It numbers its row versions in ascending order, by the versions of that
  table. Its *label* is its unique name. In a row version, `origin` is that label and `cn` is that number.
- A *change set* is the row versions that a writer sends together, in one pass. It is stored as *batches*, which are items of the
  folder. Its *manifest* describes it, and is a property of each batch.
- A batch's *body* is its rows as one compressed Arrow stream, and is found by its hash.
- A *listing* has the change sets that a store has in a folder. A change set is *complete* if all its batches have arrived, and
  *linked* if all earlier ones of its writer are complete too. Otherwise a *gap* precedes it. It *follows* cursors if it has
  versions above its writer's cursor.
- *Compaction* merges small change sets, and *prunes* them: it rewrites their batches without the superseded versions. The
  *keeper* of a change set is the store that is responsible for pruning it.
- A *sweep* prunes the folders of a sync on a schedule. *Erasure* is the removal of superseded values from the lakes' files.
- A *deletion mark* is the version that deletes a row. A sweep replaces its key, and that of its record, with a digest: the
  *erased key*. Whoever has the *plain* key can match the two, and so *restores* it.
- A *fork* is two histories of one writer, whose lake was restored. One of them is then *withdrawn*.
- A *first copy* is a table's initial load, which is sent as one change set.
- A *generation* is the change sets since a reseed. Its *founder* is the writer that has started it. It *extends*
  the last generation if it *inherits* its change sets, and sends only the rows that differ.
- If two sites create a folder for the same table, one folder *supersedes* the other, and the table moves to the winning one.

Between passes:

- The *records* remember each key's row as it was last synchronized: its hash and its winning version. They are stored in the
  lake's table `table_records`, under the *pair*, which is the ID of the table, the store and the folder.
- The *state* is the checkpoint that a pass stores with the records: the table version and the replicated changes that it has
  processed. Its *cursor* for a writer is the number up to which the table has processed that writer's versions.
- The state's *tally* has running counts of the records, and the checksum of their rows.
- A *step* of the records or the state is the increasing number of the pass that wrote them.
- A pass stores its records and its state as *intended* before it writes the table, and *confirms* them afterwards. They *count*
  only if the write has committed.
- A *marker* is the unique text in each commit of a pass, by which the sync finds its own commits in the table's history. The
  *note* that follows it says what the table has sent and applied.
- A *base* is a large first copy, whose batches stand in for the records of its keys. Only `state` knows of it.

The three repairs:

- A *reseed* replaces the replicated rows, and the tables of all other sites, with one site's table. It starts a new generation.
- A *refill* overwrites this site's table with the replicated rows.
- A *reset* forgets what was synchronized, and merges both sides.

Tables and rows:

- A *rebuild* is a user's statement that defines a table again, such as `CREATE OR REPLACE`. An *overwrite* only replaces all its
  rows. Rebuilds are *rivals* if two sites have made them before they heard of each other, and the table has no key.
- A table is *retired* if its replication has ended, because some site has dropped it.
- A table's *list* is the `columns` that a site's file declares for it. Its other columns are *local*: no pass reads them, except
  to write them back, and the lake has only their names.
- A *portable* schema has only the names and types of columns, without nullability, collations, lengths or VOID columns.
- Its `value_names` are the positional names `c0`, `c1`, ... that the columns have while rows are processed. They cannot collide
  with the columns that a pass adds.
- The column `key` is the *encoded key*: a row's key columns as one string.
- A *layout* is what a table has besides the names and types of its columns: partitioning, clustering, properties, comments,
  defaults and constraints. Each of these settings is a *part*. The source *announces* its layout, and the copies *follow* it.
- The *source* is the table that first filled the folder, or has reseeded it. A *copy* is a table that has its definition from the
  sync.
- *Bounds* are the lowest and highest values of some columns in a set of rows, by which batches and files are skipped.
- The *feed* is Delta's change data feed.
"""
