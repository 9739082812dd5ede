"""Reduce an HTML part to the text that a reader sees."""

from __future__ import annotations

import re
from html.parser import HTMLParser

_HIDDEN = frozenset({"script", "style", "title"})
_BLOCKS = frozenset({
    "address", "article", "aside", "blockquote", "br", "caption", "center", "dd", "div", "dl", "dt", "figcaption", "footer",
    "form", "h1", "h2", "h3", "h4", "h5", "h6", "header", "hr", "li", "main", "nav", "ol", "p", "pre", "section", "table", "tr",
    "ul",
})  # fmt: skip
_CELLS = frozenset({"td", "th"})
_INVISIBLE = re.compile("[\u00ad\u200b\ufeff]")
"""Soft hyphens and zero-width spaces, which would split a word for a search."""


def html_text(html: str) -> str:
    r"""Return one line for each block of text, with white space collapsed.

    >>> html_text("<style>p {}</style><p>Ten&nbsp;<b>u</b>nits &amp;\n more</p><table><tr><td>a<td>b</table>").split("\n")
    ['Ten units & more', 'a b']
    >>> html_text("<head><title>Hi</head><p>Pay <iframe>100")
    'Pay 100'
    """
    parser = _TextParser()
    # The parser raises on an unknown `<![keyword`, which HTML defines as a comment. The last line break flushes the text.
    # `close` is not called: it takes quadratic time on unterminated tags, which a browser discards too.
    parser.feed(html.replace("<![", "<! [") + "\n")
    lines = (" ".join(_INVISIBLE.sub("", "".join(pieces)).split()) for pieces in parser.lines)
    return "\n".join(filter(None, lines))


class _TextParser(HTMLParser):
    # By default, an unclosed element such as `<title>` takes in the rest of the mail.
    CDATA_CONTENT_ELEMENTS = ("script", "style")  # type: ignore[misc]
    RCDATA_CONTENT_ELEMENTS = ()  # type: ignore[misc]

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[list[str]] = [[]]
        self._is_hidden = False

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self._is_hidden = tag in _HIDDEN
        self._separate(tag)

    def handle_endtag(self, tag: str) -> None:
        self._is_hidden = False
        self._separate(tag)

    def handle_data(self, data: str) -> None:
        if not self._is_hidden:
            self.lines[-1].append(data)

    def _separate(self, tag: str) -> None:
        if tag in _BLOCKS and self.lines[-1]:
            self.lines.append([])
        elif tag in _CELLS:
            self.lines[-1].append(" ")
