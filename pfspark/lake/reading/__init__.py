"""The operations with which the methods of `Lake` load a snapshot and present it."""
