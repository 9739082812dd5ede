"""Plan a pass before rows are compared: its situation, any reason to wait, its key, its columns and the change sets to apply."""
