"""The IMAP side of `pfspark sync`. `connection` and its users need the `imap` extra."""
