"""Extract names and addresses from address headers.

`email.utils.getaddresses` is not used. Its results for malformed headers differ between Python releases, it takes the name in
`a@example.com <b@example.com>` for an address, and it is slower than the rest of the parser.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from pfspark.mail.charsets import decode_raw, decode_words
from pfspark.mail.mime import FOLD, header_text

# The lengths are bounded so that unterminated tokens take linear time.
_ENCODED = r"=\?[^?\s]{0,60}\?[qQbB]\?[^?]{0,500}\?="
_TOKEN = re.compile(
    rf"""(?P<encoded>{_ENCODED}(?!@))
    | "(?P<quoted>(?:\\.|[^"\\]){{0,500}}+)"(?!@)
    | \((?P<comment>(?:[^()]|\([^()]*\)){{0,500}}+)\)
    | <(?P<angle>[^<>]*)>
    | (?P<separator>[,;:])
    | (?P<word>(?:"[^"]{{0,64}}"(?=@))?(?:\[[^\[\]\s]*\]|[^\s"(),:;<>])+)""",
    re.X,
)
_ALL_ENCODED = re.compile(rf"(?:{_ENCODED}\s*)+")
_OBSCURED = re.compile(r"^([\w.+=-]+) at ([\w-]+\.[\w.-]+)(?= \(|$)")
"""An address as Mailman's archives write it."""
_ESCAPE = re.compile(r"\\(.)")


def sender(value: bytes, charset: str) -> tuple[str | None, str | None]:
    """Return the first address of a header and its decoded name. Either may be missing.

    >>> sender(b"=?utf-8?q?Doe,_Ren=C3=A9?= <rene@example.com>", "")
    ('rene@example.com', 'Doe, René')
    """
    address, name = next(mailboxes(value, charset), ("", ""))
    return address or None, decode_name(name, charset)


def decode_name(name: str, charset: str) -> str | None:
    """Decode a name from `mailboxes`, or return None if it is empty."""
    return (name and header_text(name.encode(), charset)) or None


def mailboxes(value: bytes, charset: str) -> Iterator[tuple[str, str]]:
    """Yield each address with its name. Names are not decoded yet, because their text may contain commas or addresses.

    >>> [*mailboxes(b'Doe, Jane <jane@example.com>, team: bob@example.com (Bob);', "")]
    [('jane@example.com', 'Doe, Jane'), ('bob@example.com', 'Bob')]
    """
    text = _OBSCURED.sub(r"\1@\2", FOLD.sub(" ", decode_raw(value, charset)).strip())
    if _ALL_ENCODED.fullmatch(text):  # some senders encode the address too
        text = decode_words(text, charset)
    names: list[str] = []  # entries without an address, usually the start of a name with an unquoted comma
    has_address = False
    for tokens in _entries(text.encode(errors="replace").decode()):
        phrase = " ".join(token for kind, token in tokens if kind not in ("angle", "comment"))
        comment = next((token for kind, token in tokens if kind == "comment"), "")
        if found := [token.strip() for kind, token in tokens if kind == "angle"][-1:]:
            name = phrase or comment
        else:
            found = [token for kind, token in tokens if kind == "word" and "@" in token.strip("@")]
            name = comment or " ".join(token for _, token in tokens if token not in found[:1])
        if found:
            yield found[0], ", ".join(filter(None, [*names, name]))
            yield from ((address, "") for address in found[1:])
            names, has_address = [], True
        elif phrase:
            names.append(phrase)
    if not has_address:  # a single word is a local user, such as root
        yield from ((name, "") if len(name.split()) == 1 else ("", name) for name in names)


def _entries(text: str) -> Iterator[list[tuple[str, str]]]:
    """Yield the kind and text of the tokens between separators. The names of groups are dropped."""
    tokens: list[tuple[str, str]] = []
    for token in _TOKEN.finditer(text):
        kind = str(token.lastgroup)
        if kind != "separator":
            tokens.append((kind, _ESCAPE.sub(r"\1", token[kind]) if kind == "quoted" else token[kind]))
            continue
        if token[0] != ":":
            yield tokens
        tokens = []
    yield tokens
