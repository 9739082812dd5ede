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
| `sending`, `writing`, `altering` | The only steps that change the folder or the table |
| `confirmation` | The state after the write, and any rows that it has altered |
| `reporting`, `advice` | The notices and the warnings |

The docstring of the parent package defines the terms.
"""
