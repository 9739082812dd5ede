"""The steps of a pass over a table. Each takes what it needs of earlier results, and returns an immutable value.

| Module | Result |
|---|---|
| `observation` | What the table's log, the records' state and the folder's listing contain |
| `life_facts` | What happens to the table as a whole. It uses `identity`, `rivals`, `comparison` and `verdicts`. |
| `key_choice`, `reseeding` | The observation again, with the key and in the generation that this calls for |
| `situation` | Which `Situation` that is, and how the table numbers its versions |
| `obstacles` | A reason to wait |
| `plan` | The key, the columns and the change sets to apply, or a refusal. It uses `layout_source`. |
| `replacement` | Whether another site's reseed may replace the table |
| `scope` | The keys to compare. It uses `user_changes`. |
| `inputs` | The rows, versions and records of these keys |
| `decisions` | What to send, write and record for each key |
| `deletion_limit`, `write_limits` | The same, without held deletions and rows that the table cannot take |
| `values` | The rows to send and to write |
| `next_state` | The state that holds afterwards |
| `sending`, `writing`, `altering` | The changes to the folder, the table and the records |
| `confirmation` | The state after the write, and any rows that it has altered |
| `reporting`, `advice` | The notices and the warnings |

Only these steps write:

| Module | Writes |
|---|---|
| `sending` | The folder: a change set with the table's edits |
| `writing` | The table's rows, columns and layout, the records and the state |
| `altering` | The table's layout, and the state |
| `unfit_parts` | The table: it drops inherited constraints that do not fit this site |
| `replacement` | The list of held changes |
| `interventions` | The list of held changes, and the state. It uses `drops` and `rivals`. |
| `drops` | The folder, to announce a drop, and the records and the state, to retire the table |
| `rivals` | The folder: a change set that withdraws a rejected rebuild |

`table_pass` lists the writes outside the steps. The docstring of the parent package defines the terms.
"""
