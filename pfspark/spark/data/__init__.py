"""Rows on the driver and in Spark: relations, conversions and size limits."""
