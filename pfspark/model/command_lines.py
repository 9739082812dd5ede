"""The commands and SQL statements with which messages end, so that users can paste them.

A message is plain text, which also quotes names, values and the errors of other programs. Its wording therefore cannot tell which
part is a *remedy*. Instead, `run` and `run_sql` keep each command as a value, and only these exact values count as remedies.
A stored message has its `remedies_in` stored beside it, and the process that reads it passes them to `offer`.
"""

from __future__ import annotations

import re
import shlex
import threading
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping, Sequence

DECIDE = "To approve or reject that, "
"""Precedes the command with which each notice about the held changes of a table ends."""
OPENING = "run `"
"""Precedes each remedy in a message."""
MAX_OFFERED = 50_000
"""The number of remedies that a process keeps. An older one stays a part of its sentence, instead of getting a line."""
_CLOSING = re.compile(r"`(?:\.(?: |\Z)|\Z)")
_offered: OrderedDict[str, None] = OrderedDict()
_offering = threading.Lock()


def run(*arguments: str) -> str:
    """Return the end of a sentence that tells the user to run pfspark with these arguments.

    >>> run("tables", "--lake", "/data/my lake")
    "run `pfspark tables --lake '/data/my lake'`"
    """
    return run_sql(shlex.join(("pfspark", *arguments)))


def optional(**values: Sequence[str] | bool | None) -> list[str]:
    """Return the options of a command line for the Python arguments that are set. One with several values is repeated.

    >>> optional(store=None, folder="/sales", exclude=["a", "b"], policy_exempt=True)
    ['--folder', '/sales', '--exclude', 'a', '--exclude', 'b', '--policy-exempt']
    """
    words = []
    for name, value in values.items():
        option = f"--{name.replace('_', '-')}"
        if value is True:
            words.append(option)
        elif value:
            words += [word for each in ([value] if isinstance(value, str) else value) for word in (option, each)]
    return words


def run_sql(*statements: str) -> str:
    """Return the end of a sentence that tells the user to run some SQL statements."""
    offer([command := "; ".join(statements)])
    return f"{OPENING}{command}`"


def offer(commands: Iterable[str]) -> None:
    """Let these commands count as remedies. They must have been built by pfspark, and never be cut out of a message."""
    with _offering:
        for each in commands:
            _offered[each] = None
            _offered.move_to_end(each)
        while len(_offered) > MAX_OFFERED:
            _offered.popitem(last=False)


def split_remedies(message: str) -> Iterator[tuple[str, str | None]]:
    """Yield each part of a message with the remedy that ends its last sentence. A last part without a remedy has None.

    >>> [*split_remedies(f"It is gone. To check, {run_sql('DESCRIBE `a`.`b`')}. Its key was run `this`. Then wait.")]
    [('It is gone. To check, run', 'DESCRIBE `a`.`b`'), ('Its key was run `this`. Then wait.', None)]
    """
    part = position = 0
    while (opening := message.find(OPENING, position)) >= 0:
        start = position = opening + len(OPENING)
        # A name in a command can look like its end, so the longest remedy counts.
        if ends := [each for each in _CLOSING.finditer(message, start) if message[start : each.start()] in _offered]:
            yield f"{message[part:opening]}run", message[start : ends[-1].start()]
            part = position = ends[-1].end()
    if rest := message[part:]:
        yield rest, None


def ends_with_remedy(message: str) -> bool:
    """Return whether nothing follows the last remedy of a message, except perhaps a period."""
    return any(command for _, command in [*split_remedies(message)][-1:])


def remedies_in(stored: object) -> list[str]:
    """Return the remedies of all messages in a JSON value, each once.

    >>> remedies_in({"errors": [f"To see why, {run('audit')}."], "rows": 3})
    ['pfspark audit']
    """
    if isinstance(stored, str):
        return [*dict.fromkeys(command for _, command in split_remedies(stored) if command)]
    parts = stored.values() if isinstance(stored, Mapping) else stored if isinstance(stored, list | tuple) else ()
    return [*dict.fromkeys(command for each in parts for command in remedies_in(each))]
