"""Measure the memory that Python allocates."""

import tracemalloc


def peak_bytes(function, *arguments):
    """Return the most memory that a call holds at once, apart from its arguments."""
    tracemalloc.start()
    try:
        function(*arguments)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
