"""Queries of the replication state: what stores and hosts hold, lack and wait for."""
