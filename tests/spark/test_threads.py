"""Thread pools that inherit the caller's Spark properties."""

from threading import Event

from pfspark.spark import threads


def test_pool_survives_a_thread_that_cannot_reach_the_jvm(spark, monkeypatch):
    def refused():
        raise ConnectionRefusedError

    initializers, both_submitted = [refused, lambda: None], Event()
    monkeypatch.setattr(threads, "inheritable_thread_target", lambda session: lambda target: initializers.pop())
    with threads.inheriting_thread_pool(spark, 2) as pool:
        first = pool.submit(both_submitted.wait, 60)
        second = pool.submit(both_submitted.set)
    assert (first.result(), second.result(), initializers) == (True, None, [])
