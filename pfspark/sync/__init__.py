"""Synchronize a folder tree with a target: the mailboxes of an IMAP server, or a directory tree.

The modules of this package know neither. They call a container what `imap` calls a mailbox and `files` a directory, and an entry
what those call a message or a file. `run` orders the steps of a pass, and `decisions` has the table that decides about each entry.
"""
