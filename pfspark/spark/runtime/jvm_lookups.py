"""A cache of Py4J's lookups of packages, classes and static methods.

PySpark looks up the class and the method for every column function. Each lookup is a round trip, and one of a package searches
all JARs for a class of that name.
"""

from __future__ import annotations

from typing import Any

from py4j.java_gateway import JavaClass, JavaMember, JavaPackage, JVMView


def cache_lookups(jvm: JVMView) -> None:
    """Make a gateway's view of the JVM look up each name once."""
    jvm.__class__ = _View


class _Caching:
    def __getattr__(self, name: str) -> Any:
        found = super().__getattr__(name)  # type: ignore[misc]  # the Py4J base class of each subclass defines it
        # Py4J takes any unknown name for a package. A capitalized one is a class that may be imported or added later.
        if type(found) is JavaClass or (type(found) is JavaPackage and name.islower()):
            found.__class__ = _Class if type(found) is JavaClass else _Package
        elif type(found) is not JavaMember:
            return found  # the value of a static field can change
        vars(self)[name] = found
        return found


class _View(_Caching, JVMView):  # type: ignore[misc]
    pass


class _Package(_Caching, JavaPackage):  # type: ignore[misc]
    pass


class _Class(_Caching, JavaClass):  # type: ignore[misc]
    pass
