"""The comparison of texts in a search. It runs on the executors, because Spark has no function for Unicode normalization.

A word matches as a substring. Results can therefore differ from those of an indexer such as notmuch, which matches whole words by
their stems and also searches text attachments.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Sequence

_OTHER_QUOTE = re.compile('["`\u00ab\u00b4\u00bb\u02bc\u2018-\u201f\u2032\u2033\u2039\u203a\u300c-\u300f\uff02]')
_IGNORED = re.compile("[\u00ad\u0300-\u036f\u0591-\u05bd\u064b-\u0652\u1ab0-\u1aff\u1dc0-\u1dff\u200b\u2060\ufe20-\ufe2f\ufeff]")
"""Accents, optional vowel points and invisible characters. The marks of other scripts are letters or distinguish them."""
_UNDECOMPOSED = {"ø": "o", "ł": "l", "đ": "d", "ħ": "h", "\u0131": "i"}
_UNDECOMPOSED_LETTER = re.compile(f"[{''.join(_UNDECOMPOSED)}]")
_IN_BRACKETS = re.compile(r".*<\s*([^<>\s]+@[^<>\s]+)\s*>\s*", re.DOTALL)


def fold(text: str) -> str:
    r"""Remove the differences that a search ignores. White space at either end becomes one space too.

    >>> fold("\u201eCafe\u0301\u201c  in\n\tder STRA\u1e9eE ") == fold('"caf\u00e9" in der strasse ') == "'cafe' in der strasse "
    True
    """
    folded = _OTHER_QUOTE.sub("'", text).casefold()
    if not folded.isascii():
        plain = _IGNORED.sub("", unicodedata.normalize("NFKD", unicodedata.normalize("NFKD", folded).casefold()))
        folded = unicodedata.normalize("NFC", _UNDECOMPOSED_LETTER.sub(lambda letter: _UNDECOMPOSED[letter[0]], plain))
    return " ".join(f"|{folded}|".split())[1:-1]


def has_words(words: Sequence[str], texts: Iterable[str | None]) -> bool:
    """Return whether each of the folded `words` occurs in one of the texts. A text's ends count as white space."""
    folded = "\n".join(fold(f" {text} ") for text in texts if text)
    return all(word in folded for word in words)


def has_person(wanted: str, addresses: Iterable[str | None], names: Iterable[str | None]) -> bool:
    """Return whether an address, bare or as `Name <address>`, is among `addresses`, or other text occurs in them or `names`.

    >>> has_person("Jo <JO@example.com>", ["jo@example.com"], []), has_person("jo@example.co", ["jo@example.com"], [])
    (True, False)
    """
    text = bracketed[1] if (bracketed := _IN_BRACKETS.fullmatch(wanted)) else wanted
    if "@" in text.strip("@"):
        return any(fold(text.strip()) == fold(address) for address in addresses if address)
    return has_words([fold(text)], [*addresses, *names])
