"""The limit on a body that is posted in one piece."""

from __future__ import annotations

from pfspark.errors import UsageError
from pfspark.model.constants import MAX_BODY_BYTES


def within_limit(body: bytes) -> bytes:
    """Return the body, or raise UsageError if it is too large."""
    if len(body) > MAX_BODY_BYTES:
        raise UsageError(
            f"The body is larger than {MAX_BODY_BYTES // 2**20} MiB. Split it into several items, or import its directory with "
            "`pfspark import DIR --as files`."
        )
    return body
