"""Key columns that separate the stores and folders within one DataFrame. Every join uses one of these keys, or `org`."""

from __future__ import annotations

FOLDER_KEY = ("org", "folder")
"""A folder, independent of any store."""
ORIGIN_KEY = (*FOLDER_KEY, "origin")
"""The change numbers that one replica incarnation assigned in a folder, independent of the stores that hold them."""
CHANGE_KEY = (*ORIGIN_KEY, "cn")
"""One change."""
STORE_KEY = ("org", "store")
"""One store."""
REPLICA_KEY = (*STORE_KEY, "folder")
"""One folder at one store."""
REPLICA_ORIGIN_KEY = (*REPLICA_KEY, "origin")
"""The change numbers of one origin in one folder at one store."""
REPLICA_RANGE_KEY = (*REPLICA_ORIGIN_KEY, "cn_min", "cn_max")
"""A range of one origin's change numbers in one folder at one store."""
OBJECT_KEY = (*FOLDER_KEY, "object")
"""An item or, in the hierarchy, a folder, independent of any store."""
ITEM_KEY = (*REPLICA_KEY, "object")
"""An item at one store."""
PEER_KEY = (*STORE_KEY, "peer")
"""A store and one of its peers."""
REPORTED_KEY = (*REPLICA_KEY, "entry", "about", "origin")
"""The change numbers of one origin that a store has recorded for one replica of a folder."""
STATUS_RANGE_KEY = (*FOLDER_KEY, "entry", "about", "origin", "cn_min", "cn_max")
"""A range that a replica is reported to have, independent of the sender and recipient of the report."""
EDIT_KEY = ("org", "edit_id")
"""An edit."""
MESSAGE_KEY = ("org", "message_id")
"""A message, independent of its recipients."""
TASK_KEY = (*REPLICA_KEY, "why", "peer")
"""A scheduled task in the `agenda` table."""
QUEUE_KEY = (*REPLICA_KEY, "requester")
"""Updates that are packed together: one queue for all peers (null `requester`) and one for each requester."""
CNSET_KEY = (*REPLICA_KEY, "entry", "about", "origin", "relayed")
"""One CNSet in the replication state table."""

EDIT_ORDER = ("at", "place", "edit_id")
"""The order in which a store applies its edits. It is unique among the edits that are not refused as duplicates."""
