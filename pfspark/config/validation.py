"""Pydantic models for user-written TOML tables, which report invalid input in one concise message.

>>> class Store(ConfigModel):
...     site: str
...     preferred: bool = False
>>> Store.read({"site": "Paris"})
Store(site='Paris', preferred=False)
>>> Store.read({"siet": "Paris"})
Traceback (most recent call last):
pfspark.errors.UsageError: Unknown key 'siet'. Valid values: site, preferred. Did you mean 'site'?
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Self

from pydantic import (
    BaseModel,
    ConfigDict,
    ModelWrapValidatorHandler,
    PlainValidator,
    ValidationError,
    ValidationInfo,
    model_validator,
)
from pydantic_core import ErrorDetails, PydanticCustomError

from pfspark.errors import UsageError
from pfspark.model.units import did_you_mean, short_repr, unknown_name

Parser = Callable[[Any], Any]
"""A function that converts a TOML or JSON value, or raises a UsageError with the actual and expected value."""

_CUSTOM_ERROR = "invalid_value"
_QUOTED = re.compile("'([^']*)'")
"""One quoted alternative in pydantic's description of the expected values."""
_PRIORITY = ("model_type", "invalid_key", "extra_forbidden", "missing")
"""The error types to report first, in order. For example, a misspelled key also causes a missing one."""
_EXPECTED = {
    "bool_type": "true or false",
    "dict_type": "a table",
    "list_type": "a list of tables, each under a [[header]]",
    "string_type": "a string",
    "string_unicode": "valid UTF-8 text",
}


class ConfigModel(BaseModel):
    """A TOML table that accepts only the model's fields as keys."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True, defer_build=True)

    @classmethod
    def read(cls, data: object, context: object = None) -> Self:
        """Validate a table. `context` is passed to the parsers that need it; see `parsed_in_context`.

        Raises:
            UsageError: For the first error.
        """
        try:
            return cls.model_validate(data, context=context)
        except ValidationError as error:
            [detail] = error.errors()
            raise UsageError(detail["ctx"]["message"]) from None

    @classmethod
    def known_keys(cls) -> list[str]:
        """Return the valid keys as they are spelled in a file."""
        return [field.alias or name for name, field in cls.model_fields.items()]

    def specified(self) -> dict[str, Any]:
        """Return the explicitly specified values, by field name."""
        return {name: value for name, value in self if name in self.model_fields_set}

    @model_validator(mode="wrap")
    @classmethod
    def _validate_table(cls, data: object, handler: ModelWrapValidatorHandler[Self]) -> Self:
        for key in cls.known_keys():
            if isinstance(data, Mapping) and key in data and data[key] is None:
                raise _custom_error(f"{key}: Invalid value None. Set a value or omit the key.")
        try:
            return handler(data)
        except ValidationError as error:
            raise _custom_error(cls._explain(min(error.errors(), key=_rank))) from None

    @classmethod
    def _explain(cls, detail: ErrorDetails) -> str:
        """Return the message for an error, prefixed with its key path."""
        location, data, keys = [str(each) for each in detail["loc"]], detail["input"], cls.known_keys()
        match detail["type"]:
            case "model_type":
                message = f"Invalid value {short_repr(data)}. Use a table with the keys {', '.join(keys)}."
            case "extra_forbidden" | "invalid_key":
                key = location.pop()
                message = str(unknown_name("key", key, keys, expected=", ".join(keys)))
            case "missing":
                message = f"Missing required key {location.pop()!r}."
            case "literal_error":
                choices = _QUOTED.findall(detail["ctx"]["expected"])
                message = f"Invalid value {short_repr(data)}. Use {' or '.join(choices)}.{did_you_mean(data, choices)}"
            case str(kind) if kind == _CUSTOM_ERROR:
                message = detail["ctx"]["message"]
            case other:
                message = f"Invalid value {short_repr(data)}. Use {_EXPECTED[other]}."
        return ": ".join([*location, message])


def parsed_by(parser: Parser) -> PlainValidator:
    """Return a field annotation that converts values with `parser`."""
    return parsed_in_context(lambda _context: parser)


def parsed_in_context(parser_for: Callable[[Any], Parser]) -> PlainValidator:
    """Return a field annotation whose parser is built from the validation context."""

    def read(value: object, info: ValidationInfo) -> Any:
        try:
            return parser_for(info.context)(value)
        except UsageError as error:
            raise _custom_error(str(error)) from None

    return PlainValidator(read)


def _rank(detail: ErrorDetails) -> int:
    kind = detail["type"]
    return _PRIORITY.index(kind) if kind in _PRIORITY else len(_PRIORITY)


def _custom_error(message: str) -> PydanticCustomError:
    # pydantic drops text that is not valid UTF-8, such as a name with undecodable command-line bytes.
    return PydanticCustomError(_CUSTOM_ERROR, "{message}", {"message": message.encode(errors="backslashreplace").decode()})
