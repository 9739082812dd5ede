"""Round tokens, such as `r12-3f9a1c07be52`. A restored lake uses round numbers again, but not their ledger digests."""

from __future__ import annotations

import re

DIGEST_CHARS = 12
TEMPLATE = "r%d-%s"
"""Formats a round number and the start of its digest."""

_ROUND = re.compile(rf"([0-9]+)|r([0-9]{{1,18}})-([0-9a-f]{{{DIGEST_CHARS}}})")


class RoundToken(int):
    """A round number that is valid only in a lake whose ledger row of that number has a digest that starts with `digest`."""

    digest: str


def parse_round(text: str) -> int | None:
    """Return the round that a number or a token names, or None for any other text.

    >>> parse_round("12"), parse_round("r12-3f9a1c07be52").digest, parse_round("2026-01-05")
    (12, '3f9a1c07be52', None)
    """
    if not (match := _ROUND.fullmatch(text)):
        return None
    if match[1]:
        return int(match[1])
    token = RoundToken(match[2])
    token.digest = match[3]
    return token
