"""Synchronize a folder tree with a target: the mailboxes of an IMAP server, or a directory tree.

- A *container* is a mailbox or a directory, and an *entry* is a message or a file.
- A *pair* is a container and the folder that it is synchronized with.
- The *mapping* is the table in which passes record what both sides had. `records` describes its rows.

Start reading at `run`, which orders the steps of a pass, and at `decisions`, whose table decides about each entry. The
subpackages `imap` and `files` implement the interfaces of `target`. The `Lake` API implements that of `store`.
`supervision` runs the passes of all syncs, including those of tables.
"""
