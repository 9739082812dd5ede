"""Read and write directory trees in which each regular file is one item.

File names and paths are bytes throughout, so that they do not depend on the locale of the driver or of an executor.
"""

MTIME = "mtime_ns"
"""The item property for a file's modification time, in nanoseconds since 1970. It also marks a version that came from a file."""
EXECUTABLE = "executable"
"""The item property that is `true` if a file's owner can execute it, and `false` if that held only for an earlier version."""
