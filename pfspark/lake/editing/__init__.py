"""The operations with which the methods of `Lake` check and append edits, and warn about them."""
