"""Queries of the records that syncs keep about their targets and their health."""
