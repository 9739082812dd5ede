"""One setting turns off every optional use of private API."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from py4j.java_gateway import JVMView
from pyspark.errors import PySparkException, utils
from pyspark.sql import SparkSession

from pfspark.spark import connect, session
from pfspark.spark.execution import small
from pfspark.spark.jobs import threads
from pfspark.spark.runtime import jvm_lookups, own_threads, private_api


@pytest.fixture
def supplied(spark: SparkSession) -> Iterator[SparkSession]:
    """A session on the same JVM, with an unpatched view of it."""
    with small.keeping_active_session():
        child = small.child_session(spark, {})
        child._jvm = JVMView(spark.sparkContext._gateway._gateway_client, jvm_name="default", id="rj")
        yield child


@pytest.fixture
def patches(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Records each attempt to patch PySpark, which earlier tests of this process may have patched already."""
    attempts: list[str] = []
    monkeypatch.setattr(own_threads, "_skip_call_sites", lambda: attempts.append("call sites"))
    return attempts


def is_own_thread(spark: SparkSession) -> bool:
    with threads.inheriting_thread_pool(spark, 1) as pool:
        return pool.submit(own_threads.IS_OWN.get).result()


def test_vendor_runtime_is_patched_unless_the_self_check_fails(supplied: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DATABRICKS_RUNTIME_VERSION", "19.0")
    with monkeypatch.context() as broken:
        broken.setattr(jvm_lookups._Caching, "__getattr__", lambda _view, _name: None)
        assert is_own_thread(supplied) and type(supplied._jvm) is JVMView
    assert is_own_thread(supplied) and type(supplied._jvm) is not JVMView
    assert not session._has_delta_settings(supplied)


def test_nothing_is_patched_if_the_setting_is_false(supplied: SparkSession, patches: list[str]) -> None:
    supplied.conf.set(private_api.SETTING, "false")
    assert not is_own_thread(supplied)
    assert (patches, type(supplied._jvm)) == ([], JVMView)
    assert not session._has_delta_settings(supplied)


def test_patches_stop_acting_when_the_setting_is_turned_off(supplied: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(utils, "_enable_debugging_cache", True)

    def observe() -> tuple[bool, bool]:
        return supplied._jvm.functions is supplied._jvm.functions, utils.is_debugging_enabled()

    for value, expected in (("true", (True, False)), ("false", (False, True))):
        supplied.conf.set(private_api.SETTING, value)
        with threads.inheriting_thread_pool(supplied, 1) as pool:
            assert pool.submit(observe).result() == expected


def test_pool_patches_nothing_before_a_session_exists(patches: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SparkSession, "getActiveSession", lambda: None)
    assert not is_own_thread(lambda: pytest.fail("Spark is not needed")) and not patches


class Client:
    """A Spark Connect session that answers only requests for its setting."""

    def __init__(self, value: str | None) -> None:
        self.conf, self.requests, self._value = SimpleNamespace(get=self._get), 0, value

    def _get(self, name: str, default: str) -> str:
        self.requests += 1
        if self._value is None:
            raise PySparkException("The setting is not available.")
        return self._value


@pytest.mark.parametrize(("value", "expected"), [("false", False), ("true", True), (None, True)])
def test_connect_reads_the_setting_once(monkeypatch: pytest.MonkeyPatch, value: str | None, expected: bool) -> None:
    checked: list[Any] = []
    monkeypatch.setattr(connect, "_self_check", lambda spark: not checked.append(spark))
    client: Any = Client(value)
    assert (connect.saves_requests(client), private_api.is_enabled(client), bool(checked)) == (expected,) * 3
    assert client.requests == 1
