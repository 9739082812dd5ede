"""Warnings about names that are valid but easy to confuse."""

from __future__ import annotations

import inspect
import unicodedata
import warnings
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any

from pfspark.errors import NameWarning
from pfspark.model.paths import fold_name


def warn(message: str) -> None:
    """Issue a NameWarning that points at the first caller outside this package."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__name__", "").startswith("pfspark."):
        frame, level = frame.f_back, level + 1
    warnings.warn(message, NameWarning, stacklevel=level)


def check_folders(paths: Iterable[str], existing: Iterable[str]) -> None:
    """Warn about each new path whose last name resembles that of a sibling, existing or new."""

    def key(path: str) -> tuple[str, str]:
        parent, _, name = path.rpartition("/")
        return parent, fold_name(name)

    _check("folder", paths, existing, key)


def check_stores(rows: Iterable[Mapping[str, Any]], existing: Iterable[Mapping[str, Any]]) -> None:
    """Warn about look-alike store and site names that rows of the `stores` table introduce to one organization."""
    before = {row["store"]: row["site"] for row in existing}
    after = before | {row["store"]: row["site"] for row in rows}
    _check("store", after, before, fold_name)
    # A site disappears with its last store, so correcting its spelling causes no warning.
    sites = [site for site in after.values() if site]
    _check("site", sites, {*before.values()}.intersection(sites), fold_name)


def _check(kind: str, names: Iterable[str], existing: Iterable[str], key: Callable[[str], Hashable]) -> None:
    """Warn about each new name that has the same `key` as a differently spelled name, existing or new."""
    known = set(existing)
    first = {key(name): name for name in sorted(known, reverse=True)}
    for name in dict.fromkeys(names):
        if name not in known and (other := first.setdefault(key(name), name)) != name:
            # Canonically equivalent names look identical unless their code points are shown.
            show = ascii if unicodedata.normalize("NFC", name) == unicodedata.normalize("NFC", other) else repr
            warn(
                f"The {kind} {show(name)} differs from {show(other)} only by case, outer blanks or Unicode normalization. "
                f"They are separate {kind}s. Use one spelling if you meant the same {kind}."
            )
