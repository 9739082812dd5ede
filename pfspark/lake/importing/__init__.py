"""Import mail and directory trees of documents into a lake."""
