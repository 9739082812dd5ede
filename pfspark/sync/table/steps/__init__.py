"""The steps of a pass over a table. Each takes the results of earlier ones, and returns an immutable value.

| Module | Result |
|---|---|
| `observation` | What the table's log, the records' state and the folder's listing contain |
| `situation` | Which `Situation` that is, and how the table numbers its versions |
| `plan` | The key, the columns and the change sets to apply, or a refusal |
| `scope` | The keys to compare |
| `inputs` | The rows, versions and records of these keys |
| `decisions` | What to send, write and record for each key |
| `deletion_limit` | The same, without the deletions that must be approved |
| `values` | The rows to send and to write |
| `next_state` | The state that holds afterwards |
| `sending`, `writing` | The only steps that change the folder or the table |
"""
