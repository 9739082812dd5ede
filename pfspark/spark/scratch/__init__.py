"""Intermediate results that are too large for the driver, and how long they are kept."""
