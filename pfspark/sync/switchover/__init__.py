"""Find out whether the tables of the other sites have the commits of this site's tables. Nothing here writes or takes a lock.

The proof has two steps. A state of this site that includes a commit, and has no unsent key, has a cursor for each writer whose
rows the table had. That state is a *goal*. Another site has reached it if its own state is in the same generation, has at least
these cursors, and has no waiting key. Cursors stay valid when change sets are replaced. A replacement may leave out superseded
versions, so that site must then also have the `State.superseding` ones.

| Module | Job |
|---|---|
| `waiting` | The loop and its result |
| `selection` | Which tables are awaited |
| `sites` | What each site's lake records about them |
| `goals` | The first step: whether this site has sent a table's commits |
| `arrivals` | The second step: whether another site has written them |

The docstring of `pfspark.sync.table` defines the shared terms.
"""
