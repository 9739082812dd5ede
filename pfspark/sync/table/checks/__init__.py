"""Check that a table has the right rows: against the other sites after each pass, and against its folder on request."""
