"""Replace the implementation of a rule for the duration of a test."""

from collections import OrderedDict

from pfspark.spark import small
from pfspark.spark.dag import RULES
from tests.support import step_results


def replace_rule(monkeypatch, name, body):
    """Make every graph node of the rule `name` call `body`."""
    monkeypatch.setitem(vars(RULES[name]), "body", body)
    forget_plans(monkeypatch)


def compute_every_step(monkeypatch):
    """Reuse no result of an earlier step until the patch is undone."""
    monkeypatch.setattr(step_results, "results", None)


def forget_plans(monkeypatch):
    """Use empty plan caches, and compute every step, until the patch is undone."""
    compute_every_step(monkeypatch)
    for cache in {each.reuse.cache for each in small._CHILDREN.values()} - {None}:
        monkeypatch.setattr(cache, "_plans", OrderedDict())
