"""Verify on request that a table has the replicated rows, and record the result."""
