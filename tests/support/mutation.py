"""Replace the implementation of a rule for the duration of a test."""

import threading
from collections import OrderedDict
from contextlib import contextmanager

import pytest

from pfspark.spark.execution import prepared, small
from pfspark.spark.graph.dag import RULES
from tests.support import step_results

_building = threading.local()


def replace_rule(monkeypatch, name, body):
    """Make every graph node of the rule `name` call `body`."""
    monkeypatch.setitem(vars(RULES[name]), "body", body)
    if RULES[name].probed:  # the key of a step contains the bodies of its rules, but that of a probe does not
        forget_plans(monkeypatch)


def compute_every_step(monkeypatch):
    """Reuse no result of an earlier step until the patch is undone."""
    monkeypatch.setattr(step_results, "results", None)


def forget_plans(monkeypatch):
    """Use empty plan caches, and compute every step, until the patch is undone."""
    compute_every_step(monkeypatch)
    for cache in _plan_caches():
        monkeypatch.setattr(cache, "_plans", OrderedDict())


@contextmanager
def separate_plans():
    """Forget the plans within the block. Afterwards keep the new ones, unless `affect_plan` was called while they were built."""
    prepare, unaffected = prepared._Plan.__init__, set()

    def watched(plan, *args):
        _building.is_affected = False
        prepare(plan, *args)
        if not _building.is_affected:
            unaffected.add(plan)

    with pytest.MonkeyPatch.context() as patch:
        forget_plans(patch)
        patch.setattr(prepared._Plan, "__init__", watched)
        new = {cache: cache._plans for cache in _plan_caches()}
        yield
    for cache, plans in new.items():
        cache._plans.update({key: plan for key, plan in plans.items() if plan in unaffected})


def affect_plan():
    """Mark the plan that this thread is building as valid only within `separate_plans`."""
    _building.is_affected = True


def _plan_caches():
    return {each.reuse.cache for each in small._CHILDREN.values()} - {None}
