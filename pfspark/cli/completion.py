"""Shell completion of store names and folder paths. It never starts Spark."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import typer

from pfspark.errors import PfsparkError, UsageError

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

    from pfspark.lake import Lake


class NoSparkError(Exception):
    """Raised instead of starting Spark, which is too slow for completion."""


IGNORED_ERRORS = (NoSparkError, PfsparkError, OSError)
"""Errors that silently result in no completions."""


def stores(context: typer.Context) -> list[str]:
    """Return the store names in the lake."""
    names: list[str] = []
    with suppress(*IGNORED_ERRORS), _lake(context) as lake:
        names = sorted({store for _, store in lake._context.all_stores()})
    return names


def folders(context: typer.Context) -> list[str]:
    """Return the folder paths visible at the `--store` store, or at any store if it is omitted."""
    from pfspark.query.folders import folder_refs

    paths: list[str] = []
    with suppress(*IGNORED_ERRORS), _lake(context) as lake:
        lookup, chosen = lake._context.current(), context.params.get("store")
        orgs = lake._context.organizations
        viewers = ((org, store) for org in orgs for store in folder_refs.stores_of(lookup, org) if chosen in (None, store))
        paths = sorted({path for org, store in viewers for path in folder_refs.all_paths(lookup, org, store)})
    return paths


@contextmanager
def _lake(context: typer.Context) -> Iterator[Lake]:
    from pfspark.lake import Lake

    where = context.params.get("lake") or os.environ.get("PFSPARK_LAKE")
    if not where:
        raise UsageError("No lake specified. Use --lake DIR.")
    with Lake.open(where, _no_spark) as lake:
        yield lake


def _no_spark() -> SparkSession:
    raise NoSparkError
