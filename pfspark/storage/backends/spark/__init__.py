"""The backend for a catalog schema or a URL: Spark statements, and what it remembers to save requests."""
