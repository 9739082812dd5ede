"""Queries of the hierarchy that a store sees, and the conversion between folder paths and IDs."""
