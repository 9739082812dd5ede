"""The backend for a local directory: delta-rs, file locks and `fsync`. It falls back to Spark for each table."""
