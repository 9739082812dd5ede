"""Behaviour that is added to all methods of `Lake`."""
