"""Plan a pass from the logs alone: its situation, any reason to wait, its key, its columns and the change sets to apply."""
