"""Decide from the result of `DESCRIBE POLICY` whether a Unity Catalog policy applies to a table and a user.

Each answer is a `Truth`. What cannot be read or understood is UNKNOWN, and combines with other answers as NULL does in SQL.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Collection, Mapping
from enum import IntEnum
from itertools import combinations
from typing import NamedTuple

_TO, _EXCEPT, _WHEN, _COLUMNS = "to principals", "except principals", "when condition", "match columns"
_OTHER_FIELDS = re.compile(
    r"name|comment|policy type|on securable|(?:on|for) securable type|function name|on column|using columns|governed tags|"
    r"(?:created|updated) (?:by|at)"
)
"""The fields that do not limit whom or what a policy applies to."""
_TEXT = r"\s*'([^'\\]*)'\s*"
_TAG_TEST = re.compile(rf"\bhas_?tag\s*\({_TEXT}\)|\bhas_?tag_?value\s*\({_TEXT},{_TEXT}\)", re.IGNORECASE)
_LOGIC = re.compile(r"(?:[() ]|\b(?:and|or|not|true|false|unknown)\b)+")
_ALIAS = re.compile(r"\s+as\s+(?:\w+|`[^`]+`)\s*$", re.IGNORECASE)
_PRINCIPAL = re.compile(r"\s*(?:`([^`]+)`|([^`\[\]\"]+?))\s*")


class Truth(IntEnum):
    """A value of three-valued logic, in which `min` is AND and `max` is OR."""

    FALSE = -1
    UNKNOWN = 0
    TRUE = 1

    @property
    def negated(self) -> Truth:
        """The result of NOT."""
        return Truth(-self)


class Tags(NamedTuple):
    """The values of tags by their keys: those that a `table` has or inherits, and those of each of its `columns`."""

    table: Mapping[str, str]
    columns: Collection[Mapping[str, str]]


def applies(
    policy: Mapping[str, str], is_among: Callable[[Collection[str]], Truth], read_tags: Callable[[], Tags | None]
) -> Truth:
    """Return TRUE if a policy filters or masks a table for a user, and FALSE if it does so for nobody.

    A policy that spares only this user is UNKNOWN. The copies would show its other readers what it hides from them, so that takes
    a declaration.

    Args:
        policy: The values of its fields, by their lower-case names.
        is_among: Returns whether the user is one of some principals, or a member of one.
        read_tags: Returns the table's tags, or None if they cannot be read. It is called only if they matter.
    """
    if "" in policy:  # a row without a name may continue any field
        return Truth.UNKNOWN
    selected = Truth.TRUE
    if policy.get(_WHEN) or policy.get(_COLUMNS):
        selected = _selects(policy, tags) if (tags := read_tags()) else Truth.UNKNOWN
    if selected is not Truth.TRUE:
        return selected
    # Each clause narrows a policy, so one that is not understood can only keep it from applying.
    if any(not (name in (_TO, _EXCEPT, _WHEN, _COLUMNS) or _OTHER_FIELDS.fullmatch(name)) for name in policy):
        return Truth.UNKNOWN
    targets, exempt = (_principals(policy.get(each, "")) for each in (_TO, _EXCEPT))
    if not targets or exempt is None or is_among(targets) is not Truth.TRUE:
        return Truth.UNKNOWN
    return Truth.UNKNOWN if exempt and is_among(exempt) is not Truth.FALSE else Truth.TRUE


def _principals(text: str) -> list[str] | None:
    """Return the names that a list of principals may have, or None if it has another form. A group's name can have a comma.

    >>> _principals("account users, `a@example.com`"), _principals("Sales, East"), _principals("[admins]")
    (['account users', 'a@example.com'], ['Sales', 'Sales, East', 'East'], None)
    """
    pieces = text.split(",") if text else []
    spans = combinations(range(len(pieces) + 1), 2)
    names = {(start, end): found for start, end in spans if (found := _PRINCIPAL.fullmatch(",".join(pieces[start:end])))}
    is_complete = len({index for span in names for index in range(*span)}) == len(pieces)
    return [each[1] or each[2] for each in names.values()] if is_complete else None


def _selects(policy: Mapping[str, str], tags: Tags) -> Truth:
    """Return whether the table meets the policy's WHEN condition, and has a column for each condition of MATCH COLUMNS."""
    found = [_evaluate(policy.get(_WHEN) or "true", tags.table)]
    for condition in _column_conditions(policy.get(_COLUMNS, "")):
        found.append(max((_evaluate(condition, each) for each in tags.columns), default=Truth.UNKNOWN))
    return min(found)


def _column_conditions(text: str) -> list[str]:
    """Split the text of MATCH COLUMNS at the commas outside of strings and parentheses, and remove the aliases."""
    conditions, depth = [""], 0
    for token in re.findall(r"'(?:[^'\\]|\\.)*'|\"(?:[^\"\\]|\\.)*\"|`[^`]*`|.", text, re.DOTALL):
        depth += (token == "(") - (token == ")")
        if token == "," and not depth:
            conditions.append("")
        else:
            conditions[-1] += token
    return [_ALIAS.sub("", each) for each in conditions if each]


def _evaluate(condition: str, tags: Mapping[str, str]) -> Truth:
    """Return the value of a condition for an object with these tags. It may combine tests of tags with AND, OR and NOT."""

    def answer(test: re.Match[str]) -> str:
        key, value = test[1] or test[2] or "", test[3]
        present = [(name, None if value is None else each) for name, each in tags.items()]
        if (key, value) in present:
            return " true "
        return " unknown " if str((key, value)).lower() in (str(each).lower() for each in present) else " false "

    logic = " ".join(_TAG_TEST.sub(answer, condition).lower().split())
    try:
        # The three operators have the same precedence in Python.
        return _value_of(ast.parse(logic, mode="eval").body) if _LOGIC.fullmatch(logic) else Truth.UNKNOWN
    except SyntaxError:
        return Truth.UNKNOWN


def _value_of(node: ast.expr) -> Truth:
    match node:
        case ast.Name(id=name):
            return Truth[name.upper()]
        case ast.UnaryOp(operand=operand):
            return _value_of(operand).negated
        case ast.BoolOp(op=operator, values=values):
            return (min if isinstance(operator, ast.And) else max)(map(_value_of, values))
        case _:
            return Truth.UNKNOWN
