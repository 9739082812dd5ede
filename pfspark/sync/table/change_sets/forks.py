"""The change sets of a writer that has used a number twice, because its lake has returned to a backup or a snapshot.

A restored site that cannot read its peers does not know that it has sent more since. Its next change set then follows the same
one as an earlier change set does, and the writer's history *forks* into two *branches*. Each change set lists the `Link` of the
passes that it covers, so a fork shows as two change sets that disagree about the passes in one range of numbers.

`change_sets.in_order` finds a fork, and no table applies a branch while that is visible. `applying.withdrawal` ends it.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from itertools import takewhile
from typing import NamedTuple

from pfspark.sync.table.change_sets.manifests import Link, Manifest

MAX_LINKS = 200
"""The links that a rewritten change set keeps. If a fork lies further back, only the checksums of the tables show it."""


class Fork(NamedTuple):
    """The `number` up to which the change sets of a `writer` agree, and those `sets` that go beyond it."""

    writer: str
    number: int
    sets: Sequence[Manifest]

    def links_of(self, manifest: Manifest) -> set[Link]:
        """Return the links of a change set's passes after the fork, except for those whose token is unknown."""
        return {each for each in manifest.chain if each.number > self.number and each.token}

    @property
    def branches(self) -> list[list[Manifest]]:
        """The `sets` grouped into branches, each sorted by number. Change sets that cover a common pass are in one branch."""
        groups: list[tuple[set[Link], list[Manifest]]] = []
        for manifest in self.sets:
            links, members = self.links_of(manifest), [manifest]
            for related in [each for each in groups if each[0] & links]:
                groups.remove(related)
                links, members = links | related[0], members + related[1]
            groups.append((links, members))
        return [sorted(members, key=lambda each: each.number) for _, members in groups]


def new_token() -> str:
    """Return a random token for a new `Link`, which tells its pass from another one that has used the same number."""
    return secrets.token_hex(5)


def joined_chain(manifests: Sequence[Manifest]) -> tuple[Link, ...]:
    """Return the `Manifest.chain` for a change set that replaces consecutive `manifests`, which are sorted by number.

    A chain must be unbroken, so it starts after the last manifest that has none. Only the last `MAX_LINKS` links are kept.
    """
    chained = takewhile(lambda each: each.chain, reversed(manifests))
    tokens = dict(
        sorted(link for each in chained for link in each.chain)
    )  # a known token sorts last, and so replaces an empty one
    return tuple(Link(*each) for each in tokens.items())[-MAX_LINKS:]
