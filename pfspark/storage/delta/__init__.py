"""Reads and writes of single Delta tables, with Spark or delta-rs. They do not know which rows are committed."""
