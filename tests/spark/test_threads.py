"""Thread pools that inherit the caller's Spark properties."""

from threading import Event, get_ident

from pfspark.spark.jobs import threads


def test_pool_survives_a_thread_that_cannot_reach_the_jvm(spark, monkeypatch):
    def refused():
        raise ConnectionRefusedError

    initializers, both_submitted = [refused, lambda: None], Event()
    monkeypatch.setattr(threads, "inheritable_thread_target", lambda session: lambda target: initializers.pop())
    with threads.inheriting_thread_pool(spark, 2) as pool:
        first = pool.submit(both_submitted.wait, 60)
        second = pool.submit(both_submitted.set)
    assert (first.result(), second.result(), initializers) == (True, None, [])


def test_tasks_run_in_the_calling_thread_only_within_the_block(spark):
    def thread_of_task():
        with threads.inheriting_thread_pool(spark, 2) as pool:
            return pool.submit(get_ident).result()

    with threads.without_threads():
        assert thread_of_task() == get_ident()
    assert thread_of_task() != get_ident()
