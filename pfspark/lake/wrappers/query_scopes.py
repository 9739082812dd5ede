"""Make each call of the `Lake` API a scope of scratch data, which a DataFrame that it returns takes over."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from inspect import isfunction
from typing import Any

from pyspark.sql import DataFrame

from pfspark.errors import JVM_EXITED_MESSAGE, SparkStartError
from pfspark.lake.wrappers.recent_checks import reusing_checks
from pfspark.spark.scratch import leases, scopes
from pfspark.spark.session import jvm_has_exited


def with_scratch_scopes[C: type](cls: C) -> C:
    """Decorate a class whose instances have a `_context`, so that each of its public methods is a `query_scope`."""
    for name, member in [*vars(cls).items()]:
        if isfunction(member) and not name.startswith("_"):
            setattr(cls, name, query_scope(member))
    return cls


def query_scope(method: Callable[..., Any]) -> Callable[..., Any]:
    """Make each call of a method a scope and a block of `reusing_checks`.

    If it returns a DataFrame, that gets a lease on all that the scope holds. If the JVM has died, it raises SparkStartError.
    """

    @scopes.scoped
    def run(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        try:
            with scopes.recording() as read, reusing_checks():
                result = method(self, *args, **kwargs)
        except ConnectionError as error:  # Py4J passes on what its socket raises
            if jvm_has_exited():
                raise SparkStartError(JVM_EXITED_MESSAGE) from error
            raise
        if isinstance(result, DataFrame):
            leases.grant(result, self._context.runner.materializer, read)
        return result

    return wraps(method)(run)
