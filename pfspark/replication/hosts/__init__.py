"""Replication between lakes. A host is a lake that runs some of an organization's stores and reads the lakes of its peers."""
