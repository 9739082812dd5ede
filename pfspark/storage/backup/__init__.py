"""Copy a lake by files or by rows, with the access rights of the original."""
