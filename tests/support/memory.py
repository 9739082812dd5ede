"""Measure the memory that Python allocates for a call."""

import tracemalloc

REPETITIONS = 3


def peak_bytes(function, *arguments):
    """Return the most memory that a call holds at once, apart from its arguments.

    The least of several calls counts, because the first also imports modules, and other threads can allocate during any.
    """
    return min(_peak_of_one_call(function, arguments) for _ in range(REPETITIONS))


def _peak_of_one_call(function, arguments):
    tracemalloc.start()
    try:
        function(*arguments)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
