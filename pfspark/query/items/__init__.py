"""Queries of the items at a store: visible, pending, changed, deleted or lost."""
