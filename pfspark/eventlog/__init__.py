r"""Write and parse replication events in the format of Exchange's application log.

Change numbers and IDs have the form REPLID-COUNTER in hex. A table maps each REPLID to an origin; on a real server, that
table is private to the server. The folder `/Sales/A\B` is written `IPM_SUBTREE\Sales\A/B`, because Exchange separates names
with backslashes and allows slashes in them, and pfspark does the opposite. Times are assumed to be UTC.

Importing this package does not import Spark, so a server's log can be read without a JVM.
"""

from pfspark.eventlog.reading import read

__all__ = ["read"]
