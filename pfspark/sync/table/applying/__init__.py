"""Carry out the decisions of a pass, and report them. `exchange` gives the order of the writes.

| Module | Writes |
|---|---|
| `sending` | The folder: a change set with the table's edits |
| `writing` | The table's rows, columns and layout, the records and the state |
| `withdrawal` | The folder: it ends a fork of the table's change sets |
| `removed_edits` | The table: the unsent edits that a rejected overwrite has removed |
| `altered_rows` | The records of rows that have changed without an edit |
| `altering` | The table's layout, and the state |
| `unfit_parts` | The table: it drops inherited constraints that do not fit this site |
| `compaction` | The folder: merged and pruned change sets |
"""
