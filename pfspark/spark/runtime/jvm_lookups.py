"""A cache of Py4J's lookups of packages, classes and static methods.

PySpark looks up the class and the method for every column function. Each lookup is a round trip, and one of a package searches
all JARs for a class of that name.
"""

from __future__ import annotations

import logging
from functools import lru_cache
from typing import Any

from py4j.java_gateway import JavaClass, JavaMember, JavaPackage, JVMView
from py4j.protocol import Py4JError

from pfspark.spark.runtime.own_threads import IS_OWN

FUNCTIONS = "org.apache.spark.sql.functions"
COLUMN_NAMES = 2000
"""How many column references are kept. They are immutable, and rules refer to the same few hundred names thousands of times."""


def cache_lookups(jvm: JVMView) -> None:
    """Make a gateway's view of the JVM look up each name once."""
    jvm.__class__ = _View


def cache_lookups_in_own_threads(jvm: JVMView) -> None:
    """Make a supplied session's gateway look up each name once, but only in pfspark's threads. Users may add classes later."""
    if type(jvm) is JVMView:
        cached = object.__new__(_View)
        cached.__dict__ = vars(jvm).copy()
        if _self_check(cached, jvm):
            vars(jvm)["_cached"] = cached
            jvm.__class__ = _SharedView


def _self_check(cached: JVMView, original: JVMView) -> bool:
    """Return whether both views build the same expression. A vendor may ship another Py4J."""

    def expression(jvm: JVMView) -> str:
        return str(jvm.org.apache.spark.sql.functions.abs(getattr(jvm, FUNCTIONS).col("n")).toString())

    try:
        if (found := expression(cached)) == expression(original):
            return True
    except (Py4JError, AttributeError, TypeError) as error:
        found = repr(error)
    logging.getLogger(__name__).info("Lookups in the JVM are not cached. The self-check gave %s.", found)
    return False


class _SharedView(JVMView):  # type: ignore[misc]
    def __getattr__(self, name: str) -> Any:
        return getattr(self._cached, name) if IS_OWN.get() else super().__getattr__(name)


class _Caching:
    def __getattr__(self, name: str) -> Any:
        found = super().__getattr__(name)  # type: ignore[misc]  # the Py4J base class of each subclass defines it
        # Py4J takes any unknown name for a package. A capitalized one is a class that may be imported or added later.
        if type(found) is JavaClass or (type(found) is JavaPackage and name.islower()):
            found.__class__ = _Class if type(found) is JavaClass else _Package
        elif type(found) is not JavaMember:
            return found  # the value of a static field can change
        elif name == "col" and self._fqn == FUNCTIONS:
            found = lru_cache(COLUMN_NAMES)(found.__call__)  # reading the member's own `__doc__` calls the JVM
        vars(self)[name] = found
        return found


class _View(_Caching, JVMView):  # type: ignore[misc]
    pass


class _Package(_Caching, JavaPackage):  # type: ignore[misc]
    pass


class _Class(_Caching, JavaClass):  # type: ignore[misc]
    pass
