"""Runtime type checks that reject a wrongly typed argument with a clear error before a method runs."""

from __future__ import annotations

import types
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cache, wraps
from inspect import BoundArguments, Parameter, isfunction, signature
from os import PathLike
from typing import Any, TypeVar, Union, get_args, get_origin, get_type_hints

from pfspark.errors import UsageError
from pfspark.model.units import short_repr

T = TypeVar("T", bound=type)
TYPE_DESCRIPTIONS = {
    bool: "True or False", bytes: "bytes", datetime: "a datetime", int: "an integer", str: "a string", timedelta: "a timedelta",
    type(None): "None",
}  # fmt: skip
COMPATIBLE_TYPES = {bytes: (bytes, bytearray, memoryview)}
MAX_VALUE_LENGTH = 60


def type_checked(cls: T) -> T:
    """Decorate a class so that its public instance methods raise UsageError for an argument of the wrong type.

    Only strings, bytes, integers, booleans, times and paths are checked, and whether a value is a list or a mapping.
    """
    methods = {name: member for each in reversed(cls.__mro__) for name, member in vars(each).items() if not name.startswith("_")}
    for name, member in methods.items():
        if isfunction(member):
            setattr(cls, name, _checked(cls, member))
    return cls


def _checked(cls: type, method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method so that `check_arguments` runs before each call."""
    method_signature = signature(method)

    @wraps(method)
    def checked(*args: Any, **kwargs: Any) -> Any:
        with suppress(TypeError):  # the call below reports missing and unknown arguments
            check_arguments(f"{cls.__name__}.{method.__name__}", method, method_signature.bind(*args, **kwargs))
        return method(*args, **kwargs)

    return checked


def check_arguments(name: str, function: Callable[..., Any], call: BoundArguments) -> None:
    """Raise UsageError if an argument does not match its annotation, which is resolved in the module of `function`."""
    for argument, value in call.arguments.items():
        parameter = call.signature.parameters[argument]
        if parameter.kind == Parameter.VAR_KEYWORD or not (expected := _annotated_type(function, parameter.annotation)):
            continue
        for each in value if parameter.kind == Parameter.VAR_POSITIONAL else (value,):
            if not _matches(each, expected):
                raise UsageError(
                    f"Invalid value {short_repr(each, MAX_VALUE_LENGTH)} for {name}({argument}=…). Use {_describe(expected)}."
                )


@cache
def _annotated_type(function: Callable[..., Any], annotation: object) -> Any:
    """Return the type that an annotation names, or None if it is missing or the type is imported only for type checking."""
    if annotation is not Parameter.empty:
        with suppress(NameError):
            return get_type_hints(types.SimpleNamespace(__annotations__={"type": annotation}), function.__globals__)["type"]
    return None


def _matches(value: Any, expected: Any) -> bool:
    """Return whether a value has the annotated type. The elements of collections and unsupported types are not checked."""
    origin, args = get_origin(expected), get_args(expected)
    if origin in (Union, types.UnionType):
        return any(_matches(value, each) for each in args)
    if isinstance(origin, type) and issubclass(origin, Mapping):
        return isinstance(value, Mapping)
    if isinstance(origin, type) and issubclass(origin, PathLike):
        return isinstance(value, PathLike)
    if isinstance(origin, type) and issubclass(origin, Iterable):
        return isinstance(value, Iterable) and not isinstance(value, str | bytes | Mapping)
    if expected in TYPE_DESCRIPTIONS or expected is None:
        kinds = COMPATIBLE_TYPES.get(expected, expected or type(None))
        return isinstance(value, kinds) and (expected is bool or not isinstance(value, bool))
    return True


def _describe(expected: Any) -> str:
    """Name a type annotation in words, for an error message."""
    origin, args = get_origin(expected), get_args(expected)
    if origin in (Union, types.UnionType):
        *others, last = dict.fromkeys(map(_describe, args))
        return f"{', '.join(others)} or {last}" if others else last
    if isinstance(origin, type) and issubclass(origin, Mapping):
        return "a mapping"
    if isinstance(origin, type) and issubclass(origin, PathLike):
        return "a path"
    if isinstance(origin, type) and issubclass(origin, Iterable):
        return f"a list (each element {_describe(args[0])})"
    return TYPE_DESCRIPTIONS.get(expected or type(None), "another type")
