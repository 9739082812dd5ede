"""Read a lake across a network with few requests: follow its Delta logs, and transfer only the needed parts of data files."""
