"""The files beside the tables of a local lake, such as locks."""
