"""The directory side of `pfspark sync`."""
