"""`replicate` creates a schema that has never existed, but never one that may only be unmounted."""

from contextlib import contextmanager

import pytest

from pfspark.storage import new_locations
from pfspark.sync.control.health import PendingHealth
from pfspark.sync.table.change_sets import manifests
from tests.support.schemas import assert_equal_without_problems
from tests.tables.test_rebuilds import KEYED, numbered

pytestmark = pytest.mark.exhaustive


@contextmanager
def unmounted(site):
    hidden = site.path.rename(site.path.with_name("unmounted"))
    yield
    hidden.rename(site.path)


def assert_is_not_created(site):
    with unmounted(site):
        assert site.replicate() == {} and "Mount or restore it" in site.problems["orders"]
        assert not (site.path.exists() or site.held())


def fail_first_calls(site, monkeypatch):
    """The directory appears only with its first table, as in an object store."""
    with monkeypatch.context() as patch:
        patch.setattr(new_locations, "create_directory", lambda *_: None)
        patch.setattr(manifests.Manifest, "model_validate_json", lambda _: manifests.Manifest.model_validate({}))
        for _ in range(2):
            assert site.replicate() == {} and "Upgrade pfspark" in site.problems["orders"] and not site.path.exists()


def test_schema_whose_tables_have_only_been_refused_is_not_created_again(hosts, monkeypatch):
    eu, us = hosts
    eu["orders"].create(numbered(0, 2), KEYED), eu.replicate()
    fail_first_calls(us, monkeypatch)
    us["orders"].create("SELECT 1 AS other")
    assert us.replicate() == {} and "orders" in us.problems
    assert_is_not_created(us)


def test_schema_is_created_after_failed_calls_but_only_once(hosts, monkeypatch):
    eu, us = hosts
    eu["orders"].create(numbered(0, 2), KEYED), eu.replicate()
    fail_first_calls(us, monkeypatch)

    def kill(_pending):
        if us.path.exists():
            raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(PendingHealth, "commit", kill)
        us.replicate()
    assert us["orders"].rows() == eu["orders"].rows()
    assert_is_not_created(us)
    assert_equal_without_problems(us, eu)
