"""The text of replication events."""

from pfspark.eventlog.writing import write


def describe(event, replids, org=""):
    """Format an event without its header fields."""
    return write(event, replids, org).partition("\nDescription:\n")[2]
