"""Compare the rows of the two sides, and decide what to send, write and record for each key.

1. `scope` chooses the keys, with the help of `user_changes`.
2. `inputs` reads their rows, incoming versions and records. `recovery` completes records that lack a pass.
3. `decisions` applies the rules of `rules.row_decisions` to them.
4. `oversized_rows`, `deletion_limit` and `write_limits` leave out what cannot be sent, is held, or cannot be written.
5. `values` supplies the rows to send and to write.

`comparison` and `replacement` compare a table as a whole with the replicated rows. `replacement`, `first_pass` and
`doubled_rows` find what needs an approval, and `reviews` applies any verdict. Nothing here writes.
"""
