"""The generated Python API reference is complete and loads no external resources."""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import typer

from pfspark.cli import api_docs
from pfspark.config import resources
from pfspark.lake import Lake

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def pages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CACHE_HOME", str(cache := tmp_path_factory.mktemp("cache")))
        start_page = api_docs.cached()
    assert (start_page.name, start_page.parents[3]) == ("pfspark.html", cache)
    return start_page.parent


def test_only_public_modules_have_pages(pages: Path) -> None:
    modules = {"pfspark", "pfspark/lake", "pfspark/cnset", "pfspark/cntext", "pfspark/errors"}
    written = {page.relative_to(pages).with_suffix("").as_posix() for page in pages.rglob("*.html")} - {"index"}
    assert written == modules


def test_lake_page_lists_every_public_member(pages: Path) -> None:
    page = (pages / "pfspark" / "lake.html").read_text()
    for name in (name for name in dir(Lake) if not name.startswith("_")):
        assert f'<div id="Lake.{name}" class="classattr">' in page, name


def test_pages_load_no_external_resources(pages: Path) -> None:
    for page in pages.rglob("*.html"):
        assert not re.search(r'<(script|img|iframe)[^>]+src="https?:|<link[^>]+href="https?:', page.read_text()), page


@pytest.mark.exhaustive
def test_existing_directory_and_conflicting_options_are_rejected(run: Callable[..., str], tmp_path: Path) -> None:
    run("docs", "--python", str(tmp_path), code=2, stderr="already exists. Choose a new directory")
    run("docs", "--python", str(tmp_path / "a"), "gap", code=2, stderr="Cannot combine --python with names or --json")
    run("docs", "--open", "--json", code=2, stderr="Cannot combine --open with names or --json")
    assert not [*tmp_path.iterdir()]


@pytest.mark.exhaustive
def test_pages_are_cached_per_build_and_opened(
    pages: Path, run: Callable[..., str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`--open` uses the cache unless `--python` names a directory."""
    opened: list[Path] = []
    monkeypatch.setattr(typer, "launch", lambda page: opened.append(Path(page)))
    monkeypatch.setenv("XDG_CACHE_HOME", str(pages.parents[2]))
    (pages / "mine").touch()
    run("docs", "--open", stderr=f"API reference: {pages / 'pfspark.html'}")
    assert (pages / "mine").exists()
    monkeypatch.setattr(api_docs, "MODULES", ("pfspark", r"!pfspark\."))
    run("docs", "--python", str(tmp_path / "new"), "--open", stderr="API reference: ")
    monkeypatch.setattr(resources, "build_fingerprint", lambda: "another")
    monkeypatch.setenv("XDG_CACHE_HOME", str(shutil.copytree(pages.parents[2], tmp_path / "cache")))
    run("docs", "--open", stderr="API reference: ")
    cache = tmp_path / "cache" / "pfspark" / "reference"
    assert [entry.name for entry in cache.iterdir()] == ["another"]
    assert opened == [pages / "pfspark.html", tmp_path / "new" / "pfspark.html", cache / "another" / "pfspark.html"]
    assert all("<h1" in page.read_text() for page in opened)


def test_missing_pdoc_is_reported(run: Callable[..., str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pdoc", None)
    run("docs", "--python", str(tmp_path / "a"), code=2, stderr="pip install '.[docs]'")
    assert not (tmp_path / "a").exists()
