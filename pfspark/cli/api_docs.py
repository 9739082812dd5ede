"""The Python API reference, generated from docstrings as HTML pages."""

from __future__ import annotations

import os
import shutil
import warnings
from pathlib import Path
from typing import cast

from pfspark.config import presence, resources
from pfspark.errors import UsageError

MODULES = ("pfspark", "pfspark.lake")
"""The public API. pdoc also includes the submodules named in `pfspark.__all__`."""
START_PAGE = "pfspark.html"


def write(folder: Path) -> Path:
    """Write the pages to a new directory and return the start page.

    Raises:
        UsageError: If the directory exists or cannot be created, or pdoc is not installed.
    """
    try:
        import pdoc
        import pdoc.doc
        import pdoc.render
    except ImportError:
        raise UsageError("The API reference requires pdoc. Run `pip install '.[docs]'` in a clone of the repository.") from None
    try:
        folder.mkdir(parents=True)
    except FileExistsError:
        raise UsageError(f"Path {str(folder)!r} already exists. Choose a new directory.") from None
    except OSError as error:
        raise UsageError(f"Cannot create directory {str(folder)!r}: {error.strerror}. Choose another path.") from None
    pdoc.render.configure(
        docformat="google", show_source=False, footer_text=f"pfspark {resources.installed_version() or '(source checkout)'}"
    )
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # pdoc warns about names that are imported only for type checking
        # pdoc omits members inherited from undocumented classes, so list them as Lake's own.
        lake = cast(pdoc.doc.Class, pdoc.doc.Module.from_name("pfspark.lake").members["Lake"])
        lake.own_members = [member for name, member in sorted(lake.members.items()) if not name.startswith("_")]
        lake.bases, lake.decorators, lake.inherited_members = [], [], {}
        pdoc.doc.Module.from_name("pfspark").members.pop("Lake", None)  # pdoc cannot resolve the lazy export
        pdoc.pdoc(*MODULES, output_directory=folder)
    return folder / START_PAGE


def cached() -> Path:
    """Return the start page in the user's cache directory, writing the pages if necessary.

    Pages of other builds, such as a checkout before it was edited, are deleted.
    """
    from pfspark.spark.runtime.installation import cache_folder

    target = cache_folder() / "reference" / resources.build_fingerprint()
    if not presence.is_file(target / START_PAGE):
        staging = target.with_suffix(f".{os.getpid()}")
        write(staging)
        for old in target.parent.iterdir():
            if old != staging:
                shutil.rmtree(old, ignore_errors=True)
        staging.rename(target)
    return target / START_PAGE
