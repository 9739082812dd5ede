"""The IMAP client of `pfspark sync`. Only `connection` needs the `imap` extra."""
