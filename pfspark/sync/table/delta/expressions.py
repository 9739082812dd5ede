"""Decide whether an SQL expression of another site may become a part of a table here.

Delta evaluates constraints, defaults and generated columns with the privileges of whoever writes the table. An expression is
therefore accepted only if it consists of columns, literals, operators and the built-in functions that compute a value from their
arguments alone. Anything that this module does not recognize is refused.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from pyspark.sql.types import StructType, TimestampType

from pfspark.sync.table.rows import columns

_PURE_FUNCTIONS = frozenset(
    """
    abs acos acosh add_months aggregate array array_append array_compact array_contains array_distinct array_except array_insert
    array_intersect array_join array_max array_min array_position array_prepend array_remove array_size array_sort array_union
    arrays_overlap arrays_zip ascii asin asinh atan atan2 atanh base64 bin bit_count bit_get bit_length bround btrim cardinality
    cast cbrt ceil ceiling char_length character_length chr coalesce concat concat_ws contains conv convert_timezone cos cosh cot
    crc32 csc date_add date_diff date_format date_from_unix_date date_part date_sub date_trunc dateadd datediff datepart dayname
    dayofmonth dayofweek dayofyear decode degrees e element_at elt encode endswith equal_null exists exp expm1 extract factorial
    filter find_in_set flatten floor forall format_number format_string from_unixtime from_utc_timestamp get
    get_json_object getbit greatest hash hex hypot if ifnull initcap instr is_valid_utf8 is_variant_null isnan isnotnull isnull
    json_array_length json_object_keys last_day lcase least left len length levenshtein ln locate log log10 log1p log2 lower lpad
    ltrim luhn_check make_date make_dt_interval make_interval make_timestamp make_timestamp_ltz make_timestamp_ntz
    make_valid_utf8 make_ym_interval map_concat map_contains_key map_entries map_filter map_from_arrays map_from_entries map_keys
    map_values mask md5 mod monthname months_between named_struct nanvl negative next_day nullif nullifzero nvl nvl2 octet_length
    overlay parse_json parse_url pi pmod position positive pow power printf quarter radians reduce regexp_count regexp_extract
    regexp_extract_all regexp_instr regexp_like regexp_replace regexp_substr repeat replace reverse right rint round rpad rtrim
    sec sequence sha sha1 sha2 shiftleft shiftright shiftrightunsigned sign signum sin sinh size slice sort_array soundex space
    split split_part sqrt startswith str_to_map substr substring substring_index tan tanh timestamp_micros timestamp_millis
    timestamp_seconds timestampadd timestampdiff to_binary to_char to_date to_json to_number to_timestamp to_timestamp_ltz
    to_timestamp_ntz to_unix_timestamp to_utc_timestamp to_varchar transform transform_keys transform_values translate trim trunc
    try_add try_cast try_divide try_element_at try_mod try_multiply try_parse_json try_subtract try_to_binary try_to_number
    try_to_timestamp try_variant_get typeof ucase unbase64 unhex unix_date unix_micros unix_millis unix_seconds unix_timestamp
    upper url_decode url_encode variant_get weekday weekofyear width_bucket xxhash64 year month day hour minute second
    zeroifnull zip_with
    """.split()  # noqa: SIM905
)
_TYPES = frozenset(
    """
    array bigint binary boolean byte char date dec decimal double float int integer long map numeric real short smallint string
    struct timestamp timestamp_ltz timestamp_ntz tinyint varchar variant
    """.split()  # noqa: SIM905
)
_OPERATORS = frozenset("and between case div else ilike in like not or regexp rlike then when".split())  # noqa: SIM905
"""The keywords that a parenthesis can follow."""
_WORDS = frozenset(
    """
    all any as both distinct end escape false for from interval is leading null placing some to trailing true unknown x
    year years quarter month months week weeks day days hour hours minute minutes second seconds millisecond milliseconds
    microsecond microseconds dow doy dayofweek dayofyear
    """.split()  # noqa: SIM905
)
_NEVER = ("identifier", "select", "table", "using", "values", "with")
"""The keywords of a query, which are refused even if a column has their name."""
_QUANTIFIERS = ("all", "any", "some")
_SESSION_WORDS = re.compile(r"\w*(?:timestamp|unixtime|timezone)\w*|date_(?:format|trunc)|hour|minute|size|cardinality|string")
"""The functions and types with which a result can differ by time zone or ANSI mode, although no column is a TIMESTAMP."""
_TIME_OR_UUID = re.compile(
    r"\b(?:(?:current_date|current_timestamp|localtimestamp)\b(?:\s*\(\s*\))?|(?:curdate|now|unix_timestamp|uuid)\s*\(\s*\))",
    re.IGNORECASE | re.ASCII,
)
_TOKEN = re.compile(
    r"""\s*(?:
    (?P<string>[rR]'[^']*(?<!\\)'|'(?:[^'\\]|\\.)*'|"[^"\\]*")
    |(?P<quoted>`(?:[^`]|``)*`)
    |(?P<number>(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?(?:[bB][dD]|[dDfFlLsSyY])?(?!\w))
    |(?P<word>\w+)
    |(?P<symbol>->|::|(?!--|/\*|\*/)[-+*/%<>=!~^&|.,()\[\]])
    )""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_SPACED_TOKEN = re.compile(rf"\s*(?:<=>|>>>|<<|>>|<>|[<>!=]=|\|\|) | {_TOKEN.pattern} | \S", _TOKEN.flags)


def is_pure(expression: str, names: Iterable[str]) -> bool:
    """Return whether an expression only computes a value from the columns and nested fields with these `names`.

    >>> is_pure("price > 0 AND length(trim(sku)) < 10", ["price", "sku"])
    True
    >>> is_pure("reflect('java.lang.System', 'exit', price) IS NULL", ["price"])
    False
    """
    if "${" in expression or not (tokens := _tokenize(expression.strip())) or not _is_one_expression(tokens):
        return False
    texts = ["", *(text for _, text in tokens), ""]
    if "unix_timestamp ( )" in " ".join(texts):  # without an argument, it reads the clock
        return False
    known = {*map(str.lower, names), *_lambda_variables(texts)}
    return all(
        _is_allowed(kind, text, before, after, known)
        for (kind, text), before, after in zip(tokens, texts, texts[2:], strict=False)
    )


def is_safe_default(expression: str) -> bool:
    """Return whether an expression computes a value from nothing but literals, the current time and `uuid()`.

    >>> is_safe_default("date_add(current_date(), 7)"), is_safe_default("uuid()"), is_safe_default("current_user()")
    (True, True, False)
    """
    return is_pure(_TIME_OR_UUID.sub("null", expression), ())


def uses_only(expression: str, schema: StructType, excluded: Iterable[str]) -> bool:
    """Return whether an expression certainly reads only the columns of a schema, and names none of the `excluded` columns.

    >>> schema = StructType().add("at", TimestampType())
    >>> uses_only("year(at) > 2000", schema, ["year"]), uses_only("year(at) > year", schema, ["year"])
    (True, False)
    """
    if not is_pure(expression, (name for name, _ in columns.nested_fields(schema))):
        return False
    # `is_pure` takes some names for keywords. A session can also take text in double quotes for a name.
    tokens, hidden = [text for _, text in _tokenize(expression.strip()) or ()], {*map(str.lower, excluded)}
    names = (text for text, after in zip(tokens, [*tokens[1:], ""], strict=True) if after != "(")
    return hidden.isdisjoint(each[1:-1].replace("``", "`") if each[0] in '`"' else each for each in names)


def may_depend_on_session(expression: str, schema: StructType) -> bool:
    """Return whether an expression that raises no error can have another value in another time zone or ANSI mode.

    >>> from pyspark.sql.types import DateType
    >>> schema = StructType().add("at", TimestampType()).add("day", DateType())
    >>> may_depend_on_session("day = CAST(at AS DATE)", schema), may_depend_on_session("year(day) > 2000", schema)
    (True, False)
    """
    instants = {name.lower() for name, kind in columns.nested_fields(schema) if isinstance(kind, TimestampType)}
    return any(
        (kind == "word" and (text in instants or _SESSION_WORDS.fullmatch(text)))
        or (kind == "quoted" and text[1:-1].replace("``", "`") in instants)
        for kind, text in _tokenize(expression.strip()) or ()
    )


def with_uniform_spaces(expression: str) -> str:
    """Return an expression as open-source Delta stores a constraint, with one space between its tokens. Use it only to compare.

    >>> with_uniform_spaces("length(v)<=4  AND v!='a  b'")
    "length ( v ) <= 4 AND v != 'a  b'"
    """
    return " ".join(match[0].strip() for match in _SPACED_TOKEN.finditer(expression))


def _tokenize(expression: str) -> list[tuple[str, str]] | None:
    """Return the kind and the lower-case text of each token, or None if there is a comment or an unknown character."""
    tokens, position = [], 0
    while position < len(expression):
        if (match := _TOKEN.match(expression, position)) is None or match.lastgroup is None:
            return None
        tokens.append((match.lastgroup, match[match.lastgroup].lower()))
        position = match.end()
    return tokens


def _is_one_expression(tokens: Iterable[tuple[str, str]]) -> bool:
    """Return whether the tokens stay within the parentheses that a statement puts around them."""
    depth = 0
    for _, text in tokens:
        depth += (text == "(") - (text == ")")
        if depth < 0 or (depth == 0 and text == ","):
            return False
    return depth == 0


def _lambda_variables(texts: list[str]) -> set[str]:
    """Return the names before each `->`, which is one name or a list in parentheses."""
    names = set[str]()
    for arrow in (index for index, text in enumerate(texts) if text == "->"):
        first = max(index for index in range(arrow) if texts[index] == "(") if texts[arrow - 1] == ")" else arrow - 1
        names.update(texts[first:arrow])
    return names


def _is_allowed(kind: str, text: str, before: str, after: str, known: set[str]) -> bool:
    """Return whether a token is harmless between these neighbors. `known` has the names of columns, fields and variables."""
    if after == "(" and kind != "symbol":
        is_function = text in _PURE_FUNCTIONS or text in _TYPES or text in _OPERATORS or text == "from"
        is_quantifier = text in _QUANTIFIERS and before in ("like", "ilike")
        return kind == "word" and before != "." and (is_function or is_quantifier)
    if kind == "quoted":
        return text[1:-1].replace("``", "`") in known
    if kind != "word":
        return True
    starts_query = text == "from" and before in ("", "(")
    return not (starts_query or text in _NEVER) and (text in known or text in _WORDS or text in _TYPES or text in _OPERATORS)
