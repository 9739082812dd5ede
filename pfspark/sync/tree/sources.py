"""Follow a saved text through the splits of conflicts, and through the posts of sites that each had the file.

A split repeats each version as a new one. A concurrent edit or deletion of the original does not supersede that repetition, so
the old text would return. Each version therefore has a *source*, which a repetition takes from its original. A repetition is
*obsolete* once any edit has replaced its source. A site's first post of a file is a repetition too. Its source is the same at
all sites, so an edit or deletion also covers the equal posts that have not arrived yet.

Both facts are suffixes of edit IDs. Those replicate even for a deletion, and an undeletion does not inherit them. Predecessor
lists cannot serve instead: after a split, they also include the versions that live on in other items.

So if one site deletes a conflict copy while another saves the main file, only that save remains. The old text still returns in
three cases:

- Another site has moved the file meanwhile. The text stays at the new place.
- The file was excluded, or a killed pass was about to write it, so the sync cannot know which version the user saw.
- One site made its change with a command such as `resolve`, whose edit IDs have no suffix.

The deletion of one of a file's copies also names the source of a copy that it *keeps*. See `sync.files.last_copies`.
"""

from __future__ import annotations

from pyspark.sql import Column
from pyspark.sql import functions as F

from pfspark.sync.records import digest
from pfspark.sync.tree.spellings import normalized

FILE_EDIT_PREFIX = "sync-file:"
REPEATS, REPLACES, KEEPS = ":repeats:", ":replaces:", ":keeps:"
_DIGITS = 24


def tagged(edit_id: str, tag: str, source: str | None) -> str:
    """Return the ID for an edit that `REPEATS`, `REPLACES` or `KEEPS` a source. The last must be tagged first."""
    return f"{edit_id}{tag}{source}" if source else edit_id


def named_by(edit_id: Column, tag: str) -> Column:
    """Return the source with which an ID was `tagged`, or null."""
    return F.nullif(F.regexp_extract(edit_id, f"^sync-.*{tag}([0-9a-f]{{{_DIGITS}}})$", 1), F.lit(""))


def of_first_post(path: str, content_hash: str) -> str:
    """Return the source on which all sites agree for a file with this path in the lake and this content."""
    return digest(normalized(path), content_hash)[:_DIGITS]


def of_version(edit_id: Column, number: Column) -> Column:
    """Return the source of a version. Only the sync's own edit IDs are unique without the change number."""
    unique = F.when(edit_id.startswith(FILE_EDIT_PREFIX), edit_id).otherwise(F.concat_ws(" ", edit_id, number))
    return F.coalesce(named_by(edit_id, REPEATS), F.substring(F.sha2(unique, 256), 1, _DIGITS))
