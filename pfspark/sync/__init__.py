"""Synchronize a folder tree with a target: the mailboxes of an IMAP server, or a directory tree.

The subpackages `imap` and `files` implement `target.Target`, and the other modules know only that interface. There, a container
is a mailbox or a directory, and an entry is a message or a file. `run` orders the steps of a pass, and `decisions` has the table
that decides about each entry.
"""
