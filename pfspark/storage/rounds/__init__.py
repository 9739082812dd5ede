"""The ledger, which makes a round atomic across tables, and the digests that it records."""
