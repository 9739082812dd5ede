"""Compare the access control lists of mailboxes (RFC 4314). Accounts differ between sites, so the lists do not replicate."""

from __future__ import annotations

from collections.abc import Mapping

Acl = Mapping[str, str]
"""The rights of each identifier, one letter each. An identifier that starts with `-` is denied its rights."""

PUBLIC: Acl = {"anyone": "lr"}
"""Stands for the ACL of a parent that has none, such as a namespace."""

_EVERYBODY = ("anyone", "authenticated")
_GROUP_PREFIXES = ("$", "!$", "group:")
"""Those of Dovecot and of Cyrus."""
_GLOBAL = "#"
"""Precedes an identifier from Dovecot's global ACL file."""


def is_stricter(acl: Acl, parent: Acl) -> bool:
    """Return whether somebody may lack a right in a mailbox that they have in its parent.

    >>> parent = {"anyone": "lr", "$staff": "lrwi"}
    >>> [is_stricter(parent | each, parent) for each in ({}, {"bob": "lrwia"}, {"anyone": "lrwi", "$staff": "lrwie"})]
    [False, False, False]
    >>> [is_stricter(parent | each, parent) for each in ({"anyone": "l"}, {"-bob": "r"}, {"bob": "lr"}, {"#anyone": ""})]
    [True, True, True, True]
    >>> is_stricter({"anyone": "lr"}, parent), is_stricter({"anyone": "lrwi"}, parent)
    (True, False)
    """
    for name in {*acl, *parent}:
        if name.startswith("-"):
            lost = {*acl.get(name, "")} - {*parent.get(name, "")}
        else:
            # A user's own entry overrides those of their groups, whose members are unknown here.
            before = {*parent[name]} if name in parent else _shared_rights(parent, _GROUP_PREFIXES)
            lost = before - ({*acl[name]} if name in acl else _shared_rights(acl))
        if lost:
            return True
    return False


def _shared_rights(acl: Acl, prefixes: tuple[str, ...] = ()) -> set[str]:
    """Return the rights of everybody, and of the identifiers that start with one of the `prefixes`."""
    plain = ((name.removeprefix(_GLOBAL), rights) for name, rights in acl.items())
    return {right for name, rights in plain if name in _EVERYBODY or name.startswith(prefixes) for right in rights}
