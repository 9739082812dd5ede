"""Run a user's SQL query on named DataFrames, without changing the session's catalog."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from pyspark.errors import PySparkException
from pyspark.sql import DataFrame, SparkSession

from pfspark.content.body_join import as_body_error
from pfspark.errors import UsageError
from pfspark.model.units import did_you_mean
from pfspark.spark.scratch.checkpoint import rebound
from pfspark.storage.delta.quoting import literal
from pfspark.storage.failures import as_damage_error

_TOKEN = re.compile(r"""--[^\r\n]*|/\*|[rR]'[^']*'|[rR]"[^"]*"|'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*"|(?:`[^`]*`)+|\w+|\S""", re.S)
_COMMENT_DELIMITER = re.compile(r"/\*|\*/")
_QUERY_STARTS = ("select", "with", "from", "table", "values", "(")
_WRITE = re.compile(r"\b(insert) (?:into|overwrite)\b|\) (merge|delete|update) (?:into|from|[\w`. ]+ set)\b")
_POSITION = re.compile(r"\bline (\d+),? pos (\d+)")
_USER_ERRORS = ("0A", "21", "22", "42", "P0")
"""SQLSTATE classes: unsupported feature, cardinality, invalid data, syntax or unknown name, and `raise_error`."""


@dataclass(frozen=True)
class Query:
    """One read-only statement.

    Attributes:
        text: The statement without its final semicolon.
        tables: The unqualified names, in lower case, that appear in a table position.
    """

    text: str
    tables: frozenset[str]

    @classmethod
    def parse(cls, text: str) -> Query:
        """Check the kind of a statement and find its tables. Spark checks the syntax later.

        Raises:
            UsageError: If the text is not exactly one query.
        """
        tokens = list(_tokens(text))
        while tokens and tokens[-1][0] == ";":
            text = text[: tokens.pop().start()]
        words = ["''" if token[0][-1] in "'\"" else token[0].lower() for token in tokens]
        if not words:
            raise UsageError("The query is empty. Specify one, such as `SELECT * FROM replica_lists`.")
        if ";" in words:
            raise UsageError("The text contains several SQL statements. Run one query at a time.")
        write = _WRITE.search(" ".join("name" if word[0] == "`" else word for word in words))
        if write or words[0] not in _QUERY_STARTS:
            keyword = (write[1] or write[2]) if write else words[0]
            raise UsageError(
                f"Only queries are supported, not {keyword.upper()}. Use SELECT. To change the lake, use commands such as "
                "`pfspark post`; to list a table's columns, run `pfspark docs TABLE`."
            )
        return cls(text, frozenset(_table_names(words)))

    def run(self, spark: SparkSession, names: Collection[str], load: Callable[[str], DataFrame]) -> DataFrame:
        """Return the analyzed query. `load` is called for each of `names` that it reads.

        Raises:
            UsageError: If Spark rejects the query.
        """
        frames = {name: rebound(load(name), spark) for name in names if name in self.tables}
        # Spark's grammar allows only a query in parentheses, and gives the user's own CTEs a scope there.
        text = f"(\n{as_typed(self.text)}\n)"
        if frames:  # PySpark treats the text as a format string only if there are arguments
            definitions = ", ".join(f"`{name}` AS (SELECT * FROM {{{name}}})" for name in frames)
            text = f"WITH {definitions} " + text.replace("{", "{{").replace("}", "}}")
        with usage_errors(lambda error: self._explain(error, names)):
            result = spark.sql(text, None, **frames)
            _ = result.schema  # Spark Connect would otherwise defer the analysis
        return result

    def _explain(self, error: PySparkException, names: Collection[str]) -> str:
        """Turn a Spark error into a message for the query's author, with positions that refer to the query as it was written."""
        if error.getCondition() == "TABLE_OR_VIEW_NOT_FOUND":
            name = (error.getMessageParameters() or {}).get("relationName", "").replace("`", "")
            return f"Unknown table {name!r}.{did_you_mean(name, names)} Use one of: {', '.join(sorted(names))}."
        if error.getCondition() == "UNSUPPORTED_FEATURE.TIME_TRAVEL":
            return "A lake table cannot be read by Delta version here. Select a round with --as-of or `as_of` instead."
        position = _POSITION.search(str(error))
        line = int(position[1]) - 1 if position else 0  # `run` adds a line before the query and one after it
        if line > self.text.count("\n") + 1:
            return "Invalid query: unexpected end of input. Complete the query and check its parentheses."
        where = f" at line {line}, column {int(position[2]) + 1}" if position and line else ""
        return f"Invalid query{where}: {_summary(error)}"


def as_typed(text: str) -> str:
    r"""Return a user's SQL with the same meaning, in a form in which Spark finds no variable to replace.

    Spark would replace `${x}` even inside quotes, and an unknown variable with nothing. Outside quotes, it is a syntax error now.

    >>> print(as_typed(r"`${a}` IN ('${b}', r'\${c}') -- it's ${d}"))
    IDENTIFIER('`$\{a}`') IN ('$\{b}', '\\$\{c}') -- it's $ {d}
    """
    parts, position = list[str](), 0
    for token in (each for each in _tokens(text) if "${" in each[0]):
        parts += text[position : token.start()].replace("${", "$ {"), _escaped(token[0])
        position = token.end()
    return "".join(parts) + text[position:].replace("${", "$ {")


def _escaped(quoted: str) -> str:
    """Return a quoted name, a raw string or a string with its variables escaped."""
    if quoted[0] == "`":
        return f"IDENTIFIER({literal(quoted)})"
    return literal(quoted[2:-1]) if quoted[0] in "rR" else quoted.replace("${", "$\\{")


@contextmanager
def usage_errors(explain: Callable[[PySparkException], str] | None = None) -> Iterator[None]:
    """Convert Spark errors caused by the query to UsageError. Lake and cluster errors keep their type."""
    try:
        yield
    except PySparkException as error:
        if cause := as_damage_error(error) or as_body_error(error):
            raise cause from error
        if not (error.getSqlState() or "").startswith(_USER_ERRORS):
            raise
        raise UsageError(explain(error) if explain else f"The query failed: {_summary(error)}") from error


def _summary(error: PySparkException) -> str:
    """Return Spark's message without the plan and the rewritten query."""
    return re.split(r"\s*(?:SQLSTATE:|== SQL|JVM stacktrace:)|;\n", str(error).strip())[0]


def _tokens(text: str) -> Iterator[re.Match[str]]:
    """Yield words, quoted texts and symbols. Comments, which can be nested, are skipped."""
    position = depth = 0
    while token := (_COMMENT_DELIMITER if depth else _TOKEN).search(text, position):
        position = token.end()
        if token[0] in ("/*", "*/"):
            depth += 1 if token[0] == "/*" else -1
        elif not token[0].startswith("--"):
            yield token


def _table_names(words: list[str]) -> Iterator[str]:
    """Yield every table name. A column after FROM, such as a sort key, may be included too, which only costs time."""
    after_from = [False]  # for each open parenthesis
    for previous, word, following in zip(["", *words], words, [*words[1:], ""], strict=False):
        if word == "(":
            after_from.append(after_from[-1])
        elif word == ")":
            after_from = after_from[:-1] or [False]
        elif word in ("select", "from", "join", "table"):
            after_from[-1] = word != "select"
        elif after_from[-1] and previous in ("from", "join", "table", "lateral", ",", "(") and following != ".":
            yield word.strip("`")
