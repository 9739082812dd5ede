"""Bodies and their blocks in the table `content`: find, verify, stream and copy them."""
