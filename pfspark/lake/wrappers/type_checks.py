"""Reject an argument of the wrong type with a clear error before a method runs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from inspect import getmembers, isfunction, signature
from typing import Annotated, Any

from pydantic import ConfigDict, PlainValidator, ValidationError, validate_call
from pydantic_core import ErrorDetails, PydanticKnownError

from pfspark.errors import UsageError
from pfspark.model.units import short_repr

MAX_VALUE_LENGTH = 60
_CONFIG = ConfigDict(strict=True, arbitrary_types_allowed=True, defer_build=True)
_LEFT_TO_METHOD = {
    "missing_argument", "missing_keyword_only_argument", "multiple_argument_values", "unexpected_keyword_argument",
    "unexpected_positional_argument", "string_unicode",
}  # fmt: skip
"""Python reports a wrong call as a TypeError, and each method decides about text that is not valid Unicode."""


def _require_list(value: object) -> object:
    if not isinstance(value, Iterable) or isinstance(value, str | bytes | Mapping):
        raise PydanticKnownError("list_type")
    return value


type ListOf[T] = Annotated[Iterable[T], PlainValidator(_require_list)]
"""An iterable argument. Pydantic's own `Iterable` would take a string for a list of its characters."""


def type_checked[C: type](cls: C) -> C:
    """Decorate a class so that its public instance methods raise UsageError for an argument of the wrong type."""
    for name, method in getmembers(cls, isfunction):
        if not name.startswith("_"):
            setattr(cls, name, _checked(f"{cls.__name__}.{name}", method))
    return cls


def _checked(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    # Pydantic passes on converted copies, so it calls a stand-in, and the method gets the caller's own values.
    stand_in = wraps(method)(lambda *args, **kwargs: None)
    stand_in.__annotations__ = method.__annotations__ | {"return": None}  # the result's type may be imported lazily
    validate = validate_call(config=_CONFIG)(stand_in)

    @wraps(method)
    def checked(*args: Any, **kwargs: Any) -> Any:
        try:
            validate(*args, **kwargs)
        except ValidationError as error:
            if all(each["type"] not in _LEFT_TO_METHOD for each in error.errors()):
                raise _usage_error(name, [*signature(method).parameters], error.errors()) from None
        return method(*args, **kwargs)

    return checked


def _usage_error(name: str, parameters: list[str], errors: list[ErrorDetails]) -> UsageError:
    """Describe one wrong value, which may be inside a mapping. Each alternative of a union has its own error."""
    innermost = max(errors, key=lambda each: len(each["loc"]))
    argument, value = innermost["loc"][0], innermost["input"]
    alternatives = (each["msg"] for each in errors if each["loc"][0] == argument and each["input"] is value)
    *others, last = dict.fromkeys(each.removeprefix("Input should be ") for each in alternatives)
    expected = f"{', '.join(others)} or {last}" if others else last
    parameter = parameters[argument] if isinstance(argument, int) else argument
    return UsageError(f"Invalid value {short_repr(value, MAX_VALUE_LENGTH)} for {name}({parameter}=…). It must be {expected}.")
