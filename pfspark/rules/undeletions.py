"""The comparison of undeletions that the rules for conflicts and for bases share."""

from __future__ import annotations

from pyspark.sql import Column

from pfspark.model.constants import Action


def are_equal(one: Column, other: Column) -> Column:
    """Return whether two versions of an item, as structs, are undeletions with the same body. They are no conflict."""
    return (one["action"] == Action.UNDELETE) & (other["action"] == Action.UNDELETE) & one["hash"].eqNullSafe(other["hash"])
